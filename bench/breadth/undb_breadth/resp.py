"""A minimal client of the Redis protocol."""

import re
import socket
from collections.abc import Iterable
from typing import Any

type Word = bytes | str | int
type Command = tuple[Word, ...]
type Reply = Any  # The command determines whether it is bytes, an integer, None or a list of replies.

# The protocol has no error code for an unknown command.
UNKNOWN_COMMAND = re.compile(r"unknown (redis |sub)?command", re.IGNORECASE)


class UnknownCommandError(RuntimeError):
    """The server does not have the command."""


class Resp:
    """A connection that returns replies as they are sent, and raises an exception for an error reply."""

    def __init__(self, port: int, timeout: float) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=timeout)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.file = self.socket.makefile("rb")

    def close(self) -> None:
        self.file.close()
        self.socket.close()

    def send(self, commands: Iterable[Command]) -> None:
        out = bytearray()
        for command in commands:
            out += b"*%d\r\n" % len(command)
            for word in command:
                data = word if isinstance(word, bytes) else str(word).encode()
                out += b"$%d\r\n%b\r\n" % (len(data), data)
        self.socket.sendall(out)

    def reply(self) -> Reply:
        line = self.file.readline()
        match line[:1], line[1:-2]:
            case b"+", text:
                return text
            case b":", number:
                return int(number)
            case b"$" | b"*", b"-1":
                return None
            case b"$", length:
                return self.file.read(int(length) + 2)[:-2]
            case b"*", length:
                return [self.reply() for _ in range(int(length))]
        message = line.decode(errors="replace").strip() or "the connection was closed"
        raise UnknownCommandError(message) if UNKNOWN_COMMAND.search(message) else RuntimeError(message)

    def __call__(self, *words: Word) -> Reply:
        self.send([words])
        return self.reply()
