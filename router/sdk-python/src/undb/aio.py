"""The asyncio client. It shares its types, mutations and errors with `undb`.

A write that is cancelled may still be applied.
"""

import asyncio
import weakref
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from datetime import datetime
from typing import Any, Self, Unpack, cast

import grpc

from undb import _catalog
from undb._aio_locks import Election, Leadership, Lock, _start, acquire
from undb._catalog import TableInfo, TableOptions
from undb._channels import Channels
from undb._errors import ClosedError, UndbError
from undb._gateways import ClientOptions, Gateways
from undb._locks import Acquisition, LockHolder, LockKey, LockOptions
from undb._mutations import (
    Delete,
    Duration,
    Expire,
    Increment,
    IncrementOptions,
    Mutation,
    Persist,
    Put,
    PutOptions,
    WriteOptions,
)
from undb._operations import CONCURRENT_WRITES_MAX, BaseTable, BaseWatcher, ScanOptions, all_results, by_key
from undb._retry import SUPERVISION_SECONDS, Call, CallError, Operation, Step, send_heartbeats, supervise
from undb._snapshots import RENEWAL_SECONDS, BaseSnapshot, SnapshotLease, open_snapshot
from undb._transaction import Attempts, BaseTransaction
from undb._types import Data, Event, KeyLike, Page, Record, Result, Span

type TransactionFunction[T] = Callable[[Transaction], Awaitable[T]]

__all__ = ["Client", "Election", "Leadership", "Lock", "Snapshot", "Table", "Transaction", "Watcher"]


def _is_cancelled() -> bool:
    """gRPC raises CancelledError also in a task that was not cancelled, when its call or channel is closed."""
    task = asyncio.current_task()
    return task is None or task.cancelling() > 0


