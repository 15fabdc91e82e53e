"""A Django migration that installs or upgrades the inbox. It runs the inbox.sql of the package sequential-inbox."""

from importlib.resources import files

from django.db import migrations

SCRIPT: str = files("sequential_inbox").joinpath("inbox.sql").read_text(encoding="utf-8")


class Migration(migrations.Migration):
    operations = (migrations.RunSQL(["SET LOCAL inbox_install.schema = 'inbox';" + SCRIPT]),)
