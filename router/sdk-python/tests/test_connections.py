"""Slow lines, dead gateways and a changing CA, against a gateway in memory."""

import asyncio
import os
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import grpc
import pytest

import undb
from undb import _channels
from undb.gateway.v1 import gateway_pb2 as pb

LARGE = os.urandom(300 << 10)


class Gateway:
    """Every key has the value `LARGE`, and a multi-get can return ten values."""

    def __init__(
        self, port: int = 0, identity: tuple[bytes, bytes] | None = None, overrides: dict[str, Any] | None = None
    ) -> None:
        def unary(answer: Any) -> Any:
            return grpc.unary_unary_rpc_method_handler(lambda *_: answer.SerializeToString())

        handlers = {
            "Describe": unary(pb.DescribeResponse(now_ms=5000)),
            "Get": unary(pb.GetResponse(record=pb.Record(value=LARGE))),
            "Batch": unary(pb.BatchResponse(applied=True, results=[pb.MutationResult(version=1)], now_ms=5000)),
            "MultiGet": grpc.unary_unary_rpc_method_handler(self.multi_get, pb.MultiGetRequest.FromString),
            "Watch": grpc.unary_stream_rpc_method_handler(self.watch, pb.WatchRequest.FromString),
        }
        service = grpc.method_handlers_generic_handler("undb.gateway.v1.Gateway", handlers | (overrides or {}))
        self.server = grpc.server(ThreadPoolExecutor(16), [service])
        if identity:
            self.port = self.server.add_secure_port(f"127.0.0.1:{port}", grpc.ssl_server_credentials([identity]))
        else:
            self.port = self.server.add_insecure_port(f"127.0.0.1:{port}")
        self.address = f"127.0.0.1:{self.port}"
        self.server.start()

    def stop(self) -> None:
        self.server.stop(0).wait()

    def multi_get(self, request: pb.MultiGetRequest, context: Any) -> bytes:
        if len(request.keys) > 10:
            error = pb.Error(code="TOO_LARGE", kind=pb.Error.KIND_REJECTED)
            context.set_trailing_metadata([("undb-error-bin", error.SerializeToString())])
            context.abort(grpc.StatusCode.INVALID_ARGUMENT, "too large")
        results = [pb.GetResponse(record=pb.Record(value=key.key)) for key in request.keys]
        return pb.MultiGetResponse(results=results).SerializeToString()

    def watch(self, request: pb.WatchRequest, context: Any) -> Iterator[bytes]:
        yield pb.WatchResponse(cursor="0").SerializeToString()
        event = pb.WatchResponse.Event(type=pb.WatchResponse.Event.TYPE_PUT, record=pb.Record(value=LARGE))
        yield pb.WatchResponse(events=[event], cursor="1").SerializeToString()


