"""Polls a message, and prints the outcome of its only attempt, which begins when a line arrives."""

from psycopg_pool import ConnectionPool
from sequential_inbox import Consumer, Message

with ConnectionPool(min_size=1) as pool:
    consumer = Consumer(pool, "billing", lambda db, message: None, max_attempts=1)
    for number in range(10):  # gives the session its plans, as in a running service
        consumer.process(Message(str(number)))
    consumer.put(Message("healthy"))
    [polled] = consumer.poll(1)
    input()
    print(consumer.process(polled))
