"""How many messages share the next transaction (W37)."""

SMALLEST = 4  # a smaller batch costs the server more than single calls
FAST_SECONDS = 0.05
LONGEST_SECONDS = 0.2


class BatchSize:
    """Threads share it without a lock: a lost update does no harm."""

    def __init__(self, start: float, most: int) -> None:
        self.most, self.value = most, min(start, most)
        self.falls = 0  # below SMALLEST, since a batch has succeeded

    def set(self, value: float) -> None:
        before, self.value = self.value, min(max(round(value, 6), 1), self.most)
        self.falls += before >= SMALLEST > self.value

    def fitting(self, messages: int, seconds: float) -> float:
        return min(self.value, messages * LONGEST_SECONDS / seconds) if seconds > LONGEST_SECONDS else self.value

    def messages(self) -> int:
        return int(self.value) if self.value >= SMALLEST else 1

    def after_batch(self, messages: int, seconds: float) -> None:
        self.falls = 0
        self.set(self.fitting(messages, seconds) + (seconds <= FAST_SECONDS and messages >= self.messages()))

    def after_failed_batch(self, reached: int, seconds: float) -> None:
        self.set(self.fitting(reached, seconds) * 0.7)

    def after_single(self, seconds: float) -> None:
        if self.value < SMALLEST and seconds <= FAST_SECONDS:
            self.set(self.value + max(0.01 * 0.5 ** max(self.falls - 1, 0), 0.0001))
