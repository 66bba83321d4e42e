"""Locks and elections of the synchronous client."""

import threading
from collections.abc import Iterator
from typing import TYPE_CHECKING, Self, Unpack

from undb._locks import Acquisition, BaseLock, Grant, HolderReader, LockHolder, LockKey, LockOptions
from undb._retry import Operation
from undb._types import KeyLike

if TYPE_CHECKING:
    from undb._client import Client, Table


def acquire[T](acquisition: Acquisition[Client], operation: Operation[T]) -> T:
    """Runs an operation of an acquisition, and removes in the background what it may have left behind."""
    client = acquisition.where.table._client
    try:
        return client._run(operation)
    finally:
        if acquisition.may_have_record:
            threading.Thread(target=client._run, args=[acquisition.clean_up()], daemon=True).start()


class Lock(BaseLock["Client"]):
    """A lock that this process has acquired. A thread renews it until it is released or lost, or its client is closed.

    A holder can be paused past the TTL at any moment, so protect its writes with `Transaction.fence` or `token`.
    As a context manager, it is released at the end of the block.
    """

    def __init__(self, where: LockKey[Client], grant: Grant) -> None:
        super().__init__(where, grant)
        self._ended = threading.Event()
        threading.Thread(target=self._keep_renewing, name=f"undb lock {where}", daemon=True).start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, failure: object, traceback: object) -> None:
        self._run_release(self._exit(failure))

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until the lock is lost or released. Returns False if `timeout` seconds have passed first."""
        return self._ended.wait(timeout)

    def release(self) -> None:
        """Stops the renewals and frees the lock. It raises `LockLostError` if the lock was lost before.

        After any other error, the release is repeated in the background while the client is open, and it can be called
        again to learn the outcome. After a success or a `LockLostError`, further calls do nothing.
        """
        self._run_release(self._release())

    def _run_release(self, release: Operation[None]) -> None:
        try:
            self._client._run(release)
        finally:
            if self._begin_clean_up():
                threading.Thread(target=self._client._run, args=[self._clean_up()], daemon=True).start()

    def _keep_renewing(self) -> None:
        try:
            while not self._ended.wait(self._time_to_renewal()) and self._client._run(self._renew()):
                pass
        finally:
            self._end()

    def _end(self) -> None:
        super()._end()
        self._ended.set()


class Leadership(Lock):
    """One term of a leader."""

    def resign(self) -> None:
        """Ends the term, as `release` does."""
        self.release()


class Election:
    """Chooses a leader among the clients that use the same table and key. The leader holds the lock with that key."""

    def __init__(self, table: Table, key: KeyLike) -> None:
        self._where, self._client = LockKey(table, key), table._client

    def campaign(self, *, timeout: float | None = None, **options: Unpack[LockOptions]) -> Leadership:
        """Waits until this client is the leader, as `Table.lock` does."""
        acquisition = Acquisition(self._where.table, self._where.key, options)
        return Leadership(acquisition.where, acquire(acquisition, acquisition.wait(timeout)))

    def leader(self) -> LockHolder | None:
        """Returns the current leader, or None."""
        return self._client._run(self._where.holder())

    def observe(self) -> Iterator[LockHolder | None]:
        """Yields the current leader, and then each change. None means that there is no leader.

        It polls at least twice a second, so it can miss a shorter term. It waits through outages.
        """
        leaders = HolderReader()
        while True:
            yield self._client._run(leaders.next_change(self._where))
