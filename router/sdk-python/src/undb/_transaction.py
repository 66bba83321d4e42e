"""Transactions without I/O, shared by the synchronous and the asyncio client.

Reads collect checks, and writes are buffered. One `Commit` call sends both.
"""

import dataclasses
import random
import re
import time
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable
from typing import Unpack

from undb import _errors as errors
from undb._gateways import Gateways, check_timeout
from undb._key_range import KeyRange
from undb._locks import BaseLock
from undb._mutations import Check, Delete, Mutation, Put, PutExpiry
from undb._operations import BaseTable
from undb._retry import Operation, repeatable, write
from undb._types import COLLECTION_KINDS, Data, Key, KeyLike, Record, Span, span_message, to_datetime, to_key, to_record
from undb.gateway.v1 import gateway_pb2 as pb

_PAGE_SIZE_MAX = 1000
_INTEGER = re.compile(rb"0|-?[1-9][0-9]{0,18}")
_BACKOFF_FIRST = 0.002
_BACKOFF_MAX = 0.1
# These errors do not come from inconsistent reads, and after an ambiguous write the function must not run again.
_FINAL_ERRORS = (errors.AmbiguousError, errors.ClosedError, errors.UnavailableError)
_REFUSALS_OF_DATA = (errors.IntegerOverflowError, errors.NotAnIntegerError, errors.WrongKindError)


class Attempts:
    """The state of one `transact` call across its attempts."""

    def __init__(self, gateways: Gateways, timeout: float | None) -> None:
        self.gateways, self._began, self._began_ms = gateways, time.monotonic(), 0
        self._timeout = gateways.timeout if timeout is None else check_timeout(timeout)
        self._deadline = self._began + self._timeout
        self._conflicts = 0

    def began_ms(self) -> int:
        """Returns when the first attempt began, in the cluster's time. The older of two transactions has priority."""
        self._began_ms = self._began_ms or self.gateways.now_ms() - int((time.monotonic() - self._began) * 1000)
        return self._began_ms

    def pause(self) -> Operation[None]:
        """Waits after a conflict, or raises a `ConflictError` if no time is left."""
        pause = min(_BACKOFF_FIRST * 2 ** min(self._conflicts, 8), _BACKOFF_MAX) * random.random()
        self._conflicts += 1
        if time.monotonic() + pause >= self._deadline:
            raise errors.ConflictError(
                "DEADLINE_EXCEEDED",
                f"the transaction conflicted with other writes {self._conflicts} times within {self._timeout:g} s, and "
                "changed nothing; read fewer busy keys, write them without reading, or raise retry_for",
            )
        yield pause


def _start(keys: KeyRange) -> Key:
    return keys.start


class _TableReads:
    """What a transaction has read from one table, by stored key.

    The first read of a key counts. If a later read finds something else, their checks cannot both hold.
    """

    def __init__(self) -> None:
        self.records: dict[Key, Record | None] = {}
        self.collections: dict[Key, Record] = {}
        """The records that scans show for Redis collections. A get goes to the gateway, which refuses it."""
        self.scanned: list[KeyRange] = []
        """Disjoint ranges in ascending order. Their other keys were absent."""
        self.pages: dict[tuple[bytes, bool, bytes], tuple[list[Key], bytes]] = {}
        """The keys of each page and the cursor after it, by the span, direction and cursor of its request."""

    def knows(self, key: Key) -> bool:
        """Returns True if a get needs no request."""
        return key in self.records or (key not in self.collections and self._is_scanned(key))

    def _is_scanned(self, key: Key) -> bool:
        after = bisect_right(self.scanned, key, key=_start)
        return after > 0 and self.scanned[after - 1].has(key)

    def note_passed(self, passed: KeyRange) -> None:
        """Adds a range whose records have been noted, and merges it with the ranges that it overlaps."""
        start, end = passed
        if end is not None and end <= start:
            return
        first = bisect_right(self.scanned, start, key=_start)
        last = len(self.scanned) if end is None else bisect_left(self.scanned, end, key=_start)
        if first > 0 and self.scanned[first - 1].has(start):
            first -= 1
            start = self.scanned[first].start
        if end is not None and last > 0 and self.scanned[last - 1].has(end):
            end = self.scanned[last - 1].end
        self.scanned[first:last] = [KeyRange(start, end)]

    def note_get(self, key: Key, record: Record | None) -> None:
        if not self.knows(key):
            self.records[key] = record

    def note_scanned(self, record: Record) -> None:
        key = record.key
        if record.has_value:
            if key not in self.collections:
                self.note_get(key, record)
        elif not self.knows(key) or ((known := self.records.get(key)) and known.version == record.version):
            self.collections.setdefault(key, record)

    def as_scanned(self, key: Key) -> Record | None:
        return self.collections.get(key) or self.records.get(key)


