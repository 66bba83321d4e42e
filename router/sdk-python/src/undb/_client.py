"""The synchronous client."""

import inspect
import threading
import time
import weakref
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, nullcontext, suppress
from datetime import datetime
from typing import Any, Self, Unpack, cast

import grpc

from undb import _catalog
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
from undb._sync_locks import Election, Lock, acquire
from undb._transaction import Attempts, BaseTransaction
from undb._types import Data, Event, KeyLike, Page, Record, Result, Span

type TransactionFunction[T] = Callable[[Transaction], T]


@contextmanager
def _after(seconds: float | None, action: Callable[[], object]) -> Iterator[None]:
    """Runs `action` in another thread if the block takes longer than `seconds`."""
    if seconds is None:
        yield
        return
    timer = threading.Timer(seconds, action)
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        timer.cancel()


class Client:
    """A connection to the gRPC gateways of a cluster's proxies. It is safe for concurrent use by threads.

    `endpoints` is HOST:PORT, or several of them to fail over between. A process that forks must create its client
    after the fork.
    """

    def __init__(self, endpoints: str | Sequence[str] = "127.0.0.1:7384", **options: Unpack[ClientOptions]) -> None:
        self._gateways = Gateways(endpoints, options)
        self._tables: dict[str, Table] = {}
        self._channels = Channels[grpc.Channel](self._gateways, grpc.insecure_channel, grpc.secure_channel)
        # It has an address while a thread sends heartbeats to it.
        self._long_reads: Counter[str] = Counter()
        self._long_reads_lock = threading.Lock()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes all connections. Calls that are running fail, and writes among them may still be applied."""
        self._gateways.is_closed = True
        for channel in self._channels.all():
            channel.close()

    def table(self, name: str) -> Table:
        """Returns a table. Nothing is sent until its first call."""
        if name not in self._tables:
            self._tables.setdefault(name, Table(self, self._gateways, name))
        return self._tables[name]

    def create_table(self, name: str, **options: Unpack[TableOptions]) -> Table:
        """Creates a table, waits until it is ready, and returns it. This needs the right to administer the table.

        An existing table is never changed. It raises `TableExistsError`, unless `if_not_exists` is set. If the wait
        runs out, the error is an `UnavailableError`, and the table remains.
        """
        self._run(_catalog.create_table(self._gateways, name, options))
        return self.table(name)

    def list_tables(self) -> list[TableInfo]:
        """Returns the tables that the client may administer and that the proxy serves, in the order of their names."""
        return self._run(_catalog.list_tables(self._gateways))

    def delete_table(self, name: str, *, now: bool = False) -> None:
        """Deletes a table. Its data is kept for seven days, during which `undb undelete table` brings it back.

        With `now`, the data is removed immediately and permanently.
        """
        self._run(_catalog.delete_table(self._gateways, name, now))

    def transact[T](self, function: TransactionFunction[T], *, retry_for: float | None = None) -> T:
        """Runs `function` as one strictly serializable transaction over any tables, and returns its result.

        After a conflict it runs again, so it must have no other effects. After `retry_for` seconds, or the client's
        timeout, no further attempt begins and a `ConflictError` is raised. An exception cancels all writes.
        """
        attempts = Attempts(self._gateways, retry_for)
        while True:
            transaction = Transaction(self, attempts)
            try:
                result = function(transaction)
                if inspect.iscoroutine(result):
                    result.close()
                    raise TypeError("an async function needs undb.aio.Client")
                if self._run(transaction._commit()):
                    return result
            except Exception as error:
                if self._run(transaction._must_report(error)):
                    raise
            self._run(attempts.pause())

    def snapshot(self, *tables: Table) -> Snapshot:
        """Opens a read-only view of these tables as of one moment, until an hour after its last read.

        It has every write that was acknowledged before this call, and all of a transaction or nothing.
        """
        return Snapshot(self, self._run(open_snapshot(self._gateways, tables)))

    def _run[T](self, operation: Operation[T]) -> T:
        with closing(operation):
            try:
                step = next(operation)
                while True:
                    try:
                        result = self._perform(step)
                    except CallError as failure:
                        step = operation.throw(failure)
                    else:
                        step = operation.send(result)
            except StopIteration as finished:
                return cast(T, finished.value)

    def _perform(self, step: Step) -> Any:
        if not isinstance(step, Call):
            return step() if callable(step) else time.sleep(step)
        for unused in self._channels.take_unused():
            unused.close()
        channel = self._channels.get(step)
        try:
            with self._sending_heartbeats(step.address) if step.needs_heartbeats else nullcontext():
                return self._call(step, channel)
        except CallError as failure:
            if failure.is_lost:
                self._channels.note_loss(step, channel)
            raise

    @contextmanager
    def _sending_heartbeats(self, address: str) -> Iterator[None]:
        """All long reads at an address share one thread, because a thread for each would slow them down."""

        def is_done() -> bool:
            with self._long_reads_lock:
                if is_idle := self._long_reads[address] == 0:
                    del self._long_reads[address]
                return is_idle

        with self._long_reads_lock:
            if address not in self._long_reads:
                heartbeats = send_heartbeats(self._gateways, address, is_done)
                timer = threading.Timer(SUPERVISION_SECONDS, self._run, [heartbeats])
                timer.daemon = True
                timer.start()
            self._long_reads[address] += 1
        try:
            yield
        finally:
            with self._long_reads_lock:
                self._long_reads[address] -= 1

    @contextmanager
    def _supervising(self, step: Call, running: Any) -> Iterator[None]:
        has_ended = threading.Event()

        def cancel_if_dead() -> None:
            if self._run(supervise(self._gateways, step, has_ended.is_set)) and not has_ended.is_set():
                running.cancel()

        try:
            with _after(SUPERVISION_SECONDS if step.needs_supervision else None, cancel_if_dead):
                yield
        except BaseException:
            running.cancel()
            raise
        finally:
            has_ended.set()

    def _call(self, step: Call, channel: grpc.Channel) -> Any:
        metadata = self._gateways.metadata()
        codecs = (type(step.request).SerializeToString, step.response_type.FromString)
        try:
            if step.is_stream:
                stream = channel.unary_stream(step.path, *codecs)(step.request, metadata=metadata)
                self._channels.note_stream(step, stream)
                # The timeout is only for the first response.
                with _after(step.timeout, stream.cancel), self._supervising(step, stream):
                    return next(stream), stream
            method = channel.unary_unary(step.path, *codecs)
            if not step.needs_supervision:
                return method(step.request, timeout=step.timeout, metadata=metadata)
            running = method.future(step.request, timeout=step.timeout, metadata=metadata)
            with self._supervising(step, running):
                return running.result()
        except grpc.RpcError as failure:
            raise CallError.of(step.address, failure) from None
        except StopIteration, grpc.FutureCancelledError:
            raise CallError.lost(f"the gateway at {step.address} sent no response") from None
        except ValueError:
            # gRPC raises this for a channel that another thread has closed.
            if self._gateways.is_closed:
                raise CallError.lost("the client is closed") from None
            if channel not in self._channels.all():
                raise CallError.lost("the connection was replaced") from None
            raise


class Table(BaseTable[Client]):
    """Reads and writes the records of one table. Reads are linearizable, and writes are applied at most once."""

    def get(self, key: KeyLike) -> Record | None:
        """Returns a record, or None if there is none."""
        return self._client._run(self._get(key, no_value=False))

    def meta(self, key: KeyLike) -> Record | None:
        """Is like `get`, but does not read the value."""
        return self._client._run(self._get(key, no_value=True))

    def get_many(self, keys: Iterable[KeyLike]) -> list[Record | None]:
        """Returns the records of `keys` in their order."""
        return self._client._run(self._get_many(keys))

    def put(self, key: KeyLike, value: Data, **options: Unpack[PutOptions]) -> Result:
        """Writes a value. Text is stored as UTF-8."""
        return self._client._run(self._write(Put(key, value, **options)))

    def delete(self, key: KeyLike, **options: Unpack[WriteOptions]) -> Result:
        """Removes a record. It is not an error if there is none; see `Result.existed`."""
        return self._client._run(self._write(Delete(key, **options)))

    def increment(self, key: KeyLike, by: int = 1, **options: Unpack[IncrementOptions]) -> int:
        """Adds to a value that is a decimal integer, and returns the sum."""
        return self._client._run(self._increment(Increment(key, by, **options)))

    def expire(self, key: KeyLike, when: Duration | datetime, **options: Unpack[WriteOptions]) -> bool:
        """Makes a record expire after a duration, or at a time. Returns False if there is no record."""
        return (self._client._run(self._write(Expire(key, when, **options)))).existed

    def persist(self, key: KeyLike, **options: Unpack[WriteOptions]) -> bool:
        """Removes the expiry of a record. Returns False if there is no record."""
        return (self._client._run(self._write(Persist(key, **options)))).existed

    def batch(self, mutations: Iterable[Mutation]) -> list[Result]:
        """Applies up to 1,000 mutations atomically. Keys in several shards make the batch a transaction."""
        return self._client._run(self._batch(mutations))

    def write_many(self, mutations: Iterable[Mutation]) -> list[Result]:
        """Applies independent mutations concurrently, and those of one key in order. It is not atomic.

        If any fail, it raises a `PartialWriteError` after all have finished.
        """
        outcomes: dict[int, Result | UndbError] = {}
        groups = deque(by_key(mutations))

        def work() -> None:
            while True:
                try:
                    group = groups.popleft()
                except IndexError:
                    return
                self._client._run(self._write_in_order(group, outcomes))

        with ThreadPoolExecutor(CONCURRENT_WRITES_MAX) as pool:
            try:
                for worker in [pool.submit(work) for _ in range(min(len(groups), CONCURRENT_WRITES_MAX))]:
                    worker.result()
            finally:
                # After an interrupt, the workers must start nothing more.
                groups.clear()
        return all_results(outcomes)

    def delete_range(self, span: Span) -> int:
        """Removes all records of a span, and returns their number. It is not atomic, and is safe to repeat.

        Only `Span.all()` empties the table. An empty prefix, or a range without bounds, is refused.
        """
        return self._client._run(self._delete_range(span))

    def delete_prefix(self, prefix: Data) -> int:
        """Is like `delete_range` with `Span.prefix`."""
        return self._client._run(self._delete_range(Span.prefix(prefix)))

    def scan(self, span: Span | None = None, **options: Unpack[ScanOptions]) -> Iterator[Record]:
        """Iterates over records in key order. It is not a snapshot, but returns no record twice."""
        for page in self.scan_pages(span, **options):
            yield from page.records

    def scan_pages(self, span: Span | None = None, **options: Unpack[ScanOptions]) -> Iterator[Page]:
        """Is like `scan`, but yields pages with their cursors."""
        scan = self._begin_scan(span, options)
        while scan.remaining:
            yield self._client._run(self._scan_page(scan))

    def lock(self, key: KeyLike, *, timeout: float | None = None, **options: Unpack[LockOptions]) -> Lock:
        """Waits until it holds the lock with this key, also through outages. Waiters are not served in order.

        After `timeout` seconds, it raises an `UnavailableError`. A call that fails leaves no lock that renews itself.
        """
        acquisition = Acquisition(self, key, options)
        return Lock(acquisition.where, acquire(acquisition, acquisition.wait(timeout)))

    def try_lock(self, key: KeyLike, **options: Unpack[LockOptions]) -> Lock | None:
        """Takes the lock with this key, or returns None if another client has it."""
        acquisition = Acquisition(self, key, options)
        grant = acquire(acquisition, acquisition.try_once())
        return Lock(acquisition.where, grant) if grant else None

    def lock_holder(self, key: KeyLike) -> LockHolder | None:
        """Returns who holds the lock with this key. The read is linearizable and at the primary site."""
        return self._client._run(LockKey(self, key).holder())

    def election(self, key: KeyLike) -> Election:
        """Returns the election with this key. Nothing is sent until its first call."""
        return Election(self, key)

    def watch(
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
        self._client._run(watcher._open())
        return watcher


class Transaction(BaseTransaction[Client]):
    """What the function of `Client.transact` reads and writes through. Its reads see its own writes."""

    def get(self, table: Table, key: KeyLike) -> Record | None:
        """Returns a record, or None. The transaction commits only if that is still so."""
        return self.get_many(table, [key])[0]

    def get_many(self, table: Table, keys: Iterable[KeyLike]) -> list[Record | None]:
        """Is like `get` for several keys, and returns their records in their order."""
        return self._client._run(self._get_many(table, keys))

    def scan(self, table: Table, span: Span | None = None, *, limit: int, reverse: bool = False) -> list[Record]:
        """Returns the first `limit` records of a span. The transaction commits only if none of them has changed, and
        no record has been added among them.
        """
        return self._client._run(self._scan(table, span, limit, reverse))


class Snapshot(BaseSnapshot[Client]):
    """Some tables as of one moment. A thread renews it until it is closed or garbage-collected.

    A read that cannot be answered for that moment raises `SnapshotExpiredError`. Reads use the key names and the
    timeout of their table, but not its staleness or site. As a context manager, it is closed at the end of the block.
    """

    def __init__(self, client: Client, lease: SnapshotLease) -> None:
        super().__init__(client, lease)
        self._ended = ended = threading.Event()
        snapshot = weakref.ref(self)

        def keep_renewing() -> None:
            while not ended.wait(RENEWAL_SECONDS) and snapshot() is not None and client._run(lease.renew()):
                pass

        threading.Thread(target=keep_renewing, name="undb snapshot", daemon=True).start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        # The reads remain valid, and a snapshot that is not renewed ends automatically.
        with suppress(UndbError):
            self.close()

    def close(self) -> None:
        """Stops the renewals, and releases what the stores keep for the snapshot. It is safe to repeat."""
        self._ended.set()
        self._client._run(self._lease.close())

    def get(self, table: Table, key: KeyLike) -> Record | None:
        """Returns a record, or None if there was none."""
        return self._table(table).get(key)

    def meta(self, table: Table, key: KeyLike) -> Record | None:
        """Is like `get`, but does not read the value."""
        return self._table(table).meta(key)

    def get_many(self, table: Table, keys: Iterable[KeyLike]) -> list[Record | None]:
        """Returns the records of `keys` in their order."""
        return self._table(table).get_many(keys)

    def scan(self, table: Table, span: Span | None = None, **options: Unpack[ScanOptions]) -> Iterator[Record]:
        """Iterates over records in key order."""
        return self._table(table).scan(span, **options)

    def scan_pages(self, table: Table, span: Span | None = None, **options: Unpack[ScanOptions]) -> Iterator[Page]:
        """Is like `scan`, but yields pages with their cursors."""
        return self._table(table).scan_pages(span, **options)


class Watcher(BaseWatcher[Client]):
    """An open stream of changes, in order for each key. Iterating over it yields events until it is closed."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event:
        try:
            while not self._unread:
                self._receive()
        except ClosedError:
            raise StopIteration from None
        return self._take(1)[0]

    def next_batch(self) -> list[Event]:
        """Waits for the next changes. If nothing changes, it returns an empty list about once a second.
        A proxy with more than 2,000 watchers does so less often.

        During an outage, it returns an empty list after each attempt to reconnect, and `watermark` stands still.
        """
        if not self._unread:
            self._receive()
        return self._take(len(self._unread))

    def _receive(self) -> None:
        if not self._client._run(self._ensure_open()):
            return
        stream = self._stream
        try:
            with _after(self._silence_max() if stream else None, lambda: stream.cancel()):
                response = next(stream or iter(()), None)
        except grpc.RpcError:
            response = None
        self._handle(response)
