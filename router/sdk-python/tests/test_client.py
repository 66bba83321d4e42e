"""The retry rules against a scripted gateway. `e2e/run sdks` tests the client against a real cluster."""

import asyncio
import inspect
import threading
from annotationlib import Format
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import grpc
import pytest

import undb
from undb._retry import IdempotencyKeys
from undb.gateway.v1 import gateway_pb2 as pb

OK, LOST = "ok", "lost"
BUSY = pb.Error(code="SERVER_BUSY", kind=pb.Error.KIND_RETRY)
UNKNOWN = pb.Error(code="AMBIGUOUS", kind=pb.Error.KIND_AMBIGUOUS)
FULL = pb.Error(code="DISK_FULL", kind=pb.Error.KIND_REJECTED)
OVERFLOW = pb.Error(code="OVERFLOW", kind=pb.Error.KIND_REJECTED)
QUOTA = pb.Error(code="QUOTA_EXCEEDED", kind=pb.Error.KIND_RETRY, retry_after_ms=60_000)
TOO_OLD = pb.Error(code="TOO_OLD", kind=pb.Error.KIND_REJECTED, next_key=pb.Error.NextKey(created_ms=7, link_term=9))


class Gateway:
    """Answers each write with the next entry of `script`. A watch gets one event and then waits for `release`."""

    def __init__(self):
        self.script, self.keys, self.cursors, self.release = [], [], [], threading.Event()
        unary, stream = grpc.unary_unary_rpc_method_handler, grpc.unary_stream_rpc_method_handler
        handlers = {
            "Describe": unary(lambda *_: pb.DescribeResponse(now_ms=5000).SerializeToString()),
            "Batch": unary(self.batch, pb.BatchRequest.FromString, pb.BatchResponse.SerializeToString),
            "Watch": stream(self.watch, pb.WatchRequest.FromString, pb.WatchResponse.SerializeToString),
        }
        service = grpc.method_handlers_generic_handler("undb.gateway.v1.Gateway", handlers)
        self.server = grpc.server(ThreadPoolExecutor(4), [service])
        self.address = f"127.0.0.1:{self.server.add_insecure_port('127.0.0.1:0')}"
        self.server.start()

    def batch(self, request, context):
        self.keys.append(request.idempotency_key)
        step = self.script.pop(0)
        if step == OK:
            return pb.BatchResponse(applied=True, results=[pb.MutationResult(number=1)], now_ms=5000)
        if step != LOST:
            context.set_trailing_metadata([("undb-error-bin", step.SerializeToString())])
        context.abort(grpc.StatusCode.UNAVAILABLE, "scripted")

    def watch(self, request, context):
        self.cursors.append(request.cursor)
        yield pb.WatchResponse(cursor=request.cursor or "0")
        event = pb.WatchResponse.Event(type=pb.WatchResponse.Event.TYPE_PUT, key=b"%d" % len(self.cursors))
        yield pb.WatchResponse(events=[event, event], cursor=str(len(self.cursors)))
        self.release.wait()


@pytest.fixture
def gateway():
    gateway = Gateway()
    yield gateway
    gateway.release.set()
    gateway.server.stop(0)


def increment(address):
    with undb.Client(address) as client:
        return client.table("t").increment("n")


def increment_async(address):
    async def run():
        async with undb.aio.Client(address) as client:
            return await client.table("t").increment("n")

    return asyncio.run(run())


