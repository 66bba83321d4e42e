"""The retry rules (docs/reference/protocol.md), without I/O.

An operation is a generator. It yields the calls and pauses that it needs, and the synchronous or the asyncio client
carries them out. A failed call is thrown into the generator as a `CallError`.
"""

import os
import random
import threading
import time
import uuid
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import grpc
from google.protobuf.message import Message

from undb import _errors as errors
from undb._gateways import BACKOFF_MAX, Endpoint, Gateways
from undb._ports import other_protocol
from undb.gateway.v1 import gateway_pb2 as pb

PING_SECONDS = 2
"""The interval and the timeout of pings on an ordinary channel."""
SUPERVISION_SECONDS = 1.0
"""A call on a patient channel is supervised once it has lasted this long."""
# A gateway pings a client that has sent no request for this long, and closes the connection if the answer is late.
_GATEWAY_PING_SECONDS = 10
_LARGE_READS = frozenset({"Get", "MultiGet", "Scan", "SnapshotGet", "SnapshotMultiGet", "SnapshotScan"})
# A larger request would delay pings too long on a slow line.
_ORDINARY_BYTES_MAX = 256 << 10
# gRPC tells only in these texts that a call was never sent. If they change, such a write is reported as ambiguous.
_UNSENT_DETAILS = ("failed to connect to all addresses", "DNS resolution failed", "errors resolving")
# A shard remembers the last 128 writes of an id, so no write gets further than this ahead of an unfinished one.
_WINDOW_LEN = 64
# A shard gives these errors after it has looked up the key, so they also hold for earlier attempts.
_SETTLING_CODES = frozenset({"NOT_AN_INTEGER", "OVERFLOW", "WRONG_KIND"})
_TRANSPORT_REFUSALS = {
    grpc.StatusCode.UNAUTHENTICATED: "UNAUTHENTICATED",
    grpc.StatusCode.OUT_OF_RANGE: "TOO_LARGE",
    grpc.StatusCode.UNIMPLEMENTED: "NOT_SUPPORTED",
}


@dataclass(frozen=True)
class Call:
    """One attempt. Its result is the response, or for a stream the first response and the open stream."""

    address: str
    method: str
    request: Message
    timeout: float
    is_stream: bool = False
    is_patient: bool = False
    """It uses the channel without pings."""
    is_heartbeat: bool = False

    @property
    def needs_supervision(self) -> bool:
        return self.is_patient and not self.is_heartbeat

    @property
    def needs_heartbeats(self) -> bool:
        """A read on the ordinary channel can last until the gateway's ping, which would wait behind the response."""
        return not self.is_patient and self.timeout > _GATEWAY_PING_SECONDS and self.method in _LARGE_READS

    @property
    def path(self) -> str:
        return f"/undb.gateway.v1.Gateway/{self.method}"

    @property
    def response_type(self) -> Any:
        # The reads of a snapshot have the responses of ordinary reads.
        return getattr(pb, f"{self.method.removeprefix('Snapshot')}Response")


type Step = Call | float | Callable[[], object]
"""A call, a pause in seconds, or a function that blocks."""
type Operation[T] = Generator[Step, Any, T]


class CallError(Exception):
    """A failed attempt. `is_lost` is set if the gateway did not answer."""

    def __init__(self, error: pb.Error, is_lost: bool = False) -> None:
        super().__init__(error.message)
        self.error, self.is_lost = error, is_lost

    @classmethod
    def lost(cls, reason: str, is_unsent: bool = False) -> CallError:
        kind = pb.Error.KIND_RETRY if is_unsent else pb.Error.KIND_AMBIGUOUS
        return cls(pb.Error(code="UNAVAILABLE", kind=kind, message=reason), is_lost=True)

    @classmethod
    def of(cls, address: str, failure: Any) -> CallError:
        """Converts the `RpcError` of either API."""
        for name, value in failure.trailing_metadata() or ():
            if name == "undb-error-bin":
                return cls(pb.Error.FromString(value))
        code, details = _TRANSPORT_REFUSALS.get(failure.code()), failure.details()
        if code is None:
            is_unsent = failure.code() == grpc.StatusCode.UNAVAILABLE and (details or "").startswith(_UNSENT_DETAILS)
            return cls.lost(f"the gateway at {address}: {details}", is_unsent)
        if code == "NOT_SUPPORTED":
            details = f"{address} is not a gateway; use the `grpc` address of a proxy, which `undb dev` prints"
        return cls(pb.Error(code=code, kind=pb.Error.KIND_REJECTED, message=details))


