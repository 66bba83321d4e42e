"""Snapshots, shared by the synchronous and the asyncio client."""

import copy
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from undb import _errors as errors
from undb._gateways import Gateways
from undb._operations import BaseTable
from undb._retry import Operation, repeatable
from undb.gateway.v1 import gateway_pb2 as pb

RENEWAL_SECONDS = 5.0
"""The stores keep a snapshot for 30 seconds after its last renewal."""


@dataclass(frozen=True)
class SnapshotLease:
    """Renews and closes a snapshot. It has no reference to the snapshot, so that an abandoned one is collected."""

    gateways: Gateways
    token: str

    def renew(self) -> Operation[bool]:
        """Returns False if no later renewal can succeed."""
        request = pb.RenewSnapshotRequest(snapshot=self.token)
        try:
            yield from repeatable(self.gateways, self.gateways.timeout, "RenewSnapshot", request)
        except errors.UndbError as error:
            return not isinstance(error, errors.SnapshotExpiredError | errors.ClosedError)
        return True

    def close(self) -> Operation[None]:
        request = pb.CloseSnapshotRequest(snapshot=self.token)
        yield from repeatable(self.gateways, self.gateways.timeout, "CloseSnapshot", request)


def _check_table(gateways: Gateways, table: BaseTable[Any]) -> None:
    if not isinstance(table, BaseTable):
        raise TypeError(f"a snapshot takes tables from Client.table, not {type(table).__name__}")
    if table._gateways is not gateways:
        raise errors.invalid(f"table {table.name!r} belongs to another client than the snapshot")


def open_snapshot(gateways: Gateways, tables: Sequence[BaseTable[Any]]) -> Operation[SnapshotLease]:
    if not tables:
        raise errors.invalid("a snapshot needs at least one table")
    for table in tables:
        _check_table(gateways, table)
    request = pb.OpenSnapshotRequest(tables=[table.name for table in tables])
    response: pb.OpenSnapshotResponse = yield from repeatable(gateways, tables[0]._timeout, "OpenSnapshot", request)
    return SnapshotLease(gateways, response.snapshot)


class BaseSnapshot[ClientT]:
    """What a snapshot does without I/O."""

    def __init__(self, client: ClientT, lease: SnapshotLease) -> None:
        self._client, self._lease = client, lease

    def _table[TableT: BaseTable[Any]](self, table: TableT) -> TableT:
        """Returns a copy of the table that reads this snapshot, and keeps it from being collected."""
        _check_table(self._lease.gateways, table)
        reader = copy.copy(table)
        reader._snapshot, reader._options = self, pb.ReadOptions()
        return reader
