"""Compares the Kafka loop's queue with a model that looks at all messages, while tasks act at random."""

from collections import deque
from dataclasses import dataclass
from random import Random

from pytest import mark
from sequential_inbox._scheduler.queue import Arrival, Entry, Queue

TASKS = 4
ASIDE = TASKS  # stands for the task of a message that is set aside


@dataclass
class Modelled:
    keys: list[tuple[str, int]]
    bytes: int
    task: int | None = None  # that has taken it


class World:
    """A message is its own number."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.contexts, self.ids = self.random.choice([1, 3, 100]), self.random.choice([10, 1000])
        self.queue: Queue[int] = Queue()
        self.unfinished: dict[int, Modelled] = {}
        self.shares: list[deque[Entry[int]]] = [deque() for _ in range(TASKS)]
        self.aside: deque[int] = deque()
        self.count = 0

    def may_run(self, number: int, task: int = -1) -> bool:
        """Returns whether all earlier messages with one of its keys are finished, or taken by this task."""
        keys = set(self.unfinished[number].keys)
        return all(it.task == task or keys.isdisjoint(it.keys) for other, it in self.unfinished.items() if other < number)

    def read(self) -> None:
        arrivals = []
        for _ in range(self.random.randrange(8)):
            keys = [("id", self.random.randrange(self.ids)), ("context", self.random.randrange(self.contexts))]
            self.unfinished[self.count] = it = Modelled(keys[: self.random.choice([0, 1, 2, 2, 2])], self.random.randrange(30))
            arrivals.append(Arrival(self.count, it.keys, it.bytes))
            self.count += 1
        self.queue.add(arrivals)

    def take(self, task: int) -> None:
        waiting = [number for number, it in self.unfinished.items() if it.task is None]
        oldest_ready = next(([it] for it in waiting if self.may_run(it)), [])
        enough = self.random.randint(1, most := self.random.randint(1, 9))
        can_fill = self.queue.can_fill(enough)
        self.shares[task] += self.queue.take(enough, most)
        numbers = [it.message for it in self.shares[task]]
        assert len(numbers) <= most and can_fill == (len(numbers) >= enough)
        assert numbers == sorted(set(numbers)) and numbers[:1] == oldest_ready, "progress"
        for it in numbers:
            assert it in waiting and self.may_run(it, task), "order"
            self.unfinished[it].task = task
        assert can_fill or not any(self.may_run(it, task) for it in waiting if it not in numbers), "a short share"

    def finish(self, task: int) -> None:
        entry = self.shares[task].popleft()
        assert self.may_run(entry.message), "order"
        del self.unfinished[entry.message]
        self.queue.finish(entry)

    def give_back(self, task: int, kept: int) -> None:
        while len(self.shares[task]) > kept:
            self.queue.give_back(entry := self.shares[task].pop())
            self.unfinished[entry.message].task = None

    def set_aside(self, task: int) -> None:
        self.give_back(task, 1)
        self.queue.set_aside(entry := self.shares[task].pop())
        self.unfinished[entry.message].task = ASIDE
        self.aside.append(entry.message)

    def bring_back(self) -> None:
        assert self.queue.bring_back().message == self.aside[0]
        self.unfinished[self.aside.popleft()].task = None

    def check_counts(self) -> None:
        queue, oldest = self.queue, self.queue.oldest(it[0] for it in self.shares if it)
        assert (oldest and oldest.message) == min(self.unfinished, default=None)
        assert (queue.unfinished, queue.taken) == (len(self.unfinished), sum(map(len, self.shares)))
        assert queue.bytes == sum(it.bytes for it in self.unfinished.values())

    def step(self) -> None:
        """Task 0 is slow, so that messages pile up behind its share."""
        task, action = self.random.randrange(TASKS), self.random.randrange(10)
        if action < 2 and len(self.unfinished) < 30:
            self.read()
        elif action == 3 and self.aside:
            self.bring_back()
        elif not self.shares[task]:
            self.take(task)
        elif task == 0 and self.random.randrange(50):
            return
        elif action == 2:
            self.give_back(task, self.random.randint(0, len(self.shares[task])))
        elif action == 4:
            self.set_aside(task)
        else:
            self.finish(task)
        self.check_counts()

    def drain(self) -> None:
        for task in range(TASKS):
            self.give_back(task, 0)
        while self.aside:
            self.bring_back()
        while self.queue.ready:
            self.take(0)
            while self.shares[0]:
                self.finish(0)
        self.check_counts()


@mark.parametrize("seed", range(20))
def test_random_histories_keep_order_and_progress(seed: int) -> None:
    world = World(seed)
    for _ in range(800):
        world.step()
    world.drain()
    assert not (world.unfinished or world.queue.newest)


def test_a_share_takes_whole_contexts_and_leaves_the_others() -> None:
    queue: Queue[str] = Queue()
    queue.add([Arrival(it, [it], 0) for it in "abcabcabcddddddd"])
    assert ["".join(it.message for it in queue.take(2, 5)) for _ in range(5)] == ["aaa", "bbb", "ccc", "ddddd", ""]
