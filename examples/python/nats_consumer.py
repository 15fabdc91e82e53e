"""A complete service: it reads a NATS JetStream stream, and polls the inbox for stored messages.

The producer sets the header Event-Id, and optionally Event-Key, Event-Type and Event-Position.
NATS_URL names the broker, and the PG* variables name the database.
"""

import asyncio
import logging
import os
import re
from contextlib import suppress
from threading import Event

from nats.aio.client import Client
from nats.aio.msg import Msg
from nats.js import JetStreamContext
from nats.js.api import AckPolicy, ConsumerConfig
from psycopg import Connection
from psycopg_pool import ConnectionPool
from sequential_inbox import Consumer, Message, stop_on_signal

log = logging.getLogger(__name__)
parse_headers = Client._parse_header_lines  # private: a version without it fails here, and not in silence


class LosslessClient(Client):
    """Hides the producer's headers from nats-py, and to_message() restores them.

    nats-py replaces bytes that are not UTF-8, so different ids would pass for duplicates. It also takes a message
    with a header such as Status for a reply of the server, which blocks the stream. Each name thus gets a space.
    """

    @staticmethod
    def _parse_header_lines(raw: bytes) -> dict[str, str]:
        headers = parse_headers(raw.decode("latin-1").encode())  # one character for each byte
        return {f" {name}": it.encode("latin-1").decode(errors="surrogateescape") for name, it in headers.items()}


def to_message(delivery: Msg) -> Message:
    """Never raises: the inbox keeps a message without a usable id or position as a dead letter."""
    headers = {name.strip(): it.encode(errors="surrogateescape") for name, it in (delivery.headers or {}).items()}
    headers["nats_subject"] = delivery.subject.encode()  # messages without an id may differ in nothing else
    header = headers.get
    digits = header("Event-Position", b"")
    position = int(digits) if re.fullmatch(b"[0-9]{1,18}", digits) else None
    key, kind = header("Event-Key") or None, header("Event-Type")
    return Message(header("Event-Id"), key, delivery.data, type=kind, position=position, headers=headers)


async def deliver(delivery: Msg, consumer: Consumer, stop: Event) -> None:
    """Repeats the message until the inbox has it. After a stop, JetStream redelivers it."""
    while not stop.is_set():
        try:
            await asyncio.to_thread(consumer.process, to_message(delivery))
            return await delivery.ack()
        except Exception as error:
            log.warning("retrying in a second after %s", type(error).__name__)  # its text can quote the payload
            await asyncio.sleep(1)


async def consume(js: JetStreamContext, stream: str, consumer: Consumer, stop: Event, ack_wait: float = 30) -> None:
    # With more than one pending message, later ones overtake a message whose process has crashed.
    config = ConsumerConfig(durable_name=consumer.name, ack_policy=AckPolicy.EXPLICIT, ack_wait=ack_wait, max_ack_pending=1)
    await js.add_consumer(stream, config)
    subscription = await js.pull_subscribe_bind(consumer.name, stream)
    while not stop.is_set():
        with suppress(TimeoutError):  # no new message
            for delivery in await subscription.fetch():
                await deliver(delivery, consumer, stop)


def book(db: Connection, message: Message) -> None:
    insert = "INSERT INTO ledger (message_id, context, payload) VALUES (%s, %s, %s)"
    db.execute(insert, [message.id, message.context, message.payload])


async def main(consumer: Consumer) -> None:
    async with LosslessClient() as broker:
        await broker.connect(os.environ["NATS_URL"], max_reconnect_attempts=-1)
        js, stop = broker.jetstream(), stop_on_signal()
        await js.add_stream(name="events", subjects=["events.>"])
        try:
            await asyncio.gather(consume(js, "events", consumer, stop), asyncio.to_thread(consumer.work, 4, stop))
        finally:
            stop.set()  # after an error, the workers would keep the process alive


if __name__ == "__main__":
    with ConnectionPool(min_size=1, max_size=6) as pool:
        asyncio.run(main(Consumer(pool, "billing", book)))
