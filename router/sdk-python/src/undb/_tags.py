"""Translates between the names of Redis and HTTP, and the keys that store them (docs/reference/protocol.md)."""

from __future__ import annotations

import copy
import dataclasses
import re
from collections.abc import Iterable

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


def contains(span: pb.Span, key: Key) -> bool:
    match span.WhichOneof("span"):
        case "between":
            start, end = span.between.start, span.between.end
            is_before_end = not span.between.HasField("end") or key < (end.key, end.sort_key)
            return key >= (start.key, start.sort_key) and is_before_end
        case "within":
            return key.hash == span.within.key and key.sort.startswith(span.within.sort_key_prefix)
        case "sort_between":
            sorts = span.sort_between
            is_before_end = not sorts.HasField("end") or key.sort < sorts.end
            return key.hash == sorts.key and key.sort >= sorts.start and is_before_end
        case _:
            return key.hash.startswith(span.prefix)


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
        if uses_tags and self.stored != Span.all():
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
        return name if name is not None and contains(self._names, name) else None

    def filter(self, records: Iterable[Record]) -> list[Record]:
        """Returns the selected records under their names."""
        return [with_key(record, name) for record in records if (name := self.name(record.key)) is not None]


def with_key(record: Record, key: Key) -> Record:
    return record if record.key == key else dataclasses.replace(record, key=key)
