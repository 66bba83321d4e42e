"""Locks without I/O, shared by the synchronous and the asyncio client (docs/develop/locks.md defines their record).

Every put that may acquire a lock has a value of its own, so a put that arrives late cannot revive an earlier holder.
A renewal, a release and a fence are conditional on that value. A renewal keeps it, so it never fails a fence.
"""

import copy
import math
import random
import threading
import time
import uuid
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, NamedTuple, TypedDict

from undb import _errors as errors
from undb._gateways import BACKOFF_MAX, check_timeout
from undb._mutations import Check, Delete, Duration, Expire, Mutation, Put, to_ms
from undb._operations import BaseTable, TableIdentity
from undb._retry import Operation
from undb._types import Key, KeyLike, to_key
from undb.gateway.v1 import gateway_pb2 as pb

_RECORD_PREFIX = "undb-lock/1 "
_TTL_DEFAULT = 15.0
_TTL_MAX = 86_400
_LABEL_BYTES_MAX = 1024
# A call that must not wait sends a write with an unknown outcome this often.
_ATTEMPTS_MAX = 3
# The last attempt of a limited wait may take this many seconds, so that it can still succeed.
_ATTEMPT_SECONDS_MIN = 1.0
# A put without an answer is expected to arrive within this many seconds, or never.
_LATE_PUT_SECONDS = 10.0
_FIRST_POLL = 0.016
_TRANSIENT_ERRORS = (errors.UnavailableError, errors.AmbiguousError)


class LockOptions(TypedDict, total=False):
    """The keywords of a lock."""

    ttl: Duration
    """How long the lock outlives a holder that has stopped renewing it, from 1 s to 1 day. The default is 15 s."""
    label: str
    """A text of up to 1 KiB that other clients see as `LockHolder.label`, such as the holder's address."""


@dataclass(frozen=True, slots=True)
class LockHolder:
    """Who holds a lock, or leads an election."""

    id: str
    """It is different for every acquisition."""
    label: str


def _value(holder: LockHolder) -> bytes:
    return f"{_RECORD_PREFIX}{holder.id} {holder.label}".encode()


def _poll_pause(polls: int) -> float:
    return min(_FIRST_POLL * 2.0 ** min(polls, 8), BACKOFF_MAX) * random.uniform(0.5, 1)


def _deadline(sent: float, ttl: float) -> float:
    """Returns until when a holder may rely on a write that it began to send then. The margin allows for clock drift."""
    return sent + 0.9 * ttl


class LockKey[ClientT]:
    """Where a lock is stored. Its calls are linearizable and at the primary site."""

    def __init__(self, table: BaseTable[ClientT], key: KeyLike) -> None:
        self.table, self.key = copy.copy(table), to_key(key)
        self.table._options = pb.ReadOptions(site=pb.SITE_PRIMARY)

    def __str__(self) -> str:
        parts = [part.decode(errors="replace") for part in self.key]
        return repr(tuple(parts) if self.key.sort else parts[0])

    def within(self, seconds: float) -> LockKey[ClientT]:
        return LockKey(self.table.with_timeout(min(seconds, self.table._timeout)), self.key)

    def holder(self) -> Operation[LockHolder | None]:
        if (record := (yield from self.table._get(self.key, no_value=False))) is None:
            return None
        text = record.value.decode(errors="replace")
        holder_id, space, label = text.removeprefix(_RECORD_PREFIX).partition(" ")
        if record.kind != 0 or not text.startswith(_RECORD_PREFIX) or not space:
            message = f"the record {self} is not a lock; choose another key, or delete the record"
            raise errors.WrongKindError("WRONG_KIND", message)
        return LockHolder(holder_id, label)

    def write(self, mutation: Mutation) -> Operation[int | None]:
        """Returns the record's version, or None if the condition does not hold."""
        try:
            return (yield from self.table._write(mutation)).version
        except errors.ConditionFailedError:
            return None

    def lost_error(self) -> errors.LockLostError:
        message = f"the lock {self} is no longer held; stop the work that it protects, or acquire it again"
        return errors.LockLostError("LOCK_LOST", message)


