"""A Django migration that installs or upgrades the inbox. Put inbox.sql next to it."""

from pathlib import Path

from django.db import migrations

SCRIPT: str = Path(__file__).with_name("inbox.sql").read_text(encoding="utf-8")


class Migration(migrations.Migration):
    operations = (migrations.RunSQL(["SET LOCAL inbox_install.schema = 'inbox';" + SCRIPT]),)
