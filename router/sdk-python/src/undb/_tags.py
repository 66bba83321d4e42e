"""Translates between the names of Redis and HTTP, and the keys that store them (docs/reference/protocol.md)."""

import copy
import dataclasses
import re
from bisect import bisect_left
from collections.abc import Iterable
from typing import NamedTuple

from undb._mutations import Mutation
from undb._types import Key, Record, Span, span_message
from undb.gateway.v1 import gateway_pb2 as pb

_MARK, _TERMINATOR = b"\2", b"\0\1"
_BRACES = re.compile(rb"[^{]*\{([^}]*)\}")


def _tag(name: bytes) -> bytes | None:
    """Returns the text between the first "{" and the next "}", if there are such braces. An empty text is no tag."""
    found = _BRACES.match(name)
    return found[1] if found else None


def _escape(name: bytes) -> bytes:
    return name.replace(b"\0", b"\0\xff")


def under_tag(name: Key) -> Key:
    """Returns the key under which Redis and HTTP store a name."""
    tag = _tag(name.hash)
    return Key(tag, _MARK + _escape(name.hash) + _TERMINATOR + name.sort) if tag else name


def mutation_under_tag(mutation: Mutation) -> Mutation:
    stored = copy.copy(mutation)
    stored.key = under_tag(mutation.key)
    if stored.key != mutation.key:
        stored.message = copy.deepcopy(mutation.message)
        stored.message.key, stored.message.sort_key = stored.key
    return stored


def name_of(stored: Key) -> Key | None:
    """Is the inverse of `under_tag`. It returns None for a key with a tag that was stored literally."""
    escaped, _, sort = stored.sort.removeprefix(_MARK).partition(_TERMINATOR)
    for name in Key(escaped.replace(b"\0\xff", b"\0"), sort), stored:
        if under_tag(name) == stored:
            return name
    return None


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


class Selection:
    """Says where the records of a span are stored."""

    def __init__(self, span: Span | None, uses_tags: bool) -> None:
        self.stored = Span.all() if span is None else span
        """Contains all selected records."""
        self.is_exact = True
        """The name of every record in `stored` is in the span."""
        self.is_search = False
        """`stored` is the whole table, although the span is not."""
        self._names, self._uses_tags = span_message(self.stored), uses_tags
        self._range = KeyRange.of(self._names)
        if uses_tags and self.stored not in (Span.all(), Span.prefix(b"")):
            self._locate(self._names)

    def _locate(self, names: pb.Span) -> None:
        within, sorts = names.within, names.sort_between
        tag = _tag(names.prefix or within.key or sorts.key)
        if not tag:
            self.is_exact = False
            if names.HasField("between") or (names.prefix and tag is None):
                self.stored, self.is_search = Span.all(), True
        elif names.prefix:
            self.stored = Span.within(tag, _MARK + _escape(names.prefix))
        elif within.key:
            self.stored = Span.within(*under_tag(Key(within.key, within.sort_key_prefix)))
        else:
            below = under_tag(Key(sorts.key)).sort
            end = below + sorts.end if sorts.HasField("end") else below[:-1] + b"\2"
            self.stored = Span.sort_between(tag, below + sorts.start, end)

    def name(self, stored: Key) -> Key | None:
        """Returns the key that the caller sees, or None if the record is not selected."""
        if not self._uses_tags:
            return stored
        name = name_of(stored)
        return name if name is not None and self._range.has(name) else None

    def filter(self, records: Iterable[Record]) -> list[Record]:
        """Returns the selected records under their names."""
        return [with_key(record, name) for record in records if (name := self.name(record.key)) is not None]


def with_key(record: Record, key: Key) -> Record:
    return record if record.key == key else dataclasses.replace(record, key=key)