class HolderReader:
    """Reads the holder of a lock repeatedly, and fails if another table takes the name meanwhile."""

    def __init__(self) -> None:
        self._identity, self._has_read = TableIdentity(), False
        self._last: LockHolder | None = None

    def read(self, where: LockKey[Any]) -> Operation[LockHolder | None]:
        # A new table looks like a change of the holder, so only such a change needs a check.
        if (holder := (yield from where.holder())) != self._last:
            yield from self._identity.confirm(where.table)
        self._last, self._has_read = holder, True
        return holder

    def next_change(self, where: LockKey[Any]) -> Operation[LockHolder | None]:
        """Waits until the holder differs from the last one. The first call returns any holder."""
        known, is_first, polls = self._last, not self._has_read, 0
        while True:
            with suppress(*_TRANSIENT_ERRORS):
                if (holder := (yield from self.read(where))) != known or is_first:
                    return holder
            yield _poll_pause(polls)
            polls += 1


class Grant(NamedTuple):
    """The result of a successful acquisition."""

    holder: LockHolder
    token: int
    ttl: float
    sent: float


class Acquisition[ClientT]:
    """The state of one call that acquires a lock."""

    def __init__(self, table: BaseTable[ClientT], key: KeyLike, options: LockOptions) -> None:
        if unknown := options.keys() - LockOptions.__optional_keys__:
            raise TypeError(f"a lock got an unexpected keyword argument {min(unknown)!r}")
        self.where, self._holders = LockKey(table, key), HolderReader()
        self._ttl, self._label = to_ms(options.get("ttl", _TTL_DEFAULT), "ttl") / 1000, options.get("label", "")
        if not 1 <= self._ttl <= _TTL_MAX:
            raise errors.invalid(f"the TTL of a lock must be from 1 second to 1 day, not {self._ttl:g} s")
        if not isinstance(self._label, str):
            raise TypeError(f"label must be a str, not {type(self._label).__name__}")
        errors.check_size("bytes of a lock's label", len(self._label.encode()), _LABEL_BYTES_MAX)
        self._id_prefix, self._puts = f"{uuid.uuid4().hex}-", 0
        self.may_have_record = False
        """A put may have left a record that no lock owns."""
        self._unanswered: set[str] = set()
        """The holder ids of the puts that may still be on their way."""

    def wait(self, timeout: float | None) -> Operation[Grant]:
        deadline, polls = time.monotonic() + (math.inf if timeout is None else check_timeout(timeout)), 0
        while True:
            try:
                where = self.where.within(max(deadline - time.monotonic(), _ATTEMPT_SECONDS_MIN))
                if grant := (yield from self._attempt(where)):
                    return grant
                reason = "another client holds it"
            except _TRANSIENT_ERRORS as error:
                reason = error.message
            if (left := deadline - time.monotonic()) <= 0:
                message = f"the lock {self.where} was not acquired within {timeout:g} s: {reason}"
                raise errors.UnavailableError("DEADLINE_EXCEEDED", message)
            yield min(_poll_pause(polls), left)
            polls += 1

    def try_once(self) -> Operation[Grant | None]:
        for _ in range(_ATTEMPTS_MAX - 1):
            with suppress(errors.AmbiguousError):
                return (yield from self._attempt(self.where))
        return (yield from self._attempt(self.where))

    def _attempt(self, where: LockKey[ClientT]) -> Operation[Grant | None]:
        """Returns None if another client has the lock. After an `AmbiguousError`, the next attempt resolves it."""
        current = yield from self._holders.read(where)
        if current and not current.id.startswith(self._id_prefix):
            return None
        self._puts += 1
        holder = LockHolder(f"{self._id_prefix}{self._puts}", self._label)
        if current:
            put = Put(where.key, _value(holder), ttl=self._ttl, if_value=_value(current))
        else:
            put = Put(where.key, _value(holder), ttl=self._ttl, if_exists=False)
        had_record, self.may_have_record, sent = self.may_have_record, True, time.monotonic()
        self._unanswered.add(holder.id)
        try:
            version = yield from where.write(put)
        except errors.UndbError as error:
            if not isinstance(error, errors.AmbiguousError):
                self._unanswered.remove(holder.id)
            raise
        self._unanswered.remove(holder.id)
        if version is not None and time.monotonic() < _deadline(sent, self._ttl):
            self.may_have_record = False
            return Grant(holder, version, self._ttl, sent)
        if version is None and not had_record:
            self.may_have_record = False
            return None
        raise errors.AmbiguousError("AMBIGUOUS", "the write of the lock was not confirmed within its TTL")

    def clean_up(self) -> Operation[None]:
        """Removes the records of this acquisition, also through outages. If that fails, they expire.

        A read can overtake an unanswered put, so the reads continue until that put has arrived or is overdue.
        """
        overdue, polls = time.monotonic() + _LATE_PUT_SECONDS, 0
        while (began := time.monotonic()) < overdue + self._ttl:
            try:
                if (current := (yield from self.where.holder())) and current.id.startswith(self._id_prefix):
                    self._unanswered.discard(current.id)
                    yield from self.where.write(Delete(self.where.key, if_value=_value(current)))
                if not self._unanswered or began >= overdue:
                    return
            except _TRANSIENT_ERRORS:
                pass
            except errors.UndbError:
                return
            yield _poll_pause(polls)
            polls += 1


