"""Ranges of keys, in the order of a range table."""

from bisect import bisect_left
from typing import NamedTuple

from undb._types import Key
from undb.gateway.v1 import gateway_pb2 as pb


class KeyRange(NamedTuple):
    """The keys from `start` up to, but not including, `end`. None means that there is no end."""

    start: Key
    end: Key | None

    @classmethod
    def of(cls, span: pb.Span) -> KeyRange:
        match span.WhichOneof("span"):
            case "between":
                start, end = span.between.start, span.between.end
                return cls(
                    Key(start.key, start.sort_key), Key(end.key, end.sort_key) if span.between.HasField("end") else None
                )
            case "within":
                key, first = span.within.key, span.within.sort_key_prefix
                beyond = _beyond_prefix(first)
            case "sort_between":
                key, first = span.sort_between.key, span.sort_between.start
                beyond = span.sort_between.end if span.sort_between.HasField("end") else None
            case _:
                beyond = _beyond_prefix(span.prefix)
                return cls(Key(span.prefix), None if beyond is None else Key(beyond))
        return cls(Key(key, first), Key(key + b"\0") if beyond is None else Key(key, beyond))

    def has(self, key: Key) -> bool:
        return self.start <= key and (self.end is None or key < self.end)

    def select(self, ascending: list[Key]) -> list[Key]:
        end = None if self.end is None else bisect_left(ascending, self.end)
        return ascending[bisect_left(ascending, self.start) : end]

    def split(self, last: Key, reverse: bool) -> tuple[KeyRange, KeyRange]:
        """Returns the keys that a scan has passed when it has returned `last`, and those that it has not."""
        at = last if reverse else Key(last.hash, last.sort + b"\0")
        lower, upper = KeyRange(self.start, at), KeyRange(at, self.end)
        return (upper, lower) if reverse else (lower, upper)


def _beyond_prefix(prefix: bytes) -> bytes | None:
    """Returns the least text that is greater than every text with the prefix, if there is one."""
    kept = prefix.rstrip(b"\xff")
    return kept[:-1] + bytes([kept[-1] + 1]) if kept else None
