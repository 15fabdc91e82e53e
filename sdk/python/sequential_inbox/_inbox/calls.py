"""Calls the inbox's SQL functions."""

import json
import time
from collections.abc import Callable, Sequence
from datetime import timedelta
from functools import lru_cache
from typing import Any

from .errors import (
    READ_ONLY,
    ForeignTransaction,
    as_ascii,
    decision,
    describe,
    has_outdated_library,
    is_lost,
    lacks_character,
    sqlstate,
)
from .isolation import Isolation
from .message import Message, Outcome, Permanent
from .patience import Patience
from .settings import Settings
from .transaction import Arguments, Transaction, Transactions, query_in_time
from .values import as_text

MAX_REPEATS = 20
MAX_READ_ONLY_REPEATS = 4  # new connections may be read-only too
REPEAT_SECONDS = 30

# A poll fetches a text payload only as text, because its bytes would add twice its size, in hexadecimal. With a client
# encoding other than UTF-8, it fetches only the bytes, because one character that the driver cannot read would fail the
# whole poll.
TEXT = "CASE WHEN pg_client_encoding() = 'UTF8' THEN payload_text END"
# A database in SQL_ASCII keeps any bytes that a client has sent, and converting those would fail the whole poll too.
POLLED_HEADERS = """convert_to(CAST(headers AS text),
    CASE WHEN getdatabaseencoding() = 'SQL_ASCII' THEN 'SQL_ASCII' ELSE 'UTF8' END)"""
POLLED = f"""id, context, nullif(payload, convert_to({TEXT}, 'UTF8')), {TEXT}, type, "position", message_key,
    {POLLED_HEADERS}, attempts, alone, message_id"""
# Headers travel as bytes in both directions: the client encoding can lack a character, and SQL_ASCII refuses JSON's escapes.
HEADERS = "CAST(convert_from(%(headers)s, 'UTF8') AS jsonb)"
HEADERS_ARRAY = "ARRAY(SELECT CAST(convert_from(it, 'UTF8') AS jsonb) FROM unnest(CAST(%(headers)s AS bytea[])) AS it)"
# The isolation level for recording a failure. At a stricter one, recording a conflict could fail with another conflict.
RECORDING: Isolation = "read committed"
LOCAL_COMMIT = "set_config('synchronous_commit', 'local', true)"  # a lease need not wait for the synchronous standby
# Giving a message back waits only briefly for its lock, because another process may be running the message.
GIVE_BACK = f"{LOCAL_COMMIT}, set_config('lock_timeout', '250ms', true)"
# The settings of a batch (W36). Without the lock_timeout, batches that update the same rows would stall for a second at
# each deadlock. The idle timeout frees a handler that waits, on another connection, for a lock of its own batch.
BATCH_LIMITS = """current_setting('lock_timeout'), set_config('lock_timeout', '20ms', true),
    CASE WHEN CAST(current_setting('idle_in_transaction_session_timeout') AS interval) NOT BETWEEN '1ms' AND '2s'
    THEN set_config('idle_in_transaction_session_timeout', '2s', true) END"""
# For a driver that cannot cancel: if we abandon a call at its deadline, this lock_timeout ends its wait in the server. The
# usual value is restored after the call, so that the handler does not inherit ours.
LIMITED_WAIT = """, set_config('lock_timeout', usual, true) FROM (SELECT current_setting('lock_timeout') AS usual,
    CASE WHEN CAST(current_setting('lock_timeout') AS interval) NOT BETWEEN '1ms' AND '{0:.0f}s'
    THEN set_config('lock_timeout', '{0:.0f}s', true) END) AS settings"""
LONGEST_LOCK_SECONDS = 2**31 // 1000
# Identifies a database. The pool cannot, because two pools can lead to one database. Nor can its name alone, because two
# servers can have a database of the same name.
DATABASE = "SELECT current_database() || ' ' || extract(epoch FROM pg_postmaster_start_time())"