class BaseLock[ClientT]:
    """The state of a lock that this process has acquired."""

    def __init__(self, where: LockKey[ClientT], grant: Grant) -> None:
        self.key: Key = where.key
        self.token = grant.token
        """The fencing token, which is greater than that of every earlier holder of this lock."""
        self.holder = grant.holder
        """This holder as other clients see it."""
        self._where, self._client = where, where.table._client
        self._ttl, self._renewed = grant.ttl, grant.sent
        # With it, no renewal extends a deadline that `is_held` has seen pass.
        self._mutex = threading.RLock()
        self._has_ended = self._is_released = self._was_held_at_release = self._is_cleaning_up = False
        self._deletes = 0

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._where} with the token {self.token}>"

    @property
    def is_held(self) -> bool:
        """False once the lock may have passed to another client. It sends nothing, and never becomes true again."""
        with self._mutex:
            return not self._has_ended and not self._where.table._gateways.is_closed and self._time_left() > 0

    def _time_left(self) -> float:
        return _deadline(self._renewed, self._ttl) - time.monotonic()

    def _time_to_renewal(self) -> float:
        return max(self._renewed + self._ttl / 3 - time.monotonic(), 0)

    def _renew(self) -> Operation[bool]:
        """Returns False if the lock is lost."""
        renewal, polls = Expire(self.key, self._ttl, if_value=_value(self.holder)), 0
        while self.is_held and (left := self._time_left()) > 0:
            sent = time.monotonic()
            try:
                version = yield from self._where.within(left).write(renewal)
            except _TRANSIENT_ERRORS:
                yield min(_poll_pause(polls), max(self._time_left(), 0))
                polls += 1
                continue
            except errors.UndbError:
                break
            with self._mutex:
                if version is None or not self.is_held:
                    break
                self._renewed = sent
            return True
        return False

    def _end(self) -> None:
        """Stops the renewals, and wakes those who wait for the loss."""
        self._has_ended = True

    def _release(self) -> Operation[None]:
        with self._mutex:
            self._was_held_at_release |= self.is_held
            self._end()
        if self._is_released:
            return
        for attempt in range(_ATTEMPTS_MAX):
            with self._mutex:
                self._deletes += 1
            try:
                version = yield from self._where.write(Delete(self.key, if_value=_value(self.holder)))
            except errors.UndbError as error:
                if isinstance(error, errors.AmbiguousError) and attempt + 1 < _ATTEMPTS_MAX:
                    continue
                if self._was_held_at_release:
                    raise
                break
            # Another delete, of this call or of another, may be why the record is gone.
            if self._was_held_at_release and (version is not None or self._deletes > 1):
                self._is_released = True
                return
            break
        self._is_released = True
        raise self._where.lost_error()

    def _begin_clean_up(self) -> bool:
        """Returns True only after the first release that has failed or was cancelled."""
        with self._mutex:
            begins = self._has_ended and not self._is_released and not self._is_cleaning_up
            self._is_cleaning_up |= begins
            return begins

    def _clean_up(self) -> Operation[None]:
        """Repeats a failed release through outages, until the record is gone or has expired."""
        expiry, polls = time.monotonic() + self._ttl, 0
        while time.monotonic() < expiry:
            yield _poll_pause(polls)
            polls += 1
            try:
                yield from self._where.write(Delete(self.key, if_value=_value(self.holder)))
            except _TRANSIENT_ERRORS:
                continue
            except errors.UndbError:
                pass
            return

    def _exit(self, failure: Any) -> Operation[None]:
        """Releases the lock at the end of a block, without hiding the block's own exception."""
        try:
            yield from self._release()
        except errors.UndbError:
            if failure is None:
                raise

    def _fence(self) -> pb.CommitRequest.Write:
        check = Check(self.key, if_value=_value(self.holder))
        return pb.CommitRequest.Write(table=self._where.table.name, mutation=check.message)
