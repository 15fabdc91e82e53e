"""An Alembic revision that installs or upgrades the inbox. Put inbox.sql next to it."""

from pathlib import Path

from alembic import op

revision: str = "inbox"
down_revision: str | None = None


def upgrade() -> None:
    script = Path(__file__).with_name("inbox.sql").read_text(encoding="utf-8")
    # Without no_parameters, the driver would take each % for a parameter.
    op.get_bind().exec_driver_sql(
        "SET LOCAL inbox_install.schema = 'inbox';" + script,
        execution_options={"no_parameters": True},
    )