class SlowLine:
    """A relay on which `LARGE` takes five seconds. After `dies_after` bytes, it passes nothing on any connection."""

    def __init__(self, to: Gateway, dies_after: int = 1 << 60) -> None:
        self.listener, self.connections, self.left = socket.create_server(("127.0.0.1", 0)), 0, dies_after
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"
        threading.Thread(target=self.accept, args=[to.port], daemon=True).start()

    def accept(self, port: int) -> None:
        with suppress(OSError):
            while True:
                near, far = self.listener.accept()[0], socket.create_connection(("127.0.0.1", port))
                self.connections += 1
                for pair in (near, far), (far, near):
                    threading.Thread(target=self.pump, args=pair, daemon=True).start()

    def pump(self, source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(8192):
                self.left -= len(data)
                if self.left > 0:
                    target.sendall(data)
                    time.sleep(5 * len(data) / len(LARGE))
            target.shutdown(socket.SHUT_RDWR)


@pytest.fixture
def gateway() -> Iterator[Gateway]:
    gateway = Gateway()
    yield gateway
    gateway.stop()


def call(api: Any, addresses: list[str], work: Callable[[Any], Any]) -> Any:
    """Runs `work` on a table of either API, beginning at the first address."""
    client = api.Client(addresses, timeout=60)
    client._gateways.current = client._gateways.endpoints[0]
    if api is undb:
        with client:
            return work(client.table("t"))

    async def run() -> Any:
        async with client:
            return await work(client.table("t"))

    return asyncio.run(run())


def test_a_slow_transfer_continues_and_a_dead_gateway_is_left(
    gateway: Gateway, monkeypatch: pytest.MonkeyPatch
) -> None:
    # As with an older grpcio, pings time out during the downloads, which must then move to the patient channel.
    options = {**dict(_channels._ORDINARY_OPTIONS), "grpc.http2.bdp_probe": 1}
    monkeypatch.setattr(_channels, "_ORDINARY_OPTIONS", list(options.items()))

    def put(table: Any) -> Any:
        return table.put("k", LARGE)

    def upload(api: Any) -> None:
        line = SlowLine(gateway)
        assert (call(api, [line.address], put).version, line.connections) == (1, 1)

    def download(api: Any) -> None:
        assert call(api, [SlowLine(gateway).address], lambda table: table.get("k")).value == LARGE

    def watch(api: Any) -> None:
        async def first(table: undb.aio.Table) -> undb.Event:
            return await asyncio.wait_for(anext(await table.watch()), 60)

        event = call(api, [SlowLine(gateway).address], (lambda table: next(table.watch())) if api is undb else first)
        assert event.record.value == LARGE

    def fail_over(api: Any) -> None:
        assert call(api, [SlowLine(gateway, dies_after=20_000).address, gateway.address], put).version == 1

    # The cases only wait, so they run at the same time.
    with ThreadPoolExecutor(8) as pool:
        cases = [pool.submit(case, api) for case in (upload, download, watch, fail_over) for api in (undb, undb.aio)]
        for case in cases:
            case.result()


class RecordingLine(SlowLine):
    """A fast relay that keeps what the client sends."""

    def __init__(self, to: Gateway) -> None:
        self.sent, self.gateway_port = bytearray(), to.port
        super().__init__(to)

    def pump(self, source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(65536):
                if target.getpeername()[1] == self.gateway_port:
                    self.sent += data
                target.sendall(data)


@pytest.mark.parametrize("api", [undb, undb.aio])
def test_a_response_causes_no_ping_that_could_time_out(
    gateway: Gateway, api: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A pause of this machine must not cause the ping that follows silence.
    options = {**dict(_channels._ORDINARY_OPTIONS), "grpc.keepalive_time_ms": 3_600_000}
    monkeypatch.setattr(_channels, "_ORDINARY_OPTIONS", list(options.items()))
    line = RecordingLine(gateway)
    assert call(api, [line.address], lambda table: table.get("k")).value == LARGE
    ping_frame_header = bytes.fromhex("000008 06 00 00000000")
    assert b"Gateway/Get" in line.sent and ping_frame_header not in line.sent


@pytest.mark.parametrize("api", [undb, undb.aio])
def test_a_long_read_has_heartbeats_on_its_connection(api: Any) -> None:
    heartbeats: dict[str, threading.Event] = {}

    def describe(request: bytes, context: Any) -> bytes:
        heartbeats.setdefault(context.peer(), threading.Event()).set()
        return b""

    def get(request: bytes, context: Any) -> bytes:
        heard = heartbeats.setdefault(context.peer(), threading.Event()).wait(50)
        return pb.GetResponse(record=pb.Record(value=b"heard" if heard else b"silent")).SerializeToString()

    handlers = {"Describe": describe, "Get": get}
    gateway = Gateway(overrides={name: grpc.unary_unary_rpc_method_handler(one) for name, one in handlers.items()})
    assert call(api, [gateway.address], lambda table: table.get("k")).value == b"heard"
    gateway.stop()


def identity(directory: Path, name: str) -> tuple[bytes, bytes]:
    """Returns a key, and a certificate that is its own CA."""
    key, certificate = directory / f"{name}.key", directory / f"{name}.crt"
    command = f"openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN={name}".split()
    command += ["-addext", "subjectAltName=IP:127.0.0.1", "-keyout", str(key), "-out", str(certificate)]
    subprocess.run(command, check=True, capture_output=True)
    return key.read_bytes(), certificate.read_bytes()


def test_a_running_client_follows_a_new_ca(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("undb._gateways._RELOAD_SECONDS", 0)
    old, new, ca_file = identity(tmp_path, "old"), identity(tmp_path, "new"), tmp_path / "ca.crt"
    ca_file.write_bytes(old[1])
    gateway = Gateway(identity=old)
    table = undb.Client(gateway.address, ca_file=ca_file).table("t")
    async_table = undb.aio.Client(gateway.address, ca_file=ca_file).table("t")
    with asyncio.Runner() as runner:
        assert table.get("a") and runner.run(async_table.get("a"))
        ca_file.write_bytes(b"")
        assert table.get("a")
        ca_file.write_bytes(old[1] + new[1])
        gateway.stop()
        gateway = Gateway(gateway.port, new)
        assert table.get("a") and runner.run(async_table.get("a"))
    gateway.stop()


def test_an_asyncio_client_works_in_a_second_loop(gateway: Gateway) -> None:
    client = undb.aio.Client(gateway.address)
    table = client.table("t")
    assert asyncio.run(table.get("a")) and asyncio.run(table.get("a"))
    watcher = asyncio.run(table.watch())
    assert asyncio.run(watcher.next_batch())
    asyncio.run(client.close())


def test_get_many_divides_values_that_are_too_large_together(gateway: Gateway) -> None:
    keys = [b"%d" % n for n in range(100)]
    with undb.Client(gateway.address) as client:
        assert [record and record.value for record in client.table("t").get_many(keys)] == keys


def test_an_outage_makes_no_write_ambiguous_and_blocks_no_watcher(gateway: Gateway) -> None:
    with undb.Client(gateway.address) as client:
        table = client.table("t")
        table.put("a", "1")
        watcher = table.watch()
        assert watcher.next_batch()
        gateway.stop()
        time.sleep(0.3)
        with pytest.raises(undb.UnavailableError):
            table.with_timeout(0.3).put("a", "2")
        assert [watcher.next_batch(), watcher.next_batch()] == [[], []]