class Inbox:
    def __init__(self, settings: Settings, transactions: Transactions) -> None:
        self.settings, self.transactions = settings, transactions
        self._poll_patience, self._call_patience = Patience(), Patience()

    async def take(self, transaction: Transaction, arguments: Arguments) -> bool:
        return bool((await self._call(transaction, "inbox_take", arguments))[0])

    async def take_batch(self, transaction: Transaction, arrays: Arguments) -> tuple[list[bool], str]:
        """Returns which messages may run, and the lock_timeout that the batch's own has replaced."""
        # In a test's transaction, the settings would outlast the batch, and the idle timeout could end the test's session.
        settings = BATCH_LIMITS if transaction.is_outermost else "current_setting('lock_timeout')"
        taken, lock_timeout, *_ = await self._call(transaction, "inbox_take_batch", arrays, settings)
        return taken, lock_timeout

    async def take_list(self, transaction: Transaction, arrays: Arguments) -> list[bool]:
        return list((await self._call(transaction, "inbox_take_batch", arrays))[0])

    async def done(self, transaction: Transaction, lock_timeout: str = "") -> None:
        """Tells the inbox that the handlers have succeeded.

        A batch passes the session's own lock_timeout, to restore it for the COMMIT, which runs the handlers' deferred
        triggers.
        """
        setting = lock_timeout and f"set_config('lock_timeout', '{lock_timeout}', true), "
        await query_in_time(transaction, f"SELECT {setting}{function_call(self.settings.schema, 'inbox_done')}", {})

    async def put_within(self, within: object, arguments: Arguments) -> None:
        arguments = {"consumer": self.settings.name, **arguments}
        sql = f"SELECT {self._function('inbox_put', arguments)}"
        await self.transactions.database.execute_within(within, sql, arguments)

    async def put_alone(self, arguments: Arguments) -> bool:
        return bool(await self._insist("inbox_put", arguments))

    async def start_reading(
        self, group: str, reader: str, records: list[str], timestamps: list[int]
    ) -> Sequence[Sequence[int]]:
        """Returns a row for each record: the number of its starts, and the two limits for check_replay()."""
        # The database's encoding may lack a character of the group's name.
        arguments = {"group_id": as_ascii(group), "reader": reader, "records": records, "timestamps": timestamps}
        return await self._about_records("inbox_start_reading", "starts, check_below, check_before", arguments)

    async def check_replay(self, records: list[str], timestamps: list[int], stored: list[Message]) -> str | None:
        """Returns the text of an error if one of the messages could run twice. Pass it results of as_stored()."""
        identities = {f"{name}s": [getattr(it, name) for it in stored] for name in ("id", "context", "type")}
        arguments = {"records": records, "timestamps": timestamps, **identities}
        refusal: str | None = (await self._about_records("inbox_check_replay", "*", arguments))[0][0]
        return refusal

    async def note_offsets(self, next_records: list[str]) -> None:
        await self._about_records("inbox_note_offsets", "true", {"next_records": next_records})

    async def _about_records(self, function: str, columns: str, arguments: Arguments) -> Sequence[Sequence[Any]]:
        """Commits without waiting for the synchronous standby, because a lost start or note loses no message."""
        arguments = {"consumer": self.settings.name, **arguments}
        sql = f"SELECT {columns} FROM {self._function(function, arguments)} WHERE (SELECT {LOCAL_COMMIT}) IS NOT NULL"
        async with self.transactions.run(self.transactions.deadline(), RECORDING, is_local=True) as transaction:
            return await query_in_time(transaction, sql, arguments)

    async def identify_database(self) -> str:
        async with self.transactions.run(self.transactions.deadline(), is_local=True) as transaction:
            return str((await query_in_time(transaction, DATABASE, {}))[0][0])

    async def lease(self, max_messages: int, max_per_context: int, accept: Callable[[], None] | None) -> list[Message]:
        """Polls for due messages. `accept` runs before their leases are committed, and can raise to roll them back."""
        settings = self.settings
        policy = {"lease": settings.lease, "max_attempts": settings.max_attempts, "backoff": settings.backoff}
        arguments = {"consumer": settings.name, "max_messages": max_messages, "max_per_context": max_per_context, **policy}
        # The subquery runs first, whatever the poll returns.
        sql = f"SELECT {POLLED} FROM {self._function('inbox_poll', arguments)} WHERE (SELECT {LOCAL_COMMIT}) IS NOT NULL"
        async with self.transactions.run(self.transactions.deadline(), is_local=True) as transaction:
            rows = await query_in_time(transaction, sql, arguments, self._poll_patience)
            if rows and accept:
                accept()
        return [to_message(*it) for it in rows]

    async def give_back(self, arguments: Arguments) -> bool:
        """Ends the lease of a polled message that has not run. Returns false if the inbox has ignored the call."""
        return bool(await self._insist("inbox_postpone", {**arguments, "delay": timedelta(0)}, GIVE_BACK) != "ignored")

    async def record_failure(self, arguments: Arguments, error: BaseException) -> Outcome:
        is_permanent = isinstance(decision(error), Permanent)
        arguments = {
            **arguments,
            "max_attempts": 1 if is_permanent else self.settings.max_attempts,
            "backoff": self.settings.backoff,
            # The inbox would retry a conflict's SQLSTATE, even at the last attempt.
            "sqlstate": None if is_permanent else sqlstate(error),
        }
        text = describe(error)
        try:
            result = await self._commit("inbox_record_failure", {**arguments, "error": text})
        except Exception as refusal:
            if not lacks_character(refusal):
                raise
            result = await self._commit("inbox_record_failure", {**arguments, "error": as_ascii(text)})
        return to_outcome(result, "retry")

    async def postpone(self, arguments: Arguments, delay: timedelta) -> Outcome:
        return to_outcome(await self._commit("inbox_postpone", {**arguments, "delay": delay}), "postponed")

    async def _commit(self, function: str, arguments: Arguments) -> Any:
        async with self.transactions.run(self.transactions.deadline(), RECORDING) as transaction:
            return (await self._call(transaction, function, arguments))[0]

    async def _insist(self, function: str, arguments: Arguments, settings: str = "") -> Any:
        """Commits an idempotent call, on another connection if the pool's is dead, silent, demoted or outdated (W29)."""
        repeats, refusals, end = 0, 0, time.monotonic() + REPEAT_SECONDS
        is_give_back = settings == GIVE_BACK
        while True:
            deadline = self.transactions.deadline()
            try:
                async with self.transactions.run(deadline, RECORDING if is_give_back else None, is_give_back) as transaction:
                    return (await self._call(transaction, function, arguments, settings))[0]
            except ForeignTransaction:
                raise
            except Exception as error:
                repeats, refusals = repeats + 1, refusals + (is_refused := sqlstate(error) == READ_ONLY)
                is_replaced = (deadline.has_connected and is_lost(error)) or has_outdated_library(error)
                has_hope = refusals <= MAX_READ_ONLY_REPEATS if is_refused else is_replaced
                if not has_hope or repeats > MAX_REPEATS or time.monotonic() > end:
                    raise

    async def _call(self, transaction: Transaction, function: str, arguments: Arguments, settings: str = "") -> Sequence[Any]:
        """Returns the result, followed by the values of `settings`, a select list that is evaluated before the call."""
        arguments = {"consumer": self.settings.name, **arguments}
        source = f", * FROM (SELECT {settings}) AS settings" if settings else ""
        if not settings and not transaction.driver.can_cancel:  # all settings have a short lock_timeout
            source = LIMITED_WAIT.format(min(self._call_patience.seconds(self.settings.lease) + 2, LONGEST_LOCK_SECONDS))
        patience = None if LOCAL_COMMIT in settings else self._call_patience
        sql = f"SELECT {self._function(function, arguments)}{source}"
        return (await query_in_time(transaction, sql, arguments, patience))[0]

    def _function(self, function: str, arguments: Arguments) -> str:
        """Leaves out each NULL that is the default, because a parameter costs the driver more than its bytes."""
        names = [name for name, it in arguments.items() if it is not None or name in ("id", "payload")]
        return function_call(self.settings.schema, function, *names)


