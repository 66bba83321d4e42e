"""The gRPC channels of a client.

gRPC shows no progress of a call, and its pings wait behind the data. Each gateway therefore has two channels. The
ordinary one finds a dead gateway by pings. The patient one carries large transfers without pings, and
`_retry.supervise` accompanies its calls.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Generic, TypeAlias, TypeVar

import grpc

from undb._gateways import Gateways
from undb._retry import PING_SECONDS, Call

ChannelT = TypeVar("ChannelT")
Options: TypeAlias = Sequence[tuple[str, int]]

_SHARED_OPTIONS = [
    ("grpc.max_receive_message_length", 128 << 20),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1000),
    # Despite its name, this is the timeout of a connection attempt.
    ("grpc.min_reconnect_backoff_ms", 2000),
]
_ORDINARY_OPTIONS = [
    *_SHARED_OPTIONS,
    ("grpc.keepalive_time_ms", PING_SECONDS * 1000),
    ("grpc.keepalive_timeout_ms", PING_SECONDS * 1000),
    ("grpc.http2.ping_timeout_ms", PING_SECONDS * 1000),
]
_WEEK_MS = 7 * 24 * 3600 * 1000
_PATIENT_OPTIONS = [
    *_SHARED_OPTIONS,
    # While keepalive is on, its timeout also limits how long TCP waits for an acknowledgement.
    ("grpc.keepalive_time_ms", _WEEK_MS),
    ("grpc.keepalive_timeout_ms", 5000),
    ("grpc.http2.ping_timeout_ms", _WEEK_MS),
    # A channel that replaces a dead one must not share its connection.
    ("grpc.use_local_subchannel_pool", 1),
]


@dataclass
class _Entry(Generic[ChannelT]):
    channel: ChannelT
    credentials: grpc.ChannelCredentials | None
    used_until: float = 0.0


class Channels(Generic[ChannelT]):
    """Opens channels on demand, and replaces them when the CA changes. The caller closes them."""

    def __init__(
        self,
        gateways: Gateways,
        open_plain: Callable[[str, Options], ChannelT],
        open_secure: Callable[[str, grpc.ChannelCredentials, Options], ChannelT],
    ) -> None:
        self._gateways, self._open_plain, self._open_secure = gateways, open_plain, open_secure
        self._lock = threading.Lock()
        self._current: dict[tuple[str, bool], _Entry[ChannelT]] = {}
        self._retired: list[_Entry[ChannelT]] = []

    def get(self, call: Call) -> ChannelT:
        key, credentials = (call.address, call.is_patient), self._gateways.credentials()
        with self._lock:
            if key in self._current and self._current[key].credentials is not credentials:
                self._retired.append(self._current.pop(key))
            if key not in self._current:
                options = _PATIENT_OPTIONS if call.is_patient else _ORDINARY_OPTIONS
                channel = (
                    self._open_secure(call.address, credentials, options)
                    if credentials
                    else self._open_plain(call.address, options)
                )
                self._current[key] = _Entry(channel, credentials)
            entry = self._current[key]
            entry.used_until = max(entry.used_until, time.monotonic() + call.timeout)
            return entry.channel

    def note_loss(self, call: Call, channel: ChannelT) -> None:
        """Retires the patient channel of a call without an answer, because no ping will find out that it is dead."""
        with self._lock:
            entry = self._current.get((call.address, True))
            if call.needs_supervision and entry is not None and entry.channel is channel:
                self._retired.append(self._current.pop((call.address, True)))

    def take_unused(self) -> list[ChannelT]:
        """Returns the retired channels whose calls have all ended. A watcher on one of them opens its stream again."""
        with self._lock:
            now = time.monotonic()
            unused = [entry.channel for entry in self._retired if entry.used_until <= now]
            self._retired = [entry for entry in self._retired if entry.used_until > now]
            return unused

    def all(self) -> list[ChannelT]:
        with self._lock:
            return [entry.channel for entry in (*self._current.values(), *self._retired)]
