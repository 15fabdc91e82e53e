"""A program for test_tracers.py: sets up a tracer as an application does, and then uses every consumer."""

import sys
import threading
from importlib import import_module
from typing import Any

if sys.argv[1] == "ddtrace":
    import_module("ddtrace").patch(psycopg=True, asyncpg=True, sqlalchemy=True, django=True)
elif sys.argv[1] == "opentelemetry":
    import_module("sequential_inbox._processing.telemetry")  # an application may set up its SDK after the import
    sdk, export = import_module("opentelemetry.sdk.trace"), import_module("opentelemetry.sdk.trace.export")
    provider = sdk.TracerProvider()
    exporter = export.ConsoleSpanExporter(formatter=lambda it: it.to_json(None) + "\n")
    provider.add_span_processor(export.SimpleSpanProcessor(exporter))
    import_module("opentelemetry.trace").set_tracer_provider(provider)
    import_module("opentelemetry.instrumentation.psycopg").PsycopgInstrumentor().instrument()
else:
    sys.modules["opentelemetry"] = None  # type: ignore[assignment]


def use(name: str) -> None:
    from pytest import raises
    from sequential_inbox import Message

    from stacks import settled, started
    from support import NEVER, stored

    kept: list[Any] = []
    stop = threading.Event()

    async def handle(db: Any, message: Message) -> None:
        kept.append(db)
        await stack.execute(db, f"INSERT INTO ledger (message_id) VALUES ('{message.id}') RETURNING 1 AS in_{name}_handler")
        await settled(consumer.put(Message(f"{message.id} next"), within=db))
        if message.id == f"{name} fails":
            raise ValueError

    async def stop_work(db: Any, message: Message) -> None:
        stop.set()

    with started(name) as stack:
        consumer = stack.consumer(name, handle, batch_size=4, timeout=NEVER, isolation="repeatable read")
        given = [Message(f"{name} {it}") for it in (1, 2, 3, 3, "fails", 4)]
        assert stack.run(consumer.process_batch(given)) == ["processed"] * 3 + ["not_taken", "retry", "processed"], name
        assert len(kept) == 5 and len(stack.run(consumer.poll(9))) == 4, name
        if name != "django":
            with raises(Exception, match="ended|closed"):
                stack.run(stack.book(kept[0], Message("late")))
        worker = stack.consumer(f"{name} worker", stop_work)
        stack.run(worker.put(Message("for a worker")))
        stack.run(worker.work(1, stop))
        assert "for a worker" not in stored(), name


for it in sys.argv[2:]:
    use(it)
if sys.argv[1] == "ddtrace":
    import_module("ddtrace").tracer.shutdown()  # at the exit, it would wait only 5 seconds for its spans to be sent