@lru_cache(maxsize=1024)
def function_call(schema: str, function: str, *names: str) -> str:
    placeholders = {name: f"%({name})s" for name in names}
    if "headers" in names:
        placeholders["headers"] = HEADERS_ARRAY if "ids" in names else HEADERS
    return f"{quoted(schema)}.{function}(" + ", ".join(f'"{name}" => {it}' for name, it in placeholders.items()) + ")"


def quoted(name: str) -> str:
    """Quotes an identifier for a statement that has placeholders."""
    return '"' + name.replace('"', '""').replace("%", "%%") + '"'


def to_message(
    id: str, context: str, payload: Any, text: str | None, type: str, position: int, key: Any, headers: Any, *state: Any
) -> Message:
    """Takes a row with the columns in POLLED. psycopg2 returns bytea as a memoryview."""
    payload, key, headers = (None if it is None else bytes(it) for it in (payload, key, headers))
    if payload is None and text is not None:
        payload = text.encode()
    elif payload is not None and text is None:
        text = as_text(payload)
    headers = headers and json.loads(as_text(headers) or headers.decode("latin-1"))
    return Message(id, context, payload, text, type, position, key, headers, *state)


def to_outcome(result: str, if_retry: Outcome) -> Outcome:
    outcomes: dict[str, Outcome] = {"retry": if_retry, "dead_letter": "dead_letter", "ignored": "not_taken"}
    return outcomes[result]
