"""The operations on a table, shared by the synchronous and the asyncio client."""

import copy
import sys
import time
from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING, Any, Literal, Self, TypedDict

from undb import _errors as errors
from undb._gateways import Gateways, check_timeout
from undb._key_range import KeyRange
from undb._mutations import Duration, Mutation, to_ms
from undb._retry import PING_SECONDS, CallError, IdempotencyKeys, Operation, Retries, repeatable, write
from undb._types import (
    Event,
    EventType,
    Key,
    KeyLike,
    Page,
    Record,
    Result,
    Span,
    span_message,
    to_datetime,
    to_key,
    to_record,
    to_time_ms,
)
from undb.gateway.v1 import gateway_pb2 as pb

if TYPE_CHECKING:
    from undb._snapshots import BaseSnapshot

CONCURRENT_WRITES_MAX = 32
_BATCH_LEN_MAX = 1000
_MULTI_GET_KEYS_MAX = 10_000
_PAGE_SIZE_MAX = 10_000
_REOPEN_PAUSES = (0.1, 1.0)
_DELETE_RANGE_TIMEOUT = 60.0
_EVENT_TYPES: dict[int, EventType] = {1: "put", 2: "delete", 3: "expire", 4: "set_expiry"}
_READS: dict[type, tuple[str, str]] = {
    pb.GetRequest: ("Get", "get"),
    pb.MultiGetRequest: ("MultiGet", "multi_get"),
    pb.ScanRequest: ("Scan", "scan"),
}
"""The method of each read, and its field in the request to a snapshot."""


class ScanOptions(TypedDict, total=False):
    """The keywords of a scan."""

    reverse: bool
    keys_only: bool
    page_size: int
    """The most records in one request: 1,000 by default, and at most 10,000."""
    cursor: bytes | None
    """Continues a scan with the same span and direction after a `Page`."""
    limit: int | None
    """Ends the scan after this many records. The cursor of the last page continues after them."""


class TableIdentity:
    """Keeps work of several steps in one table, although calls follow a name to a table that is created again."""

    def __init__(self) -> None:
        self.id: int | None = None

    def confirm(self, table: BaseTable[Any]) -> Operation[None]:
        """Raises `TableNotFoundError` if another table has taken the name since the first call."""
        current = (yield from table._describe()).table_id
        if self.id not in (None, current):
            raise errors.TableNotFoundError(
                "TABLE_NOT_FOUND",
                f"table {table.name!r} was deleted and created again since this operation began; "
                "start it again, without a cursor",
            )
        self.id = current


@dataclass
class ScanState:
    """How far a scan has come."""

    request: pb.ScanRequest
    page_size: int
    remaining: int


