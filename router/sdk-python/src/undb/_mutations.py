"""The changes that a write can make."""

import math
from datetime import datetime, timedelta
from typing import TypedDict, Unpack

from undb._errors import check_size, invalid
from undb._types import Data, KeyLike, to_bytes, to_key, to_time_ms
from undb.gateway.v1 import gateway_pb2 as pb

_VALUE_BYTES_MAX = 16 << 20
_INT64_MAX = (1 << 63) - 1

type Duration = float | timedelta
"""A number of seconds, or a timedelta."""


class WriteOptions(TypedDict, total=False):
    """The keywords of every write. A write has at most one condition, and raises `ConditionFailedError` if it fails."""

    if_exists: bool
    """The record must exist, or with False must not exist."""
    if_version: int
    if_value: Data
    return_previous: bool
    local: bool
    """In an active-active table, runs at the proxy's site even if it depends on the current record."""


class PutExpiry(TypedDict, total=False):
    """The keywords for the expiry of a put. Without one, the table's default TTL applies."""

    ttl: Duration | None
    expire_at: datetime | None
    keep_ttl: bool
    no_expiry: bool


class PutOptions(WriteOptions, PutExpiry, total=False):
    """The keywords of a put."""


class IncrementOptions(WriteOptions, total=False):
    """The keywords of an increment."""

    initial: int
    """What a missing record counts as."""
    ttl: Duration | None
    """Applies only if the increment creates the record."""


def to_ms(duration: Duration, what: str) -> int:
    if not isinstance(duration, int | float | timedelta):
        raise TypeError(f"{what} must be a number of seconds or a timedelta, not {type(duration).__name__}")
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if not 0 <= seconds < _INT64_MAX / 1000:
        raise invalid(f"{what} must be a positive, finite duration")
    return math.ceil(round(seconds * 1000, 6))


def _ttl_ms(ttl: Duration) -> int:
    if (ttl_ms := to_ms(ttl, "a TTL")) == 0:
        raise invalid("a TTL must be above 0; omit it for a record that does not expire")
    return ttl_ms


def _expiry(when: Duration | datetime) -> pb.Expiry:
    return pb.Expiry(expire_at_ms=to_time_ms(when)) if isinstance(when, datetime) else pb.Expiry(ttl_ms=_ttl_ms(when))


def _value(value: Data) -> bytes:
    data = to_bytes(value, "a value")
    check_size("bytes of a value", len(data), _VALUE_BYTES_MAX)
    return data


def _int64(number: int, what: str) -> int:
    if not isinstance(number, int):
        raise TypeError(f"{what} must be an int, not {type(number).__name__}")
    if not -_INT64_MAX - 1 <= number <= _INT64_MAX:
        raise invalid(f"{what} must fit into 64 bits")
    return number


def _condition(options: WriteOptions) -> pb.Condition | None:
    given = [name for name in options if name.startswith("if_")]
    if len(given) > 1:
        raise invalid("give only one of if_exists, if_version and if_value")
    # A condition of None would otherwise be dropped, and the write would overwrite whatever is there.
    if given and options.get(given[0]) is None:
        raise TypeError(f"{given[0]} must not be None; to require that there is no record, use if_exists=False")
    if "if_value" in options:
        return pb.Condition(value=_value(options["if_value"]))
    if "if_exists" in options:
        if not isinstance(options["if_exists"], bool):
            raise TypeError("if_exists must be True or False")
        return pb.Condition(exists=options["if_exists"])
    return pb.Condition(version=options["if_version"]) if given else None


class Mutation:
    """One change of one record, for `Table.batch`, `Table.write_many` and `Transaction.write`."""

    def __init__(
        self, key: KeyLike, options: WriteOptions, allowed: frozenset[str] = WriteOptions.__optional_keys__
    ) -> None:
        if unknown := options.keys() - allowed:
            raise TypeError(f"{type(self).__name__.lower()} got an unexpected keyword argument {min(unknown)!r}")
        self.key = to_key(key)
        self.message = pb.Mutation(
            key=self.key.hash,
            sort_key=self.key.sort,
            condition=_condition(options),
            return_previous=options.get("return_previous", False),
            local=options.get("local", False),
        )

    def __repr__(self) -> str:
        return f"<undb.{type(self).__name__} of {self.key}>"


class Put(Mutation):
    """Writes a value."""

    def __init__(self, key: KeyLike, value: Data, **options: Unpack[PutOptions]) -> None:
        super().__init__(key, options, PutOptions.__optional_keys__)
        expiries = [_expiry(when) for when in (options.get("ttl"), options.get("expire_at")) if when is not None]
        if not isinstance(options.get("expire_at"), datetime | None):
            raise TypeError("expire_at must be a datetime")
        if options.get("keep_ttl"):
            expiries.append(pb.Expiry(keep=True))
        if options.get("no_expiry"):
            expiries.append(pb.Expiry(never=True))
        if len(expiries) > 1:
            raise invalid("give only one of ttl, expire_at, keep_ttl and no_expiry")
        self.message.put.CopyFrom(pb.Mutation.Put(value=_value(value), expiry=expiries[0] if expiries else None))


class Delete(Mutation):
    """Removes a record, if there is one."""

    def __init__(self, key: KeyLike, **options: Unpack[WriteOptions]) -> None:
        super().__init__(key, options)
        self.message.delete.SetInParent()


class Increment(Mutation):
    """Adds to a value that is a decimal integer."""

    def __init__(self, key: KeyLike, by: int = 1, **options: Unpack[IncrementOptions]) -> None:
        super().__init__(key, options, IncrementOptions.__optional_keys__)
        initial, ttl = _int64(options.get("initial", 0), "initial"), options.get("ttl")
        ttl_ms = 0 if ttl is None else _ttl_ms(ttl)
        self.message.increment.CopyFrom(pb.Mutation.Increment(by=_int64(by, "by"), initial=initial, ttl_ms=ttl_ms))


class Expire(Mutation):
    """Makes an existing record expire after a duration, or at a time."""

    def __init__(self, key: KeyLike, when: Duration | datetime, **options: Unpack[WriteOptions]) -> None:
        super().__init__(key, options)
        self.message.set_expiry.CopyFrom(_expiry(when))


class Persist(Mutation):
    """Removes the expiry of an existing record."""

    def __init__(self, key: KeyLike, **options: Unpack[WriteOptions]) -> None:
        super().__init__(key, options)
        self.message.set_expiry.never = True


class Check(Mutation):
    """Changes nothing, but makes its batch depend on a condition."""

    def __init__(self, key: KeyLike, **options: Unpack[WriteOptions]) -> None:
        super().__init__(key, options)
        if not self.message.HasField("condition"):
            raise invalid("a check needs one of if_exists, if_version and if_value")
        self.message.check.SetInParent()
