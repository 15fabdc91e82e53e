"""What a psycopg handler gets instead of the connection (W4).

The proxy refuses statements once the handler or the transaction has ended. Otherwise a thread or task that the handler has
left behind could write outside the transaction, or into that of the next message.
"""

from psycopg import InterfaceError

from .._inbox.drivers.psycopg import Psycopg
from .._inbox.transaction import ENDED, REVOKED
from .._libraries.psycopg import ConnectionProxy


class Loan:
    def __init__(self, driver: Psycopg) -> None:
        self.driver, self.is_revoked = driver, False

    def proxy(self) -> ConnectionProxy:
        return ConnectionProxy(self.driver.db, self.check_lent, self.check_transaction)

    def revoke(self) -> None:
        """Refuses further statements. One that has begun holds the connection's lock, so it ends before our next one."""
        self.is_revoked = True

    def check_lent(self) -> None:
        if self.is_revoked:
            raise InterfaceError(REVOKED)

    def check_transaction(self) -> None:
        if not self.driver.in_transaction() and not self.driver.db.closed:
            raise InterfaceError(ENDED)