class BaseTransaction[ClientT]:
    """One attempt of a transaction."""

    def __init__(self, client: ClientT, attempts: Attempts) -> None:
        self._client, self._attempts, self._gateways = client, attempts, attempts.gateways
        self._tables: dict[str, BaseTable[ClientT]] = {}
        self._checks: list[bytes] = []
        self._reads: defaultdict[str, _TableReads] = defaultdict(_TableReads)
        self._writes: dict[str, dict[Key, list[pb.Mutation]]] = {}
        self._fences: list[BaseLock[ClientT]] = []
        self._has_ended = self._is_sent = False

    def fence(self, lock: BaseLock[ClientT]) -> None:
        """Makes the transaction commit only while `lock` is held. Otherwise it raises `LockLostError`.

        The stores decide this at the commit, so it also holds if the process is paused after this call.
        """
        if not isinstance(lock, BaseLock):
            raise TypeError(f"fence takes the result of Table.lock or Election.campaign, not {type(lock).__name__}")
        self._use(lock._where.table)
        self._fences.append(lock)
        if not lock.is_held:
            raise lock._where.lost_error()

    def put(self, table: BaseTable[ClientT], key: KeyLike, value: Data, **expiry: Unpack[PutExpiry]) -> None:
        """Writes a value when the transaction commits."""
        self.write(table, Put(key, value, **expiry))

    def delete(self, table: BaseTable[ClientT], key: KeyLike) -> None:
        """Removes a record when the transaction commits."""
        self.write(table, Delete(key))

    def write(self, table: BaseTable[ClientT], mutation: Mutation) -> None:
        """Applies a mutation when the transaction commits. It causes no conflict unless its key is also read."""
        self._use(table)
        message = mutation.message
        if isinstance(mutation, Check) or message.HasField("condition") or message.return_previous:
            raise errors.invalid("a write in a transaction takes no condition or return_previous; read the key instead")
        self._writes.setdefault(table.name, {}).setdefault(mutation.key, []).append(message)

    def _use(self, table: BaseTable[ClientT]) -> None:
        if self._has_ended:
            raise errors.closed("transaction")
        if not isinstance(table, BaseTable) or table._client is not self._client:
            raise errors.invalid("a transaction takes tables of its own client, as client.table(name) returns them")
        self._tables.setdefault(table.name, table)

    def _get_many(self, table: BaseTable[ClientT], keys: Iterable[KeyLike]) -> Operation[list[Record | None]]:
        if isinstance(keys, str | bytes | Key):
            raise TypeError("get_many takes a list of keys, not a single key")
        self._use(table)
        return (yield from self._get_stored(table, [to_key(key) for key in keys]))

    def _read_checked(self, table: BaseTable[ClientT], keys: list[Key]) -> Operation[list[pb.GetResponse]]:
        while True:
            try:
                return (yield from table._get_results(keys, pb.ReadOptions(with_checks=True)))
            except errors.WrongKindError:
                # The function may act on this refusal, which has no check.
                heads = yield from table._get_results(keys, pb.ReadOptions(with_checks=True, no_value=True))
                if checks := [head.check for head in heads if head.record.kind in COLLECTION_KINDS]:
                    self._checks += checks
                    raise

    def _get_stored(self, table: BaseTable[ClientT], wanted: list[Key]) -> Operation[list[Record | None]]:
        reads, writes = self._reads[table.name], self._writes.setdefault(table.name, {})
        unread = [
            key
            for key in dict.fromkeys(wanted)
            if not reads.knows(key) and not any(map(_replaces, writes.get(key, ())))
        ]
        results = yield from self._read_checked(table, unread)
        for key, result in zip(unread, results, strict=True):
            self._checks.append(result.check)
            reads.note_get(key, to_record(key, result.record) if result.HasField("record") else None)
        now_ms = self._gateways.now_ms()
        return [_after(key, reads.records.get(key), writes.get(key, []), now_ms) for key in wanted]

    def _scan(self, table: BaseTable[ClientT], span: Span | None, limit: int, reverse: bool) -> Operation[list[Record]]:
        self._use(table)
        if limit < 1:
            raise errors.invalid("limit must be at least 1")
        message = span_message(Span.all() if span is None else span)
        # Only the gateway knows the order of a whole hash table.
        is_sorted = message.WhichOneof("span") != "prefix" or message.prefix or (yield from table._is_ordered())
        reads, writes = self._reads[table.name], self._writes.setdefault(table.name, {})
        request = pb.ScanRequest(
            table=table.name, span=message, options=pb.ReadOptions(with_checks=True), reverse=reverse
        )
        left = KeyRange.of(message)
        known = sorted({key for of in (reads.records, reads.collections, writes) for key in of if left.has(key)})
        seen: set[Key] = set()
        records: list[Record] = []
        size_min = 1
        while len(records) < limit:
            # A larger page would cause more conflicts, so pages grow only with the records that the result leaves out.
            wanted = max(limit, len(seen)) - len(records)
            request.limit = request.page_size = min(max(wanted, size_min), _PAGE_SIZE_MAX)
            keys, request.cursor = yield from self._read_page(table, request, wanted)
            # The hidden pages of a Redis value count towards the size of a page.
            size_min = 1 if keys else 2 * request.page_size
            passed = None if request.cursor else left
            if is_sorted and keys and request.cursor:
                passed, left = left.split(keys[-1], reverse)
            visible = [] if is_sorted else [key for key in keys if key not in writes]
            seen.update(keys)
            if passed:
                reads.note_passed(passed)
                merged = {*keys, *passed.select(known)}
                # In a hash table, the transaction's own writes come last, with records that are no longer stored.
                visible += sorted(merged if is_sorted else merged - (seen - writes.keys()), reverse=reverse)
            now_ms = self._gateways.now_ms()
            after = (_after(key, reads.as_scanned(key), writes.get(key, []), now_ms) for key in visible)
            records += filter(None, after)
            if not request.cursor:
                break
        return records[:limit]

    def _read_page(
        self, table: BaseTable[ClientT], request: pb.ScanRequest, wanted: int
    ) -> Operation[tuple[list[Key], bytes]]:
        """Returns the keys of a page, and the cursor after it. A repeated scan gets the same pages."""
        reads, place = self._reads[table.name], (request.span.SerializeToString(), request.reverse, request.cursor)
        if place not in reads.pages:
            page, stream = yield from repeatable(self._gateways, table._timeout, "Scan", request, is_stream=True)
            stream.cancel()
            if min(len(page.entries), request.page_size) > wanted:
                # The page was enlarged to pass hidden records. Its check would cause conflicts beyond the result.
                request.limit = request.page_size = wanted
                return (yield from self._read_page(table, request, wanted))
            self._checks.append(page.check)
            keys = [Key(entry.key, entry.sort_key) for entry in page.entries]
            for key, entry in zip(keys, page.entries, strict=True):
                reads.note_scanned(to_record(key, entry.record))
            reads.pages.setdefault(place, (keys, page.cursor))
        return reads.pages[place]

    def _commit(self) -> Operation[bool]:
        """Returns False after a conflict."""
        self._has_ended = True
        # The fences come first, so the index of a failed condition is an index into them.
        writes = [lock._fence() for lock in self._fences] + [
            pb.CommitRequest.Write(table=name, mutation=mutation)
            for name, by_key in self._writes.items()
            for mutations in by_key.values()
            for mutation in mutations
        ]
        if not writes:
            return (yield from self._validate())
        table = self._tables[writes[0].table]
        # This tells the client the cluster's time, which the age needs.
        yield from table._keys.describe(self._gateways, table._timeout, table.name)
        request = pb.CommitRequest(checks=self._checks, writes=writes, began_ms=self._attempts.began_ms())
        self._is_sent = True
        response = yield from write(self._gateways, table._timeout, table._keys, table.name, request)
        if response.outcome == pb.CommitResponse.OUTCOME_CONDITION_FAILED and response.failed_index < len(self._fences):
            raise self._fences[response.failed_index]._where.lost_error()
        return _is_committed(response)

    def _validate(self) -> Operation[bool]:
        """Returns True if all reads are consistent with one moment, as the read of a single key always is."""
        if len(self._checks) < 2 and not any(reads.pages for reads in self._reads.values()):
            return True
        request = pb.CommitRequest(checks=self._checks)
        return _is_committed((yield from repeatable(self._gateways, self._gateways.timeout, "Commit", request)))

    def _must_report(self, error: Exception) -> Operation[bool]:
        """Returns False if inconsistent reads may have caused an error, so that the function must run again."""
        self._has_ended = True
        # Any other failure of a commit may have interrupted one that is in doubt.
        if self._is_sent and not isinstance(error, _REFUSALS_OF_DATA):
            return True
        return _is_final(error) or (yield from self._validate())


