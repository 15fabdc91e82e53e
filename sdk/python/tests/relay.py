"""A proxy between the drivers and the server."""

import os
import re
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from unittest.mock import patch

from django.db import connection

from support import observer


class Relay:
    """A round trip begins when the client sends after the server has. It swallows one BEGIN if asked to."""

    def __init__(self, listener: socket.socket) -> None:
        self.listener, self.server = listener, (observer().info.host, observer().info.port)
        self.trips, self.has_answer, self.swallows_begin = 0, True, False
        self.statements = 0  # that the server has completed
        self.commands: list[bytes] = []
        # By the round trip. Its answer is held back until the function returns, which gets the client's socket.
        self.before_answer: dict[int, Callable[[socket.socket], None]] = {}

    def accept(self) -> None:
        with suppress(OSError):
            while client := self.listener.accept()[0]:
                if self.server[0].startswith("/"):
                    (server := socket.socket(socket.AF_UNIX)).connect(f"{self.server[0]}/.s.PGSQL.{self.server[1]}")
                else:
                    server = socket.create_connection(self.server)
                for arguments in (client, server, True), (server, client, False):
                    threading.Thread(target=self.copy, args=arguments, daemon=True).start()

    def copy(self, source: socket.socket, target: socket.socket, is_request: bool) -> None:
        with suppress(OSError):
            while data := source.recv(65_536):
                self.trips += is_request and self.has_answer
                self.has_answer = not is_request
                self.statements += 0 if is_request else len(re.findall(b"C\0\0\0.[A-Z]{5}", data, re.DOTALL))
                if is_request:
                    self.commands += re.findall(b"(BEGIN|COMMIT|ROLLBACK)(?: ISOLATION[^;\0]*)?;?\0", data)
                elif hold := self.before_answer.pop(self.trips, None):
                    hold(target)
                if self.swallows_begin and b"BEGIN" in data:
                    self.swallows_begin = False
                else:
                    target.sendall(data)
        with source, suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)


@contextmanager
def relayed() -> Iterator[Relay]:
    """New connections go through the result."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=(it := Relay(listener)).accept, daemon=True).start()
        connection.close()
        with patch.dict(os.environ, PGHOST="127.0.0.1", PGPORT=str(listener.getsockname()[1]), PGSSLMODE="disable"):
            yield it
        connection.close()
        listener.shutdown(socket.SHUT_RDWR)
