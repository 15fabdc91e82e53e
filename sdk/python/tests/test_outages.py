"""A server that lacks memory uses no attempt, unless the handler's own statement meets that."""

from typing import Any

from pytest import mark
from sequential_inbox import Message

from stacks import started
from support import execute, value


@mark.parametrize(("function", "outcome"), [("inbox_take", "postponed"), ("inbox_done", "postponed"), ("handler", "retry")])
def test_a_lack_of_memory(function: str, outcome: str) -> None:
    def with_fault(name: str, arguments: Any) -> Any:
        return "lack_memory()" if name == function else type(consumer)._function(consumer, name, arguments)

    async def handle(db: Any, message: Message) -> None:
        if function == "handler":
            await stack.execute(db, "SELECT lack_memory()")

    execute("CREATE OR REPLACE FUNCTION lack_memory() RETURNS boolean LANGUAGE plpgsql AS 'BEGIN RAISE out_of_memory; END'")
    with started("pool") as stack:
        consumer = stack.consumer("plain", handle)
        consumer._function = with_fault
        consumer.put(Message("m"))
        assert consumer.process_batch(consumer.poll(1)) == [outcome]
    assert value("SELECT attempts FROM inbox.inbox_messages") == (outcome == "retry")
