"""Separates a command's messages to the plugin from its output. undb/src/plugin.rs describes them."""

import secrets
from collections.abc import Callable, Iterator
from dataclasses import dataclass

MARK_FLAG = "--plugin-mark"


@dataclass(frozen=True)
class Message:
    verb: str
    number: int
    content: bytes = b""


def new_mark() -> str:
    """Returns a mark that no stored value contains."""
    return secrets.token_hex(16)


def split(read: Callable[[], bytes], mark: str) -> Iterator[bytes | Message]:
    """Yields output as soon as it arrives, and a message once it is complete."""
    start, pending = b"\x1e" + mark.encode(), bytearray()
    while chunk := read():
        pending += chunk
        while pending:
            if length := output_length(pending, start):
                yield bytes(pending[:length])
                del pending[:length]
            line_end = pending.find(b"\n") + 1
            if not line_end:
                break
            verb, number = pending[len(start) : line_end].decode().split()
            end = line_end + (int(number) if verb == "append" else 0)
            if len(pending) < end:
                break
            yield Message(verb, int(number), bytes(pending[line_end:end]))
            del pending[:end]
    if pending and not pending.startswith(start):
        yield bytes(pending)


def output_length(pending: bytearray, start: bytes) -> int:
    """Returns the number of bytes before a message, or before what may become one."""
    if (found := pending.find(start)) >= 0:
        return found
    last = pending.rfind(start[:1], -len(start))
    return last if last >= 0 and start.startswith(pending[last:]) else len(pending)
