"""The first SIGTERM or Ctrl-C stops the workers, and the second ends the process. Forked children inherit neither."""

import logging
import os
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from threading import Event
from typing import Any

SIGNALS = signal.SIGTERM, signal.SIGINT

log = logging.getLogger("sequential_inbox")
events: list[Event] = []
original_handlers: dict[int, Any] = {}
forking = threading.local()


def stop_on_signal() -> Event:
    """Returns an event that SIGTERM and Ctrl-C set. Call it in the main thread; several consumers can share the event."""
    catch_signals()
    events.append(stop := Event())
    return stop


@contextmanager
def stop_for_work() -> Iterator[Event]:
    """Yields an event that the signals set, for a call that has got no `stop`.

    Only the main thread can catch signals. In another thread, the event is therefore only set if the main thread catches
    them too.
    """
    if is_main := threading.current_thread() is threading.main_thread():
        catch_signals()
    events.append(stop := Event())
    try:
        yield stop
    finally:
        events.remove(stop)
        if is_main and not events:
            restore_handlers()


def catch_signals() -> None:
    for number in SIGNALS:
        original_handlers.setdefault(number, signal.signal(number, on_first_signal))


def on_first_signal(*_: object) -> None:
    for number in SIGNALS:
        # Restoring the default action would not do, because Linux ignores it in a container's first process.
        signal.signal(number, lambda second, _: os._exit(128 + second))
    for stop in events.copy():
        stop.set()
    log.info("stopping")


def restore_handlers() -> None:
    while original_handlers:
        number, handler = original_handlers.popitem()
        signal.signal(number, signal.SIG_DFL if handler is None else handler)


def before_fork() -> None:
    """Blocks the signals during the fork, because Python drops those that reach a child before after_fork_in_child()."""
    forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)


def after_fork() -> None:
    signal.pthread_sigmask(signal.SIG_SETMASK, forking.mask)


def after_fork_in_child() -> None:
    events.clear()
    restore_handlers()
    after_fork()


if hasattr(os, "register_at_fork"):  # not on Windows
    os.register_at_fork(before=before_fork, after_in_parent=after_fork, after_in_child=after_fork_in_child)
