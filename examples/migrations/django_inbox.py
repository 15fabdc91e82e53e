"""A Django migration that installs or upgrades the inbox. It runs the inbox.sql of the package sequential-inbox."""

from importlib.resources import files

from django.db import migrations

SCRIPT: str = files("sequential_inbox").joinpath("inbox.sql").read_text(encoding="utf-8")
SETTINGS: str = "SET LOCAL inbox_install.schema = 'inbox'; SET LOCAL inbox_install.keep_newer = on;"


class Migration(migrations.Migration):
    operations = (migrations.RunSQL([SETTINGS + SCRIPT]),)