def _is_final(error: BaseException) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return any(map(_is_final, error.exceptions))
    return isinstance(error, _FINAL_ERRORS)


def _is_committed(response: pb.CommitResponse) -> bool:
    if response.outcome not in (pb.CommitResponse.OUTCOME_COMMITTED, pb.CommitResponse.OUTCOME_CONFLICT):
        raise errors.AmbiguousError("AMBIGUOUS", "the gateway sent an unknown outcome of a commit; upgrade the client")
    return response.outcome == pb.CommitResponse.OUTCOME_COMMITTED


def _replaces(mutation: pb.Mutation) -> bool:
    """Returns True if the result of a mutation does not depend on the record before it."""
    return mutation.HasField("delete") or (mutation.HasField("put") and not mutation.put.expiry.keep)


def _after(key: Key, record: Record | None, mutations: list[pb.Mutation], now_ms: int) -> Record | None:
    """Returns a record as some mutations will leave it. Its version is 0, because only the commit assigns one."""
    replaced = max((index for index, mutation in enumerate(mutations) if _replaces(mutation)), default=0)
    for mutation in mutations[replaced:]:
        match mutation.WhichOneof("operation"):
            case "put":
                value = mutation.put.value
                record = _expiring(Record(key, value, 0, None, 0, len(value)), mutation.put.expiry, record, now_ms)
            case "increment":
                add = mutation.increment
                value = b"%d" % _sum(add.initial if record is None else _number(record), add.by)
                expiry = pb.Expiry(ttl_ms=add.ttl_ms) if record is None else pb.Expiry(keep=True)
                record = _expiring(Record(key, value, 0, None, 0, len(value)), expiry, record, now_ms)
            case "set_expiry" if record is not None:
                record = _expiring(record, mutation.set_expiry, record, now_ms)
            case _:
                record = None
    return record


def _expiring(record: Record, expiry: pb.Expiry, before: Record | None, now_ms: int) -> Record | None:
    if 0 < expiry.expire_at_ms <= now_ms:
        return None
    at_ms = now_ms + expiry.ttl_ms if expiry.ttl_ms else expiry.expire_at_ms
    expires_at = before.expires_at if before and expiry.keep else to_datetime(at_ms) if at_ms else None
    return dataclasses.replace(record, version=0, expires_at=expires_at)


def _number(record: Record) -> int:
    if record.kind != 0:
        raise errors.WrongKindError("WRONG_KIND", "the transaction increments a record that is not a plain value")
    if not _INTEGER.fullmatch(record.value) or not -(2**63) <= int(record.value) < 2**63:
        raise errors.NotAnIntegerError("NOT_AN_INTEGER", "the transaction increments a value that is not an integer")
    return int(record.value)


def _sum(number: int, by: int) -> int:
    if not -(2**63) <= number + by < 2**63:
        raise errors.IntegerOverflowError("OVERFLOW", "the sum of an increment does not fit into 64 bits")
    return number + by