def supervise(gateways: Gateways, call: Call, is_done: Callable[[], bool]) -> Operation[bool]:
    """Accompanies a call on a patient channel. It returns True if the gateway is dead."""
    failures, describe = 0, pb.DescribeRequest()
    while failures < 2 and not is_done() and not gateways.is_closed:
        # A gateway closes a silent connection if its own ping waits too long behind a response.
        if failures == 0 and call.request.ByteSize() <= _ORDINARY_BYTES_MAX:
            with suppress(CallError):
                yield Call(call.address, "Describe", describe, SUPERVISION_SECONDS, is_patient=True, is_heartbeat=True)
        # A single address leaves no alternative, and can be a load balancer that sends the probe to another proxy.
        if len(gateways.endpoints) > 1:
            try:
                yield Call(call.address, "Describe", describe, PING_SECONDS)
                failures = 0
            except CallError as failure:
                failures = failures + 1 if failure.is_lost else 0
        yield SUPERVISION_SECONDS
    return failures >= 2


def send_heartbeats(gateways: Gateways, address: str, is_done: Callable[[], bool]) -> Operation[None]:
    """Accompanies long reads on the ordinary channel, so that the gateway sends no ping."""
    while not is_done() and not gateways.is_closed:
        with suppress(CallError):
            yield Call(address, "Describe", pb.DescribeRequest(), SUPERVISION_SECONDS, is_heartbeat=True)
        yield SUPERVISION_SECONDS


class Retries:
    """The state of one call across its attempts."""

    def __init__(self, gateways: Gateways, timeout: float, settling_codes: frozenset[str] = _SETTLING_CODES) -> None:
        self._gateways, self._timeout, self._settling_codes = gateways, timeout, settling_codes
        self._deadline = time.monotonic() + timeout
        self._round = 0
        self._protocols: dict[Endpoint, str | None] = {}
        self.may_be_applied = self.is_patient = False

    def prepare(self, request: Message) -> None:
        """Chooses the channel for a request, and for the calls that precede it."""
        self.is_patient |= request.ByteSize() > _ORDINARY_BYTES_MAX

    def attempt(self, endpoint: Endpoint, method: str, request: Message, is_stream: bool = False) -> Operation[Any]:
        if self._gateways.is_closed:
            raise self.final(errors.closed("client"))
        began = time.monotonic()
        try:
            response = yield Call(endpoint.address, method, request, self._deadline - began, is_stream, self.is_patient)
        except CallError as failure:
            endpoint.has_answered = not failure.is_lost
            if failure.error.kind != pb.Error.KIND_REJECTED:
                self._gateways.leave(endpoint)
            took = time.monotonic() - began
            # A ping may have timed out behind a slow transfer.
            self.is_patient |= (
                failure.error.kind == pb.Error.KIND_AMBIGUOUS and failure.is_lost and took > PING_SECONDS / 2
            )
            if failure.is_lost and not endpoint.has_ever_answered and took < PING_SECONDS / 2:
                yield from self._check_port(endpoint)
            raise
        endpoint.has_answered = endpoint.has_ever_answered = True
        self._gateways.note_success()
        return response

    def _check_port(self, endpoint: Endpoint) -> Operation[None]:
        """Ends the call if every endpoint speaks another protocol, so that no retry can help."""
        gateways = self._gateways
        if self._protocols.get(endpoint) is None:
            uses_tls = gateways.credentials() is not None
            self._protocols[endpoint] = yield partial(other_protocol, endpoint.address, uses_tls, gateways.ca)
        if all(map(self._protocols.get, gateways.endpoints)):
            ports = ", and ".join(f"{at.address} is a port for {name} clients" for at, name in self._protocols.items())
            advice = "use the `grpc` address of a proxy, which `undb dev` prints (port 7384 by default)"
            raise self.final(errors.NotSupportedError("NOT_SUPPORTED", f"{ports}; {advice}")) from None

    def pause(self, error: pb.Error) -> Operation[None]:
        """Waits until the next attempt is due, or raises the error that ends the call."""
        if error.kind in (pb.Error.KIND_REJECTED, pb.Error.KIND_FATAL):
            raise self.final(errors.from_message(error)) from None
        backoff = min(0.002 * 2 ** min(self._round, 8), BACKOFF_MAX) * random.uniform(0.5, 1)
        pause = self._gateways.pace(max(backoff, error.retry_after_ms / 1000))
        self._round += 1
        if time.monotonic() + pause < self._deadline:
            yield pause
        elif error.code == "QUOTA_EXCEEDED":
            raise self.final(errors.from_message(error)) from None
        else:
            message = f"no answer within {self._timeout:g} s: {error.message}"
            raise self.final(errors.UnavailableError("DEADLINE_EXCEEDED", message)) from None

    def final(self, error: errors.UndbError) -> errors.UndbError:
        """A refusal of one attempt says nothing about an earlier one that got no answer."""
        if self.may_be_applied and error.code not in self._settling_codes:
            return errors.AmbiguousError("AMBIGUOUS", f"the write may have been applied: {error.message}")
        return error