@pytest.mark.parametrize("call", [increment, increment_async])
@pytest.mark.parametrize(
    ("script", "error", "keys"),
    [
        ([LOST, UNKNOWN, BUSY, OK], None, 1),
        ([BUSY, TOO_OLD, OK], None, 2),
        ([LOST, TOO_OLD], undb.AmbiguousError, 1),
        ([UNKNOWN, FULL], undb.AmbiguousError, 1),
        ([LOST, OVERFLOW], undb.IntegerOverflowError, 1),
        ([FULL], undb.FullError, 1),
        ([QUOTA], undb.QuotaExceededError, 1),
    ],
)
def test_a_write_gets_a_new_key_only_if_it_cannot_have_been_applied(gateway, call, script, error, keys):
    gateway.script = list(script)
    if error is None:
        assert call(gateway.address) == 1
    else:
        with pytest.raises(error):
            call(gateway.address)
    assert not gateway.script
    assert len({key.SerializeToString() for key in gateway.keys}) == keys
    assert 4999 <= gateway.keys[0].created_ms < 65_000
    assert keys == 1 or (gateway.keys[-1].created_ms, gateway.keys[-1].link_term) == (7, 9)


def test_no_key_gets_far_ahead_of_an_unfinished_one():
    keys = IdempotencyKeys()
    with ExitStack() as unfinished:
        slow, later = unfinished.enter_context(keys.take(1)), []
        for _ in range(200):
            with keys.take(1) as key:
                later.append((key.id, key.sequence))
    assert max(sequence for id, sequence in later if id == slow.id) == 63
    assert len(set(later)) == 200


def test_a_watch_resumes_from_the_cursor_of_a_whole_batch(gateway):
    gateway.release.set()
    with undb.Client(gateway.address) as client, client.table("t").watch() as watcher:
        seen = [(next(watcher).record.key.hash, watcher.cursor) for _ in range(3)]
    assert seen == [(b"1", "0"), (b"1", "1"), (b"2", "1")]
    assert gateway.cursors == ["", "1"]


def test_a_cancelled_wait_keeps_the_stream_and_closing_ends_the_iteration(gateway):
    async def run():
        async with undb.aio.Client(gateway.address) as client:
            watcher = await client.table("t").watch()
            assert len(await watcher.next_batch()) == 2
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(watcher.next_batch(), 0.05)
            asyncio.get_running_loop().call_later(0.2, watcher.close)
            assert [event async for event in watcher] == []

    asyncio.run(run())
    assert gateway.cursors == [""]


@pytest.mark.parametrize(
    ("mistake", "error"),
    [
        (lambda: undb.Put("k", 5), TypeError),
        (lambda: undb.Put(5, "v"), TypeError),
        (lambda: undb.Put("k", "v", if_absent=True), TypeError),
        (lambda: undb.Put("k", "v", if_version=None), TypeError),
        (lambda: undb.Put("k", "v", expire_at=1_800_000_000), TypeError),
        (lambda: undb.Put("k", "v", if_exists=1), TypeError),
        (lambda: undb.Put("k", "v", ttl=0), undb.InvalidArgumentError),
        (lambda: undb.Put("k", "v", ttl=float("nan")), undb.InvalidArgumentError),
        (lambda: undb.Put("k", "v", ttl=1, keep_ttl=True), undb.InvalidArgumentError),
        (lambda: undb.Delete("k", if_exists=True, if_version=1), undb.InvalidArgumentError),
        (lambda: undb.Increment("k", 2**63), undb.InvalidArgumentError),
        (lambda: undb.Check("k"), undb.InvalidArgumentError),
        (lambda: undb.Client("http://127.0.0.1:1"), undb.InvalidArgumentError),
        (lambda: undb.Client([]), undb.InvalidArgumentError),
        (lambda: undb.Client(token="two\nlines"), undb.InvalidArgumentError),
        (lambda: undb.Client(ca_file=__file__ + ".missing"), undb.InvalidArgumentError),
    ],
)
def test_a_mistake_is_refused_before_anything_is_sent(mistake, error):
    with pytest.raises(error):
        mistake()


@pytest.mark.parametrize("name", ["Client", "Table", "Transaction", "Watcher"])
def test_both_apis_have_the_same_methods(name):
    def methods(api):
        public = inspect.getmembers(getattr(api, name), inspect.isfunction)
        return {
            name: inspect.signature(method, annotation_format=Format.STRING).parameters
            for name, method in public
            if not name.startswith("_")
        }

    assert methods(undb) == methods(undb.aio)
