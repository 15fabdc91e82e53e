"""The messages that a broker's loop has read, but not yet finished (K1).

This file knows neither the broker nor the database. It says which messages may run. It has no lock of its own.

Messages that have a *key* in common run one after the other, so each waits for its *predecessors*: the last unfinished
message with each of its keys. A message is in one of five states:

| state | meaning | next state |
|---|---|---|
| blocked | It has an unfinished predecessor. | ready, or taken together with its predecessors |
| ready | It has none. | taken |
| taken | A task has it. | finished, set aside, or given back to be blocked or ready again |
| set aside | Its transaction has raised an error. | ready |
| finished | The inbox has it, and the queue forgets it. | |

Apart from oldest(), no operation looks at more than the messages that it is given or returns, and their direct
successors.
"""

from collections import deque
from collections.abc import Hashable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from heapq import heappop, heappush
from operator import attrgetter
from typing import NamedTuple


class Arrival[M](NamedTuple):
    """What the queue must know about a message."""

    message: M
    keys: Sequence[Hashable]
    bytes: int


@dataclass(slots=True, eq=False, repr=False)
class Entry[M]:
    """An unfinished message. One that shares two keys with another counts twice, in `predecessors` and `successors`."""

    message: M
    keys: Sequence[Hashable]
    bytes: int
    number: int  # its place in the order of reading
    is_taken: bool = False
    was_set_aside: bool = False
    predecessors: int = 0
    successors: list[Entry[M]] = field(default_factory=list)


class Queue[M]:
    def __init__(self) -> None:
        self.ready: list[tuple[int, Entry[M]]] = []  # a heap, by number
        self.aside: deque[Entry[M]] = deque()  # in the order in which they were set aside
        self.newest: dict[Hashable, Entry[M]] = {}  # the last unfinished message with each key
        self.added = 0  # how many messages it has ever got
        self.unfinished = self.taken = 0
        self.bytes = 0  # of the unfinished messages

    def add(self, arrivals: Sequence[Arrival[M]]) -> None:
        for message, keys, size in arrivals:
            entry = Entry(message, keys, size, self.added)
            for key in keys:
                if previous := self.newest.get(key):
                    previous.successors.append(entry)
                    entry.predecessors += 1
                self.newest[key] = entry
            self.added += 1
            self.unfinished += 1
            self.bytes += size
            self.offer(entry)

    def offer(self, entry: Entry[M]) -> None:
        """Makes the message ready, unless it is blocked or taken."""
        if not entry.predecessors and not entry.is_taken:
            heappush(self.ready, (entry.number, entry))

    def can_fill(self, count: int) -> bool:
        """Returns whether a share could have so many messages."""
        return len(choose((entry for _, entry in self.ready), count, count)) == count

    def take(self, enough: int, most: int) -> list[Entry[M]]:
        """Returns a *share*: messages that one task may run in this order.

        With `enough` messages, it leaves the other ready ones to other tasks. Up to `most`, it still takes those that wait
        for its own, because no other task could run them. The task must finish the messages from the first one on, and
        can give them back from the last one on.
        """
        oldest_first = (heappop(self.ready)[1] for _ in range(len(self.ready)))
        share = sorted(choose(oldest_first, enough, most), key=attrgetter("number"))
        for it in share:
            it.is_taken = True
        self.taken += len(share)
        return share

    def give_back(self, entry: Entry[M]) -> None:
        entry.is_taken = False
        self.taken -= 1
        self.offer(entry)

    def set_aside(self, entry: Entry[M]) -> None:
        """Takes back the first message of a share, which no task gets until bring_back() is called."""
        entry.is_taken, entry.was_set_aside = False, True
        self.taken -= 1
        self.aside.append(entry)

    def bring_back(self) -> Entry[M]:
        """Makes the message ready that has been set aside for longest."""
        self.offer(entry := self.aside.popleft())
        return entry

    def finish(self, entry: Entry[M]) -> None:
        self.taken -= 1
        self.unfinished -= 1
        self.bytes -= entry.bytes
        for key in entry.keys:
            if self.newest[key] is entry:
                del self.newest[key]
        for it in entry.successors:
            it.predecessors -= 1
            self.offer(it)
        entry.successors.clear()  # whoever still has this entry must not keep all later payloads of its key alive

    def oldest(self, taken: Iterable[Entry[M]]) -> Entry[M] | None:
        """Returns the oldest unfinished message. It cannot be blocked, so it is ready, set aside, or one of `taken`."""
        return min([*taken, *self.aside, *(it for _, it in self.ready[:1])], key=attrgetter("number"), default=None)


def choose[M](ready: Iterator[Entry[M]], enough: int, most: int) -> list[Entry[M]]:
    """Chooses a ready message, all that wait only for chosen ones, and then the next ready message.

    A share thus holds as few keys as possible, and leaves the others to other tasks. Each message that this function draws
    from `ready` is in the result.
    """
    chosen: list[Entry[M]] = []
    followers: list[Entry[M]] = []
    chosen_predecessors: dict[Entry[M], int] = {}
    while len(chosen) < most:
        entry = followers.pop() if followers else next(ready, None) if len(chosen) < enough else None
        if entry is None:
            break
        chosen.append(entry)
        for it in entry.successors:
            chosen_predecessors[it] = count = chosen_predecessors.get(it, 0) + 1
            if count == it.predecessors:
                followers.append(it)
    return chosen