def repeatable(
    gateways: Gateways, timeout: float, method: str, request: Message, is_stream: bool = False, is_patient: bool = False
) -> Operation[Any]:
    """Runs a call that is safe to repeat."""
    retries = Retries(gateways, timeout)
    retries.is_patient = is_patient
    retries.prepare(request)
    while True:
        try:
            return (yield from retries.attempt(gateways.current, method, request, is_stream))
        except CallError as failure:
            yield from retries.pause(failure.error)


@dataclass
class _Window:
    id: str = field(default_factory=lambda: uuid.uuid4().hex)
    next: int = 0
    unfinished: set[int] = field(default_factory=set)


class IdempotencyKeys:
    """Hands out the keys of one table's writes."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._windows: list[_Window] = []
        self._pid = os.getpid()
        self.link_term: int | None = None

    def describe(self, gateways: Gateways, timeout: float, table: str, is_patient: bool = False) -> Operation[None]:
        """Learns the cluster's time and the table's link term, before the first write."""
        if self.link_term is None:
            request = pb.DescribeRequest(table=table)
            described = yield from repeatable(gateways, timeout, "Describe", request, is_patient=is_patient)
            gateways.observe_time(described.now_ms)
            self.link_term = described.link_term

    @contextmanager
    def take(self, created_ms: int) -> Iterator[pb.IdempotencyKey]:
        with self._lock:
            # A forked process must not continue the ids of its parent.
            if self._pid != os.getpid():
                self._windows, self._pid = [], os.getpid()
            with_room = (w for w in self._windows if w.next - min(w.unfinished, default=w.next) < _WINDOW_LEN)
            if (window := next(with_room, None)) is None:
                self._windows.append(window := _Window())
            sequence = window.next
            window.next += 1
            window.unfinished.add(sequence)
        try:
            yield pb.IdempotencyKey(
                id=window.id, sequence=sequence % 2**32, created_ms=created_ms, link_term=self.link_term
            )
        finally:
            with self._lock:
                window.unfinished.remove(sequence)


def write(
    gateways: Gateways, timeout: float, keys: IdempotencyKeys, table: str, request: pb.BatchRequest | pb.CommitRequest
) -> Operation[Any]:
    """Sends a write. It keeps its idempotency key once any attempt may have been applied."""
    # Any shard of a commit can refuse it without knowing of earlier attempts.
    retries = Retries(gateways, timeout, _SETTLING_CODES if isinstance(request, pb.BatchRequest) else frozenset())
    retries.prepare(request)
    yield from keys.describe(gateways, timeout, table, retries.is_patient)
    created_ms, too_old = gateways.now_ms(), 0
    while True:
        with keys.take(created_ms) as key:
            request.idempotency_key.CopyFrom(key)
            outcome = yield from _write_with_key(gateways, retries, request)
        if not isinstance(outcome, pb.Error):
            gateways.observe_time(outcome.now_ms)
            return outcome
        created_ms, keys.link_term = outcome.next_key.created_ms, outcome.next_key.link_term
        too_old += outcome.kind == pb.Error.KIND_REJECTED
        if retries.may_be_applied or too_old > 4:
            raise retries.final(errors.from_message(outcome))
        if outcome.kind == pb.Error.KIND_RETRY:
            yield from retries.pause(outcome)


def _write_with_key(
    gateways: Gateways, retries: Retries, request: pb.BatchRequest | pb.CommitRequest
) -> Operation[pb.BatchResponse | pb.CommitResponse | pb.Error]:
    """Returns the response, or the error that asks for a new key."""
    method = "Batch" if isinstance(request, pb.BatchRequest) else "Commit"
    while True:
        endpoint, is_sent = gateways.current, False
        try:
            # A proxy that is down must not make the outcome ambiguous.
            if not endpoint.has_answered:
                yield from retries.attempt(endpoint, "Describe", pb.DescribeRequest())
            is_sent = True
            response: pb.BatchResponse | pb.CommitResponse = yield from retries.attempt(endpoint, method, request)
            return response
        except CallError as failure:
            if failure.error.HasField("next_key"):
                return failure.error
            is_refused = failure.error.kind in (pb.Error.KIND_RETRY, pb.Error.KIND_REJECTED, pb.Error.KIND_FATAL)
            retries.may_be_applied |= is_sent and not is_refused
            yield from retries.pause(failure.error)