class Client:
    """A connection to the gRPC gateways of a cluster's proxies. Each event loop gets connections of its own.

    `endpoints` is HOST:PORT, or several of them to fail over between.
    """

    def __init__(self, endpoints: str | Sequence[str] = "127.0.0.1:7384", **options: Unpack[ClientOptions]) -> None:
        self._gateways = Gateways(endpoints, options)
        self._tables: dict[str, Table] = {}
        self._channels: dict[asyncio.AbstractEventLoop, Channels[grpc.aio.Channel]] = {}

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Closes all connections. Calls that are running fail, and writes among them may still be applied."""
        self._gateways.is_closed = True
        for channel in (await self._loop_channels()).all():
            await channel.close(None)

    def table(self, name: str) -> Table:
        """Returns a table. Nothing is sent until its first call."""
        if name not in self._tables:
            self._tables.setdefault(name, Table(self, self._gateways, name))
        return self._tables[name]

    async def create_table(self, name: str, **options: Unpack[TableOptions]) -> Table:
        """Creates a table, waits until it is ready, and returns it. This needs the right to administer the table.

        An existing table is never changed. It raises `TableExistsError`, unless `if_not_exists` is set. If the wait
        runs out, the error is an `UnavailableError`, and the table remains.
        """
        await self._run(_catalog.create_table(self._gateways, name, options))
        return self.table(name)

    async def list_tables(self) -> list[TableInfo]:
        """Returns the tables that the client may administer and that the proxy serves, in the order of their names."""
        return await self._run(_catalog.list_tables(self._gateways))

    async def delete_table(self, name: str, *, now: bool = False) -> None:
        """Deletes a table. Its data is kept for seven days, during which `undb undelete table` brings it back.

        With `now`, the data is removed immediately and permanently.
        """
        await self._run(_catalog.delete_table(self._gateways, name, now))

    async def transact[T](self, function: TransactionFunction[T], *, retry_for: float | None = None) -> T:
        """Runs `function` as one strictly serializable transaction over any tables, and returns its result.

        After a conflict it runs again, so it must have no other effects. After `retry_for` seconds, or the client's
        timeout, no further attempt begins and a `ConflictError` is raised. An exception cancels all writes.
        """
        attempts = Attempts(self._gateways, retry_for)
        while True:
            transaction = Transaction(self, attempts)
            try:
                result = await function(transaction)
                if await self._run(transaction._commit()):
                    return result
            except Exception as error:
                if await self._run(transaction._must_report(error)):
                    raise
            await self._run(attempts.pause())

    async def snapshot(self, *tables: Table) -> Snapshot:
        """Opens a read-only view of these tables as of one moment, until an hour after its last read.

        It has every write that was acknowledged before this call, and all of a transaction or nothing.
        """
        return Snapshot(self, await self._run(open_snapshot(self._gateways, tables)))

    async def _run[T](self, operation: Operation[T]) -> T:
        with closing(operation):
            try:
                step = next(operation)
                while True:
                    try:
                        result = await self._perform(step)
                    except CallError as failure:
                        step = operation.throw(failure)
                    else:
                        step = operation.send(result)
            except StopIteration as finished:
                return cast(T, finished.value)

    async def _loop_channels(self) -> Channels[grpc.aio.Channel]:
        """Returns the channels of the running loop, and closes those that are no longer needed."""
        if (loop := asyncio.get_running_loop()) not in self._channels:
            self._channels[loop] = Channels(self._gateways, grpc.aio.insecure_channel, grpc.aio.secure_channel)
        unused = self._channels[loop].take_unused()
        for other in list(self._channels):
            if other.is_closed() and (channels := self._channels.pop(other, None)):
                unused += channels.all()
        for channel in unused:
            # gRPC can try to cancel a stream in the loop that is closed.
            with suppress(RuntimeError):
                await channel.close(None)
        return self._channels[loop]

    async def _perform(self, step: Step) -> Any:
        if not isinstance(step, Call):
            return await (asyncio.to_thread(step) if callable(step) else asyncio.sleep(step))
        channels = await self._loop_channels()
        channel = channels.get(step)
        try:
            return await self._call(step, channel)
        except CallError as failure:
            if failure.is_lost:
                channels.note_loss(step, channel)
            raise

    @contextmanager
    def _supervising(self, call: Call, running: Any) -> Iterator[None]:
        async def cancel_if_dead() -> None:
            await asyncio.sleep(SUPERVISION_SECONDS)
            if call.needs_heartbeats:
                await self._run(send_heartbeats(self._gateways, call.address, running.done))
            elif await self._run(supervise(self._gateways, call, running.done)):
                running.cancel()

        supervisor = asyncio.create_task(cancel_if_dead()) if call.needs_supervision or call.needs_heartbeats else None
        try:
            yield
        finally:
            if supervisor:
                supervisor.cancel()

    async def _call(self, call: Call, channel: grpc.aio.Channel) -> Any:
        metadata = self._gateways.metadata()
        codecs = (type(call.request).SerializeToString, call.response_type.FromString)
        try:
            if not call.is_stream:
                running = channel.unary_unary(call.path, *codecs)(call.request, timeout=call.timeout, metadata=metadata)
                with self._supervising(call, running):
                    return await running
            stream = channel.unary_stream(call.path, *codecs)(call.request, metadata=metadata)
            self._channels[asyncio.get_running_loop()].note_stream(call, stream)
            # The timeout is only for the first response.
            async with asyncio.timeout(call.timeout):
                with self._supervising(call, stream):
                    if (first := await stream.read()) is not grpc.aio.EOF:
                        return first, stream
        except grpc.RpcError as failure:
            raise CallError.of(call.address, failure) from None
        except TimeoutError:
            pass
        except asyncio.CancelledError:
            if _is_cancelled():
                raise
        raise CallError.lost(f"the gateway at {call.address} sent no response")


class Table(BaseTable[Client]):
    """Reads and writes the records of one table. Reads are linearizable, and writes are applied at most once."""

    async def get(self, key: KeyLike) -> Record | None:
        """Returns a record, or None if there is none."""
        return await self._client._run(self._get(key, no_value=False))

    async def meta(self, key: KeyLike) -> Record | None:
        """Is like `get`, but does not read the value."""
        return await self._client._run(self._get(key, no_value=True))

    async def get_many(self, keys: Iterable[KeyLike]) -> list[Record | None]:
        """Returns the records of `keys` in their order."""
        return await self._client._run(self._get_many(keys))

    async def put(self, key: KeyLike, value: Data, **options: Unpack[PutOptions]) -> Result:
        """Writes a value. Text is stored as UTF-8."""
        return await self._client._run(self._write(Put(key, value, **options)))

    async def delete(self, key: KeyLike, **options: Unpack[WriteOptions]) -> Result:
        """Removes a record. It is not an error if there is none; see `Result.existed`."""
        return await self._client._run(self._write(Delete(key, **options)))

    async def increment(self, key: KeyLike, by: int = 1, **options: Unpack[IncrementOptions]) -> int:
        """Adds to a value that is a decimal integer, and returns the sum."""
        return await self._client._run(self._increment(Increment(key, by, **options)))

    async def expire(self, key: KeyLike, when: Duration | datetime, **options: Unpack[WriteOptions]) -> bool:
        """Makes a record expire after a duration, or at a time. Returns False if there is no record."""
        return (await self._client._run(self._write(Expire(key, when, **options)))).existed

    async def persist(self, key: KeyLike, **options: Unpack[WriteOptions]) -> bool:
        """Removes the expiry of a record. Returns False if there is no record."""
        return (await self._client._run(self._write(Persist(key, **options)))).existed

    async def batch(self, mutations: Iterable[Mutation]) -> list[Result]:
        """Applies up to 1,000 mutations atomically. Keys in several shards make the batch a transaction."""
        return await self._client._run(self._batch(mutations))

    async def write_many(self, mutations: Iterable[Mutation]) -> list[Result]:
        """Applies independent mutations concurrently, and those of one key in order. It is not atomic.

        If any fail, it raises a `PartialWriteError` after all have finished.
        """
        outcomes: dict[int, Result | UndbError] = {}
        groups = deque(by_key(mutations))

        async def work() -> None:
            while groups:
                await self._client._run(self._write_in_order(groups.popleft(), outcomes))

        await asyncio.gather(*(work() for _ in range(min(len(groups), CONCURRENT_WRITES_MAX))))
        return all_results(outcomes)

    async def delete_range(self, span: Span) -> int:
        """Removes all records of a span, and returns their number. It is not atomic, and is safe to repeat.

        Only `Span.all()` empties the table. An empty prefix, or a range without bounds, is refused.
        """
        return await self._client._run(self._delete_range(span))

    async def delete_prefix(self, prefix: Data) -> int:
        """Is like `delete_range` with `Span.prefix`."""
        return await self._client._run(self._delete_range(Span.prefix(prefix)))

    async def scan(self, span: Span | None = None, **options: Unpack[ScanOptions]) -> AsyncIterator[Record]:
        """Iterates over records in key order. It is not a snapshot, but returns no record twice."""
        async for page in self.scan_pages(span, **options):
            for record in page.records:
                yield record

    async def scan_pages(self, span: Span | None = None, **options: Unpack[ScanOptions]) -> AsyncIterator[Page]:
        """Is like `scan`, but yields pages with their cursors."""
        scan = self._begin_scan(span, options)
        while scan.remaining:
            yield await self._client._run(self._scan_page(scan))

    async def lock(self, key: KeyLike, *, timeout: float | None = None, **options: Unpack[LockOptions]) -> Lock:  # noqa: ASYNC109
        """Waits until it holds the lock with this key, also through outages. Waiters are not served in order.

        After `timeout` seconds, it raises an `UnavailableError`. A call that fails leaves no lock that renews itself.
        """
        acquisition = Acquisition(self, key, options)
        return Lock(acquisition.where, await acquire(acquisition, acquisition.wait(timeout)))

    async def try_lock(self, key: KeyLike, **options: Unpack[LockOptions]) -> Lock | None:
        """Takes the lock with this key, or returns None if another client has it."""
        acquisition = Acquisition(self, key, options)
        grant = await acquire(acquisition, acquisition.try_once())
        return Lock(acquisition.where, grant) if grant else None

    async def lock_holder(self, key: KeyLike) -> LockHolder | None:
        """Returns who holds the lock with this key. The read is linearizable and at the primary site."""
        return await self._client._run(LockKey(self, key).holder())

    def election(self, key: KeyLike) -> Election:
        """Returns the election with this key. Nothing is sent until its first call."""
        return Election(self, key)

    async def watch(
        self,
        span: Span | None = None,
        *,
        from_start: bool = False,
        since: datetime | None = None,
        cursor: str | None = None,
    ) -> Watcher:
        """Opens a stream of changes. By default, it has the writes that begin after this call has returned.

        The table needs `spec.changes`. `from_start` begins with the current state of every record.
        """
        watcher = Watcher(self, span, from_start, since, cursor)
        await self._client._run(watcher._open())
        return watcher


class Transaction(BaseTransaction[Client]):
    """What the function of `Client.transact` reads and writes through. Its reads see its own writes."""

    async def get(self, table: Table, key: KeyLike) -> Record | None:
        """Returns a record, or None. The transaction commits only if that is still so."""
        return (await self.get_many(table, [key]))[0]

    async def get_many(self, table: Table, keys: Iterable[KeyLike]) -> list[Record | None]:
        """Is like `get` for several keys, and returns their records in their order."""
        return await self._client._run(self._get_many(table, keys))

    async def scan(self, table: Table, span: Span | None = None, *, limit: int, reverse: bool = False) -> list[Record]:
        """Returns the first `limit` records of a span. The transaction commits only if none of them has changed, and
        no record has been added among them.
        """
        return await self._client._run(self._scan(table, span, limit, reverse))


class Snapshot(BaseSnapshot[Client]):
    """Some tables as of one moment. A task of the opening loop renews it until it is closed or garbage-collected.

    A read that cannot be answered for that moment raises `SnapshotExpiredError`. Reads use the key names and the
    timeout of their table, but not its staleness or site. As a context manager, it is closed at the end of the block.
    """

    def __init__(self, client: Client, lease: SnapshotLease) -> None:
        super().__init__(client, lease)
        snapshot = weakref.ref(self)

        async def keep_renewing() -> None:
            while True:
                await asyncio.sleep(RENEWAL_SECONDS)
                if snapshot() is None or not await client._run(lease.renew()):
                    return

        self._renewals = _start(keep_renewing())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        # The reads remain valid, and a snapshot that is not renewed ends automatically.
        with suppress(UndbError):
            await self.close()

    async def close(self) -> None:
        """Stops the renewals, and releases what the stores keep for the snapshot. It is safe to repeat."""
        self._renewals.cancel()
        await self._client._run(self._lease.close())

    async def get(self, table: Table, key: KeyLike) -> Record | None:
        """Returns a record, or None if there was none."""
        return await self._table(table).get(key)

    async def meta(self, table: Table, key: KeyLike) -> Record | None:
        """Is like `get`, but does not read the value."""
        return await self._table(table).meta(key)

    async def get_many(self, table: Table, keys: Iterable[KeyLike]) -> list[Record | None]:
        """Returns the records of `keys` in their order."""
        return await self._table(table).get_many(keys)

    def scan(self, table: Table, span: Span | None = None, **options: Unpack[ScanOptions]) -> AsyncIterator[Record]:
        """Iterates over records in key order."""
        return self._table(table).scan(span, **options)

    def scan_pages(self, table: Table, span: Span | None = None, **options: Unpack[ScanOptions]) -> AsyncIterator[Page]:
        """Is like `scan`, but yields pages with their cursors."""
        return self._table(table).scan_pages(span, **options)


class Watcher(BaseWatcher[Client]):
    """An open stream of changes, in order for each key. `async for` yields events until it is closed.

    Cancelling a wait loses no event.
    """

    _reading: asyncio.Future[Any] | None = None
    _loop: asyncio.AbstractEventLoop | None = None

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        try:
            while not self._unread:
                await self._receive()
        except ClosedError:
            raise StopAsyncIteration from None
        return self._take(1)[0]

    async def next_batch(self) -> list[Event]:
        """Waits for the next changes. If nothing changes, it returns an empty list about once a second.
        A proxy with more than 2,000 watchers does so less often.

        During an outage, it returns an empty list after each attempt to reconnect, and `watermark` stands still.
        """
        if not self._unread:
            await self._receive()
        return self._take(len(self._unread))

    def _use_stream(self, first: Any, stream: Any) -> None:
        self._loop = asyncio.get_running_loop()
        super()._use_stream(first, stream)

    async def _receive(self) -> None:
        # A stream belongs to the loop that has opened it.
        if self._loop is not asyncio.get_running_loop():
            self._stream = self._reading = None
        if not await self._client._run(self._ensure_open()):
            return
        # Cancelling a read would end the stream, so a read outlives the wait for it.
        if self._reading is None:
            self._reading = asyncio.ensure_future(self._read(self._stream, self._silence_max()))
        response = await asyncio.shield(self._reading)
        self._reading = None
        self._handle(response)

    @staticmethod
    async def _read(stream: Any, silence_max: float | None) -> Any:
        try:
            async with asyncio.timeout(silence_max):
                response = await stream.read()
        except grpc.RpcError, TimeoutError:
            return None
        except asyncio.CancelledError:
            if _is_cancelled():
                raise
            return None
        return None if response is grpc.aio.EOF else response
