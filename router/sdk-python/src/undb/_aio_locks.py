"""Locks and elections of the asyncio client."""

import asyncio
from collections.abc import AsyncIterator, Coroutine
from typing import TYPE_CHECKING, Any, Self, Unpack

from undb._locks import Acquisition, BaseLock, Grant, HolderReader, LockHolder, LockKey, LockOptions
from undb._retry import Operation
from undb._types import KeyLike

if TYPE_CHECKING:
    from undb.aio import Client, Table


# An event loop keeps only weak references to its tasks.
_background: set[asyncio.Task[None]] = set()


def _start(work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
    task = asyncio.create_task(work)
    _background.add(task)
    task.add_done_callback(_background.discard)
    return task


async def acquire[T](acquisition: Acquisition[Client], operation: Operation[T]) -> T:
    """Runs an operation of an acquisition, and removes in the background what it may have left behind."""
    client = acquisition.where.table._client
    try:
        return await client._run(operation)
    finally:
        if acquisition.may_have_record:
            _start(client._run(acquisition.clean_up()))


class Lock(BaseLock["Client"]):
    """A lock that this process has acquired. A task renews it until it is released or lost, or its client is closed.

    Blocking the event loop stops the renewals. A holder can be paused past the TTL at any moment, so protect its
    writes with `Transaction.fence` or `token`. As a context manager, it is released at the end of the block.
    """

    def __init__(self, where: LockKey[Client], grant: Grant) -> None:
        super().__init__(where, grant)
        self._ended = asyncio.Event()
        self._renewals = _start(self._keep_renewing())
        self._renewals.add_done_callback(lambda _: self._end())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: object, failure: object, traceback: object) -> None:
        await self._run_release(self._exit(failure))

    async def wait_lost(self) -> None:
        """Waits until the lock is lost or released."""
        await self._ended.wait()

    async def release(self) -> None:
        """Stops the renewals and frees the lock. It raises `LockLostError` if the lock was lost before.

        After any other error, the release is repeated in the background while the client is open, and it can be called
        again to learn the outcome. After a success or a `LockLostError`, further calls do nothing.
        """
        await self._run_release(self._release())

    async def _run_release(self, release: Operation[None]) -> None:
        try:
            await self._client._run(release)
        finally:
            if self._begin_clean_up():
                _start(self._client._run(self._clean_up()))

    async def _keep_renewing(self) -> None:
        while True:
            await asyncio.sleep(self._time_to_renewal())
            if not await self._client._run(self._renew()):
                return

    def _end(self) -> None:
        super()._end()
        self._renewals.cancel()
        self._ended.set()


class Leadership(Lock):
    """One term of a leader."""

    async def resign(self) -> None:
        """Ends the term, as `release` does."""
        await self.release()


class Election:
    """Chooses a leader among the clients that use the same table and key. The leader holds the lock with that key."""

    def __init__(self, table: Table, key: KeyLike) -> None:
        self._where, self._client = LockKey(table, key), table._client

    async def campaign(self, *, timeout: float | None = None, **options: Unpack[LockOptions]) -> Leadership:  # noqa: ASYNC109
        """Waits until this client is the leader, as `Table.lock` does."""
        acquisition = Acquisition(self._where.table, self._where.key, options)
        return Leadership(acquisition.where, await acquire(acquisition, acquisition.wait(timeout)))

    async def leader(self) -> LockHolder | None:
        """Returns the current leader, or None."""
        return await self._client._run(self._where.holder())

    async def observe(self) -> AsyncIterator[LockHolder | None]:
        """Yields the current leader, and then each change. None means that there is no leader.

        It polls at least twice a second, so it can miss a shorter term. It waits through outages.
        """
        leaders = HolderReader()
        while True:
            yield await self._client._run(leaders.next_change(self._where))
