"""Says what to do about an error of the database that a wrong configuration causes.

The log shows these fixed texts, because the server's own message can quote a payload.
"""

from .._inbox.errors import noted_record

# The clients for the other languages have the same list.
ADVICE = {
    ("22023",): "check whether the message's type, by default its topic, belongs to another sequence",
    ("3F000", "42883", "42P01"): "install or upgrade the inbox, or correct its schema",
    ("42501",): "call inbox_grant(role, 'consumer'), and check CONNECT and row-level security",
    ("55000",): "see the hint in the server's log",
    ("25006",): "connect to a primary that accepts writes",
    ("28000", "28P01", "3D000"): "check the database's name, the role and its password",
}


def undeclared(consumer: str, cause: BaseException) -> Exception:
    """Returns the error that ends the loop if a record has a context, but no sequence is declared. No repeat could help."""
    error = RuntimeError(
        f"the consumer {consumer!r} has no sequence for the context {noted_record(cause)} (42704): "
        "declare the consumer's sequence, or drop the context in identify"
    )
    error.__cause__ = cause
    return error


def advice_for(sqlstate: str) -> str:
    """Returns the end of a line for the log, which can be empty."""
    return next((f": {advice}" for sqlstates, advice in ADVICE.items() if sqlstate in sqlstates), "")
