"""Keys, records, spans and events."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Literal, NamedTuple

from undb.gateway.v1 import gateway_pb2 as pb

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
MILLISECOND = timedelta(milliseconds=1)
_LATEST_MS = (datetime.max.replace(tzinfo=UTC) - EPOCH) // MILLISECOND

COLLECTION_KINDS = frozenset({1, 3, 4, 5, 6})
"""The record kinds of Redis hashes, lists, sets, sorted sets and streams, whose gets a gateway refuses."""

# These two are not `type` statements, because a program may pass `KeyLike` to `isinstance` or `get_args`.
Data = bytes | bytearray | memoryview | str
"""Bytes, or text that is stored as UTF-8."""

KeyLike = Data | tuple[Data, Data]
"""A hash key, or a pair of a hash key and a sort key."""


class Key(NamedTuple):
    """The key of a record. Records with the same hash key are in one shard, ordered by their sort keys."""

    hash: bytes
    sort: bytes = b""


def to_bytes(data: Data, what: str) -> bytes:
    if isinstance(data, str):
        return data.encode()
    if isinstance(data, bytes | bytearray | memoryview):
        return bytes(data)
    raise TypeError(f"{what} must be bytes or str, not {type(data).__name__}")


def to_key(key: KeyLike) -> Key:
    if not isinstance(key, tuple):
        return Key(to_bytes(key, "a key"))
    if len(key) != 2:
        raise TypeError("a key must be a hash key, or a pair of a hash key and a sort key")
    return Key(to_bytes(key[0], "a hash key"), to_bytes(key[1], "a sort key"))


def key_message(key: KeyLike) -> pb.Key:
    hash_key, sort_key = to_key(key)
    return pb.Key(key=hash_key, sort_key=sort_key)


def to_datetime(time_ms: int) -> datetime:
    return EPOCH + min(time_ms, _LATEST_MS) * MILLISECOND


def to_time_ms(time: datetime) -> int:
    """Returns milliseconds since 1970. A naive datetime is local time, as elsewhere in Python."""
    return max((time.astimezone(UTC) - EPOCH) // MILLISECOND, 1)


@dataclass(frozen=True, slots=True)
class Record:
    """A value and its metadata."""

    key: Key
    value: bytes
    version: int
    """Changes with every write and is never reused. Pass it as `if_version`."""
    expires_at: datetime | None
    kind: int
    """0 for a plain value. Other kinds belong to the Redis and HTTP protocols."""
    size: int
    """The length of the value, even if the value was not read."""

    @property
    def has_value(self) -> bool:
        """False if `value` is empty only because it was not read, or belongs to a Redis collection."""
        return bool(self.value) or self.size == 0

    def __repr__(self) -> str:
        value = repr(self.value) if self.has_value else "<not read>"
        metadata = f"version={self.version}, expires_at={self.expires_at!r}, kind={self.kind}, size={self.size}"
        return f"Record(key={self.key!r}, value={value}, {metadata})"


def to_record(key: Key, sent: pb.Record) -> Record:
    expires_at = to_datetime(sent.expire_at_ms) if sent.expire_at_ms else None
    return Record(key, sent.value, sent.version, expires_at, sent.kind, sent.value_len)


@dataclass(frozen=True, slots=True)
class Result:
    """What a mutation did."""

    version: int
    """The record's version after the write, or 0 if there is no record."""
    existed: bool
    """Whether there was a record before the write."""
    number: int
    """The sum, for an increment."""
    previous: Record | None
    """The record before the write, with `return_previous`."""


@dataclass(frozen=True, slots=True)
class Page:
    """Records that were read at one moment."""

    records: list[Record]
    cursor: bytes | None
    """Continues the scan after this page. It is None if the span has no more records."""


type EventType = Literal["put", "delete", "expire", "set_expiry"]


@dataclass(frozen=True, slots=True)
class Event:
    """One change of one record. An increment is reported as a put of the sum, and only a put has a value."""

    type: EventType
    record: Record
    position: int
    """Grows with every change of the key."""
    time: datetime
    coalesced: bool
    """Earlier changes of the key may be missing, for example because the watcher was behind."""


@dataclass(frozen=True, slots=True)
class Span:
    """A part of a table. Create one with a class method."""

    message: pb.Span

    @classmethod
    def all(cls) -> Span:
        """The whole table. The records of a hash table are in the order of their hashes."""
        # A proxy of version 0.1.2 knows the whole table only as an empty prefix.
        return cls(pb.Span(all=True, prefix=b""))

    @classmethod
    def prefix(cls, prefix: Data) -> Span:
        """The records whose hash key begins with `prefix`. It needs a table with range partitioning."""
        return cls(pb.Span(prefix=to_bytes(prefix, "a prefix")))

    @classmethod
    def between(cls, start: KeyLike, end: KeyLike | None = None) -> Span:
        """The records from `start` inclusive to `end` exclusive. It needs a table with range partitioning."""
        between = pb.Span.Between(start=key_message(start), end=None if end is None else key_message(end))
        return cls(pb.Span(between=between))

    @classmethod
    def within(cls, hash_key: Data, sort_prefix: Data = b"") -> Span:
        """The records of one hash key whose sort key begins with `sort_prefix`."""
        key, prefix = to_key((hash_key, sort_prefix))
        return cls(pb.Span(within=pb.Span.Within(key=key, sort_key_prefix=prefix)))

    @classmethod
    def sort_between(cls, hash_key: Data, start: Data, end: Data | None = None) -> Span:
        """The records of one hash key with sort keys from `start` inclusive to `end` exclusive."""
        key, first = to_key((hash_key, start))
        last = None if end is None else to_bytes(end, "a sort key")
        return cls(pb.Span(sort_between=pb.Span.SortBetween(key=key, start=first, end=last)))


def span_message(span: Span) -> pb.Span:
    if not isinstance(span, Span):
        raise TypeError(f"a span must be an undb.Span, such as undb.Span.prefix(...), not {type(span).__name__}")
    return span.message
