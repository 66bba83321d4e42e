"""The renewal and closing of snapshots, against a scripted gateway. `e2e/run sdks` tests their reads in a cluster."""

import asyncio
import queue
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

import undb
from undb.gateway.v1 import gateway_pb2 as pb

PATIENCE = 60
EXPIRED = pb.Error(code="SNAPSHOT_EXPIRED", kind=pb.Error.KIND_REJECTED)


class Gateway:
    """Has one snapshot, in which every key has the value "old"."""

    def __init__(self) -> None:
        self.is_open = False
        self.renewals: queue.Queue[str] = queue.Queue()
        self.server = grpc.server(ThreadPoolExecutor(4), [self])
        self.address = f"127.0.0.1:{self.server.add_insecure_port('127.0.0.1:0')}"
        self.server.start()

    def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler:
        method = details.method.rpartition("/")[2]
        return grpc.unary_unary_rpc_method_handler(lambda request, context: self.answer(method, request, context))

    def answer(self, method: str, request: bytes, context: grpc.ServicerContext) -> bytes:
        match method:
            case "OpenSnapshot":
                self.is_open = True
                return pb.OpenSnapshotResponse(snapshot="token").SerializeToString()
            case "RenewSnapshot":
                self.renewals.put(pb.RenewSnapshotRequest.FromString(request).snapshot)
            case "CloseSnapshot":
                self.is_open = False
            case "SnapshotGet" if not self.is_open:
                context.set_trailing_metadata([("undb-error-bin", EXPIRED.SerializeToString())])
                context.abort(grpc.StatusCode.FAILED_PRECONDITION, "expired")
            case "SnapshotGet":
                get = pb.GetRequest(table="t", key=b"k", options=pb.ReadOptions())
                assert pb.SnapshotGetRequest.FromString(request) == pb.SnapshotGetRequest(snapshot="token", get=get)
                return pb.GetResponse(record=pb.Record(value=b"old")).SerializeToString()
            case "Get":
                return pb.GetResponse(record=pb.Record(value=b"new")).SerializeToString()
        return b""


@pytest.fixture
def gateway(monkeypatch: pytest.MonkeyPatch) -> Iterator[Gateway]:
    monkeypatch.setattr("undb._client.RENEWAL_SECONDS", 0.01)
    monkeypatch.setattr("undb.aio.RENEWAL_SECONDS", 0.01)
    gateway = Gateway()
    yield gateway
    gateway.server.stop(None)


def test_a_snapshot_is_renewed_until_its_block_ends(gateway: Gateway) -> None:
    with undb.Client(gateway.address, timeout=PATIENCE) as client:
        table = client.table("t")
        with client.snapshot(table) as at:
            assert [gateway.renewals.get(timeout=PATIENCE) for _ in range(2)] == ["token", "token"]
            assert (at.get(table.stale("any"), "k").value, table.get("k").value) == (b"old", b"new")
        with pytest.raises(undb.SnapshotExpiredError):
            at.get(table, "k")


def test_an_asyncio_snapshot_is_renewed_until_its_block_ends(gateway: Gateway) -> None:
    async def main() -> None:
        async with undb.aio.Client(gateway.address, timeout=PATIENCE) as client:
            table = client.table("t")
            async with await client.snapshot(table) as at:
                assert await asyncio.to_thread(gateway.renewals.get, timeout=PATIENCE) == "token"
                assert (await at.get(table, "k")).value == b"old"
            with pytest.raises(undb.SnapshotExpiredError):
                await at.get(table, "k")

    asyncio.run(main())


def test_an_abandoned_snapshot_is_no_longer_renewed(gateway: Gateway) -> None:
    with undb.Client(gateway.address, timeout=PATIENCE) as client:
        before = set(threading.enumerate())
        at = client.snapshot(client.table("t"))
        [renewals] = [thread for thread in set(threading.enumerate()) - before if thread.name == "undb snapshot"]
        del at
        renewals.join(PATIENCE)
        assert not renewals.is_alive()
