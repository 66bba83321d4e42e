"""The gRPC channels of a client.

gRPC shows no progress of a call, and its pings wait behind the data. Each gateway therefore has two channels. The
ordinary one finds a dead gateway by pings, while nothing arrives. The patient one carries large requests without pings.
`_retry.supervise` checks the gateway during those calls. A gateway serves at most 100 concurrent calls on one
connection, so a client with many watchers opens additional channels for them.
"""

import itertools
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from weakref import WeakValueDictionary

import grpc

from undb._gateways import Gateways
from undb._retry import PING_SECONDS, Call

type Options = Sequence[tuple[str, int]]
type _Key = tuple[str, bool, int]
"""The address, whether the channel is patient, and its number. Only watches use numbers above 0."""

# The rest of a connection's 100 calls is left for reads and writes.
_WATCHES_PER_CHANNEL_MAX = 50
_SHARED_OPTIONS = [
    ("grpc.max_receive_message_length", 128 << 20),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1000),
    # Despite its name, this is the timeout of a connection attempt.
    ("grpc.min_reconnect_backoff_ms", 2000),
    # A channel that replaces a dead one, or relieves a full one, must not share its connection.
    ("grpc.use_local_subchannel_pool", 1),
]
_ORDINARY_OPTIONS = [
    *_SHARED_OPTIONS,
    ("grpc.keepalive_time_ms", PING_SECONDS * 1000),
    ("grpc.keepalive_timeout_ms", PING_SECONDS * 1000),
    ("grpc.http2.ping_timeout_ms", PING_SECONDS * 1000),
    # gRPC sizes its window by pings during a response, which time out on a slow line. A fixed window needs none.
    ("grpc.http2.bdp_probe", 0),
    ("grpc.http2.lookahead_bytes", 4 << 20),
]
_WEEK_MS = 7 * 24 * 3600 * 1000
_PATIENT_OPTIONS = [
    *_SHARED_OPTIONS,
    # While keepalive is on, its timeout also limits how long TCP waits for an acknowledgement.
    ("grpc.keepalive_time_ms", _WEEK_MS),
    ("grpc.keepalive_timeout_ms", 5000),
    ("grpc.http2.ping_timeout_ms", _WEEK_MS),
]


@dataclass
class _Entry[ChannelT]:
    channel: ChannelT
    credentials: grpc.ChannelCredentials | None
    used_until: float = 0.0
    watches: WeakValueDictionary[int, object] = field(default_factory=WeakValueDictionary)
    """By their ids, the calls that are opening a watch, and the streams that watchers keep."""


class Channels[ChannelT]:
    """Opens channels on demand, and replaces them when the CA changes. The caller closes them."""

    def __init__(
        self,
        gateways: Gateways,
        open_plain: Callable[[str, Options], ChannelT],
        open_secure: Callable[[str, grpc.ChannelCredentials, Options], ChannelT],
    ) -> None:
        self._gateways, self._open_plain, self._open_secure = gateways, open_plain, open_secure
        self._lock = threading.Lock()
        self._current: dict[_Key, _Entry[ChannelT]] = {}
        self._retired: list[_Entry[ChannelT]] = []

    def get(self, call: Call) -> ChannelT:
        credentials, is_watch = self._gateways.credentials(), call.method == "Watch"
        with self._lock:
            keys = ((call.address, call.is_patient, number) for number in itertools.count())
            key = next(key for key in keys if not is_watch or self._has_room_for_watch(key))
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
            if is_watch:
                entry.watches[id(call)] = call
            return entry.channel

    def _has_room_for_watch(self, key: _Key) -> bool:
        return key not in self._current or len(self._current[key].watches) < _WATCHES_PER_CHANNEL_MAX

    def note_stream(self, call: Call, stream: object) -> None:
        """Counts the stream of a watch for its channel, until nothing refers to the stream."""
        with self._lock:
            for entry in self._current.values():
                if entry.watches.get(id(call)) is call:
                    del entry.watches[id(call)]
                    entry.watches[id(stream)] = stream

    def note_loss(self, call: Call, channel: ChannelT) -> None:
        """Retires the patient channel of a call without an answer, because no ping will find out that it is dead."""
        with self._lock:
            key = next((key for key, entry in self._current.items() if entry.channel is channel), None)
            if call.needs_supervision and key is not None:
                self._retired.append(self._current.pop(key))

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
