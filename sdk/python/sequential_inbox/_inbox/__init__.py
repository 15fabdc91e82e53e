"""The thin client: the SQL calls, their transactions and deadlines, and the drivers. It knows no handler."""
