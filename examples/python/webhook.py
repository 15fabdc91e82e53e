"""A complete service: a WSGI endpoint stores each event and answers at once, and workers process them.

    python webhook.py serve
    python webhook.py work      start several to process keys in parallel

The body is a JSON object with "id", and optionally "key", "type" and "position". The header Signature
has the HMAC-SHA256 of the body in hex, keyed with WEBHOOK_SECRET. The PG* variables name the database.
"""

import hmac
import json
import logging
import os
import re
import sys
import time
from functools import partial
from wsgiref.simple_server import make_server
from wsgiref.types import StartResponse, WSGIEnvironment

from psycopg import Connection, DataError
from psycopg.errors import UndefinedObject
from psycopg_pool import ConnectionPool

from psycopg_consumer import FAIL, MESSAGE, Handler, Message, drain, without_nul

MAX_BODY = 1 << 20

log = logging.getLogger(__name__)


def to_message(consumer: str, body: bytes) -> Message:
    """The inbox keeps a body without a usable id or position as a dead letter."""
    try:
        # JSON allows lone surrogates, which encode() and PostgreSQL reject.
        event = {name: str(it).encode().decode() for name, it in json.loads(body).items() if isinstance(it, str | int)}
    except (ValueError, AttributeError):
        event = {}
    digits = event.get("position", "")
    position = int(digits) if re.fullmatch("[0-9]{1,18}", digits) else None
    return Message(consumer, event.get("id"), event.get("key"), body, event.get("type"), position)


def put(pool: ConnectionPool, message: Message) -> None:
    try:
        with pool.connection() as db:
            db.execute(f"SELECT inbox.inbox_put({MESSAGE})", without_nul(*message))
    except (DataError, UndefinedObject) as error:  # an invalid message, which no redelivery can fix
        with pool.connection() as db, db.transaction():
            db.execute(FAIL, without_nul(*message, repr(error), error.sqlstate))


def endpoint(
    pool: ConnectionPool, consumer: str, secret: bytes, request: WSGIEnvironment, respond: StartResponse
) -> list[bytes]:
    """An exception becomes status 500, and the sender redelivers."""
    size = int(request.get("CONTENT_LENGTH") or 0)
    if not 0 <= size <= MAX_BODY:
        respond("413 Content Too Large", [])
        return []
    body = request["wsgi.input"].read(size)
    signature = hmac.new(secret, body, "sha256").hexdigest()
    if not hmac.compare_digest(signature.encode(), request.get("HTTP_SIGNATURE", "").encode()):
        respond("403 Forbidden", [])
        return []
    put(pool, to_message(consumer, body))
    respond("202 Accepted", [])  # also for a duplicate
    return []


def work(pool: ConnectionPool, consumer: str, handle: Handler) -> None:
    while True:
        try:
            drain(pool, consumer, handle)
        except Exception:
            log.exception("retrying in a second")
        time.sleep(1)


def book(db: Connection, message: Message) -> None:
    insert = "INSERT INTO ledger (message_id, context, payload) VALUES (%s, %s, %s)"
    db.execute(insert, [message.id, message.context, message.payload])


def serve(pool: ConnectionPool, consumer: str) -> None:
    """Runs a development server. Any WSGI server can run the application."""
    application = partial(endpoint, pool, consumer, os.environ["WEBHOOK_SECRET"].encode())
    server = make_server("127.0.0.1", int(os.environ.get("PORT", "8000")), application)
    print(f"listening on 127.0.0.1:{server.server_port}", flush=True)
    server.serve_forever()


def main() -> None:
    with ConnectionPool(min_size=1) as pool:
        match sys.argv[1:]:
            case ["serve"]:
                serve(pool, "billing")
            case ["work"]:
                work(pool, "billing", book)
            case _:
                sys.exit(__doc__)


if __name__ == "__main__":
    main()
