"""A complete service: a WSGI endpoint stores each event and answers at once, and workers process them.

    python webhook.py serve
    python webhook.py work

The body is a JSON object with "id", and optionally "key", "type" and "position". The header Signature
has the HMAC-SHA256 of the body in hex, keyed with WEBHOOK_SECRET. The PG* variables name the database.
"""

import hmac
import json
import os
import re
import sys
from functools import partial
from wsgiref.simple_server import make_server
from wsgiref.types import StartResponse, WSGIEnvironment

from psycopg import Connection
from psycopg_pool import ConnectionPool
from sequential_inbox import Consumer, Message

MAX_BODY = 1 << 20


def to_message(body: bytes) -> Message:
    """The inbox keeps a body without a usable id or position as a dead letter."""
    try:
        event = {name: str(it) for name, it in json.loads(body).items() if isinstance(it, str | int)}
    except (ValueError, AttributeError):
        event = {}
    digits = event.get("position", "")
    position = int(digits) if re.fullmatch("[0-9]{1,18}", digits) else None
    return Message(event.get("id"), event.get("key") or None, body, type=event.get("type"), position=position)


def endpoint(consumer: Consumer, secret: bytes, request: WSGIEnvironment, respond: StartResponse) -> list[bytes]:
    """An exception becomes status 500, and the sender redelivers."""
    if not request.get("CONTENT_LENGTH"):  # not every WSGI server can read a chunked body
        respond("411 Length Required", [])
        return []
    size = int(request["CONTENT_LENGTH"])
    if not 0 <= size <= MAX_BODY:
        respond("413 Content Too Large", [])
        return []
    body = request["wsgi.input"].read(size)
    signature = hmac.new(secret, body, "sha256").hexdigest()
    if not hmac.compare_digest(signature.encode(), request.get("HTTP_SIGNATURE", "").encode()):
        respond("403 Forbidden", [])
        return []
    consumer.put(to_message(body))
    respond("202 Accepted", [])  # also for a duplicate
    return []


def book(db: Connection, message: Message) -> None:
    insert = "INSERT INTO ledger (message_id, context, payload) VALUES (%s, %s, %s)"
    db.execute(insert, [message.id, message.context, message.payload])


def serve(consumer: Consumer) -> None:
    """Runs a development server. Any WSGI server can run the application."""
    application = partial(endpoint, consumer, os.environ["WEBHOOK_SECRET"].encode())
    server = make_server("127.0.0.1", int(os.environ.get("PORT", "8000")), application)
    print(f"listening on 127.0.0.1:{server.server_port}", flush=True)
    server.serve_forever()


def main() -> None:
    with ConnectionPool(min_size=1, max_size=5) as pool:
        billing = Consumer(pool, "billing", book)
        match sys.argv[1:]:
            case ["serve"]:
                serve(billing)
            case ["work"]:
                billing.work(concurrency=4)
            case _:
                sys.exit(__doc__)


if __name__ == "__main__":
    main()