class BaseTable[ClientT]:
    """The settings of a table, and its operations without I/O."""

    def __init__(self, client: ClientT, gateways: Gateways, name: str) -> None:
        if not name:
            raise errors.invalid("the table name must not be empty")
        self.name = name
        self._client, self._gateways, self._timeout = client, gateways, gateways.timeout
        self._keys, self._options = IdempotencyKeys(), pb.ReadOptions()
        self._snapshot: BaseSnapshot[Any] | None = None

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name!r}>"

    def _with(self, options: pb.ReadOptions) -> Self:
        table = copy.copy(self)
        table._options = copy.deepcopy(self._options)
        table._options.MergeFrom(options)
        return table

    def stale(self, max_age: Duration | Literal["any"]) -> Self:
        """Returns the table with reads that any replica may serve, with data that is at most `max_age` old."""
        if isinstance(max_age, str):
            if max_age != "any":
                raise errors.invalid('max_age must be a duration, or "any"')
            return self._with(pb.ReadOptions(any_staleness=True))
        return self._with(pb.ReadOptions(max_staleness_ms=min(to_ms(max_age, "max_age"), 2**32 - 1)))

    def at_primary(self) -> Self:
        """Returns the table with all calls served by its primary site. It matters only for an active-active table."""
        return self._with(pb.ReadOptions(site=pb.SITE_PRIMARY))

    def at_this_site(self) -> Self:
        """Returns the table with all calls served by the proxy's own site. A standby then answers reads too."""
        return self._with(pb.ReadOptions(site=pb.SITE_LOCAL))

    def with_timeout(self, seconds: float) -> Self:
        """Returns the table with another timeout for each call."""
        table = copy.copy(self)
        table._timeout = check_timeout(seconds)
        return table

    def _read_options(self, no_value: bool) -> pb.ReadOptions:
        return self._with(pb.ReadOptions(no_value=True))._options if no_value else self._options

    def _read(self, request: pb.GetRequest | pb.MultiGetRequest | pb.ScanRequest) -> Operation[Any]:
        method, field_name = _READS[type(request)]
        if self._snapshot is not None:
            method = f"Snapshot{method}"
            request = getattr(pb, f"{method}Request")(snapshot=self._snapshot._lease.token, **{field_name: request})
        return repeatable(self._gateways, self._timeout, method, request, is_stream=field_name == "scan")

    def _get(self, key: KeyLike, no_value: bool) -> Operation[Record | None]:
        key = to_key(key)
        request = pb.GetRequest(table=self.name, key=key.hash, sort_key=key.sort, options=self._read_options(no_value))
        response = yield from self._read(request)
        return to_record(key, response.record) if response.HasField("record") else None

    def _get_many(self, keys: Iterable[KeyLike]) -> Operation[list[Record | None]]:
        if isinstance(keys, str | bytes | Key):
            raise TypeError("get_many takes a list of keys, not a single key")
        wanted = [to_key(key) for key in keys]
        results = zip(wanted, (yield from self._get_results(wanted, self._options)), strict=True)
        return [to_record(key, found.record) if found.HasField("record") else None for key, found in results]

    def _get_results(self, keys: list[Key], options: pb.ReadOptions) -> Operation[list[pb.GetResponse]]:
        results: list[pb.GetResponse] = []
        at_once = _MULTI_GET_KEYS_MAX
        while part := keys[len(results) : len(results) + at_once]:
            messages = [pb.Key(key=key.hash, sort_key=key.sort) for key in part]
            request = pb.MultiGetRequest(table=self.name, keys=messages, options=options)
            try:
                response = yield from self._read(request)
            except errors.TooLargeError:
                # Only the gateway knows the size of the values.
                if len(part) == 1:
                    raise
                at_once = max(len(part) // 4, 1)
            else:
                results += response.results
        return results

    def _is_ordered(self) -> Operation[bool]:
        return (yield from self._describe()).ordered

    def _describe(self) -> Operation[pb.DescribeResponse]:
        request = pb.DescribeRequest(table=self.name)
        described: pb.DescribeResponse = yield from repeatable(self._gateways, self._timeout, "Describe", request)
        return described

    def _batch(self, mutations: Iterable[Mutation], *, omit_versions: bool = False) -> Operation[list[Result]]:
        batch = list(mutations)
        errors.check_size("mutations of a batch", len(batch), _BATCH_LEN_MAX)
        if not batch:
            return []
        messages = [one.message for one in batch]
        request = pb.BatchRequest(table=self.name, mutations=messages, site=self._options.site)
        request.omit_versions = omit_versions
        response: pb.BatchResponse = yield from write(self._gateways, self._timeout, self._keys, self.name, request)
        if response.applied:
            return [_to_result(one.key, sent) for one, sent in zip(batch, response.results, strict=True)]
        index = response.failed_index
        failed = errors.ConditionFailedError("CONDITION_FAILED", f"the condition of mutation {index} does not hold")
        failed.index = index
        failed.current = to_record(batch[index].key, response.current) if response.HasField("current") else None
        raise failed

    def _write(self, mutation: Mutation) -> Operation[Result]:
        return (yield from self._batch([mutation]))[0]

    def _increment(self, mutation: Mutation) -> Operation[int]:
        # Without its version, an increment can share a commit with others of its key.
        return (yield from self._batch([mutation], omit_versions=True))[0].number

    def _write_in_order(
        self, mutations: list[tuple[int, Mutation]], outcomes: dict[int, Result | errors.UndbError]
    ) -> Operation[None]:
        for index, mutation in mutations:
            try:
                outcomes[index] = yield from self._write(mutation)
            except errors.UndbError as error:
                outcomes[index] = error

    def _delete_range(self, span: Span) -> Operation[int]:
        message = span_message(span)
        if not message.all and KeyRange.of(message) == KeyRange(Key(b""), None):
            raise errors.invalid(
                f"an empty prefix or a range without bounds would delete every record of table {self.name!r}; "
                "call delete_range with Span.all() if you mean that"
            )
        request = pb.DeleteRangeRequest(table=self.name, span=message, site=self._options.site)
        timeout = max(self._timeout, _DELETE_RANGE_TIMEOUT)
        response: pb.DeleteRangeResponse = yield from repeatable(self._gateways, timeout, "DeleteRange", request)
        return response.deleted

    def _begin_scan(self, span: Span | None, options: ScanOptions) -> ScanState:
        if unknown := options.keys() - ScanOptions.__optional_keys__:
            raise TypeError(f"scan got an unexpected keyword argument {min(unknown)!r}")
        if (page_size := min(options.get("page_size", 1000), _PAGE_SIZE_MAX)) < 1:
            raise errors.invalid("page_size must be at least 1")
        if (limit := options.get("limit")) is not None and limit < 0:
            raise errors.invalid("limit must not be negative")
        request = pb.ScanRequest(
            table=self.name,
            span=None if span is None else span_message(span),
            options=self._read_options(options.get("keys_only", False)),
            reverse=options.get("reverse", False),
            cursor=options.get("cursor"),
        )
        return ScanState(request, page_size, sys.maxsize if limit is None else limit)

    def _scan_page(self, scan: ScanState) -> Operation[Page]:
        """Reads one page and advances the scan, so that a slow reader keeps no stream open."""
        request = scan.request
        request.limit = request.page_size = min(scan.page_size, scan.remaining)
        page, stream = yield from self._read(request)
        stream.cancel()
        records = [to_record(Key(one.key, one.sort_key), one.record) for one in page.entries]
        request.cursor, scan.remaining = page.cursor, scan.remaining - len(records) if page.cursor else 0
        return Page(records, page.cursor or None)


def _to_result(key: Key, sent: pb.MutationResult) -> Result:
    previous = to_record(key, sent.previous) if sent.HasField("previous") else None
    return Result(sent.version, sent.existed, sent.number, previous)


def by_key(mutations: Iterable[Mutation]) -> list[list[tuple[int, Mutation]]]:
    """Groups the mutations that must run in order, with their positions."""
    groups: dict[Key, list[tuple[int, Mutation]]] = {}
    for index, mutation in enumerate(mutations):
        groups.setdefault(mutation.key, []).append((index, mutation))
    return list(groups.values())


def all_results(by_index: dict[int, Result | errors.UndbError]) -> list[Result]:
    outcomes = [by_index[index] for index in range(len(by_index))]
    if failures := [outcome for outcome in outcomes if isinstance(outcome, errors.UndbError)]:
        message = f"{len(failures)} of {len(outcomes)} mutations failed; the first: {failures[0].message}"
        partial = errors.PartialWriteError(failures[0].code, message)
        partial.outcomes = outcomes
        raise partial
    return [outcome for outcome in outcomes if isinstance(outcome, Result)]


class BaseWatcher[ClientT]:
    """The position of a change stream. After an interruption, the stream is opened again from its cursor."""

    def __init__(
        self, table: BaseTable[ClientT], span: Span | None, from_start: bool, since: datetime | None, cursor: str | None
    ) -> None:
        if from_start + (since is not None) + (cursor is not None) > 1:
            raise errors.invalid("give only one of from_start, since and cursor")
        self._table, self._client = table, table._client
        self._request = pb.WatchRequest(
            table=table.name,
            span=None if span is None else span_message(span),
            from_ms=None if since is None else to_time_ms(since),
            cursor=cursor,
        )
        if from_start:
            self._request.from_start = True
        self._stream: Any = None
        self._is_closed = self._is_patient = False
        self._reopen_pause, self._heard_at, self._idle_responses = _REOPEN_PAUSES[0], 0.0, 0
        self._unread: deque[Event] = deque()
        self._cursor, self._watermark_ms, self._next_watermark_ms = "", 0, 0

    @property
    def cursor(self) -> str:
        """A text from which a later watch, in any language, can resume. Save it after processing the returned events.

        In the middle of a batch, it points to the start of that batch.
        """
        return self._cursor

    @property
    def watermark(self) -> datetime | None:
        """Every write acknowledged before this time has been returned or superseded. It is None at first."""
        return to_datetime(self._watermark_ms) if self._watermark_ms else None

    def close(self) -> None:
        """Ends the stream, and any iteration over it."""
        self._is_closed = True
        self._drop_stream()

    def _drop_stream(self) -> None:
        stream, self._stream = self._stream, None
        if stream is not None:
            stream.cancel()

    def _open(self) -> Operation[None]:
        table = self._table
        self._use_stream(
            *(yield from repeatable(table._gateways, table._timeout, "Watch", self._request, is_stream=True))
        )

    def _use_stream(self, first: pb.WatchResponse, stream: Any) -> None:
        self._stream, self._reopen_pause, self._idle_responses = stream, _REOPEN_PAUSES[0], 0
        self._accept(first)
        if self._is_closed:
            self._drop_stream()

    def _ensure_open(self) -> Operation[bool]:
        """Makes at most one attempt, and returns whether there is a stream. A lasting failure is raised."""
        if self._stream is None and not self._is_closed:
            yield self._reopen_pause
            self._reopen_pause = min(2 * self._reopen_pause, _REOPEN_PAUSES[1])
            gateways = self._table._gateways
            retries = Retries(gateways, self._table._timeout)
            retries.is_patient = self._is_patient
            try:
                opened = yield from retries.attempt(gateways.current, "Watch", self._request, is_stream=True)
            except CallError as failure:
                self._is_patient = retries.is_patient
                with suppress(errors.UnavailableError):
                    yield from retries.pause(failure.error)
            else:
                self._use_stream(*opened)
        if self._is_closed:
            raise errors.closed("watcher")
        return self._stream is not None

    def _silence_max(self) -> float | None:
        """A stream without pings is dead if a response takes longer than this."""
        return max(self._table._timeout, 2 * PING_SECONDS) if self._is_patient else None

    def _handle(self, response: pb.WatchResponse | None) -> None:
        """Takes the next response, or None if the stream has ended."""
        if response is None:
            # A ping may have timed out behind a large response.
            self._is_patient |= time.monotonic() - self._heard_at > PING_SECONDS / 2
            self._drop_stream()
            return
        self._accept(response)
        # A watcher that has caught up returns to the channel that finds a dead gateway sooner.
        if self._is_patient and self._idle_responses > 3:
            self._is_patient = False
            self._drop_stream()

    def _accept(self, response: pb.WatchResponse) -> None:
        if any(sent.type not in _EVENT_TYPES for sent in response.events):
            self._drop_stream()
            raise errors.NotSupportedError(
                "NOT_SUPPORTED", "the gateway sent an unknown kind of change; upgrade the client"
            )
        for sent in response.events:
            record = to_record(Key(sent.key, sent.sort_key), sent.record)
            self._unread.append(
                Event(_EVENT_TYPES[sent.type], record, sent.position, to_datetime(sent.time_ms), sent.coalesced)
            )
        self._request.cursor, self._next_watermark_ms = response.cursor, response.watermark_ms
        self._heard_at, self._idle_responses = time.monotonic(), 0 if response.events else self._idle_responses + 1
        self._take(0)

    def _take(self, count: int) -> list[Event]:
        events = [self._unread.popleft() for _ in range(count)]
        if not self._unread:
            self._cursor, self._watermark_ms = self._request.cursor, max(self._watermark_ms, self._next_watermark_ms)
        return events
