"""Adapts how many messages share the next transaction: more after fast batches, fewer after slow or failed ones (W37)."""

SMALLEST = 4  # a smaller batch costs the server more than single calls
FAST_SINGLE_SECONDS = 0.05
FAST_BATCH_SECONDS = 0.15
LONGEST_SECONDS = 0.2


class BatchSize:
    """Threads share the size without a lock, because a lost update does no harm.

    If the server stalls once, all running batches fail, but the size must shrink only once. Each decrease therefore begins
    a new `generation`, and a batch that began in an earlier generation can only raise the size.
    """

    def __init__(self, start: float, most: int) -> None:
        self.most, self.value = most, min(start, most)
        self.falls = 0  # how often the size has fallen below SMALLEST since a batch last succeeded
        self.generation = 0

    def set(self, value: float) -> None:
        before, self.value = self.value, min(max(round(value, 6), 1), self.most)
        self.falls += before >= SMALLEST > self.value
        self.generation += self.value < before

    def fitting(self, messages: int, seconds: float) -> float:
        """Returns the size, lowered to the number of messages that would have fitted into LONGEST_SECONDS."""
        return min(self.value, messages * LONGEST_SECONDS / seconds) if seconds > LONGEST_SECONDS else self.value

    def messages(self) -> int:
        return int(self.value) if self.value >= SMALLEST else 1

    def after_batch(self, messages: int, seconds: float, generation: int) -> None:
        self.falls = 0
        if seconds <= FAST_BATCH_SECONDS and messages >= self.messages():
            self.set(self.value + 1)
        elif generation == self.generation:
            self.set(self.fitting(messages, seconds))

    def after_failed_batch(self, reached: int, seconds: float, generation: int) -> None:
        if generation == self.generation:
            self.set(self.fitting(reached, seconds) * 0.7)

    def after_single(self, seconds: float) -> None:
        """Lets the size creep back up to SMALLEST, the more slowly the more often batches have failed."""
        if self.value < SMALLEST and seconds <= FAST_SINGLE_SECONDS:
            self.set(self.value + max(0.01 * 0.5 ** max(self.falls - 1, 0), 0.0001))
