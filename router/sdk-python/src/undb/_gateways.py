"""What the calls of one client share: its endpoints, credentials, clock and retry budget."""

import math
import os
import random
import re
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TypedDict

import grpc

from undb._errors import invalid

BACKOFF_MAX = 0.5
_RELOAD_SECONDS = 1.0
# A reported time that is earlier by less than this was only delayed on its way.
_REPORT_DELAY_MAX = 0.2


class ClientOptions(TypedDict, total=False):
    """The keywords of a client."""

    token: str | None
    """A token of the cluster or of a user."""
    token_file: str | os.PathLike[str] | None
    """A file with the token, such as the projected token of a ServiceAccount. It is reloaded every second."""
    ca_file: str | os.PathLike[str] | None
    """A PEM file with the cluster's CA. It turns TLS on, and is reloaded every second."""
    tls: bool
    """Turns TLS on with the system's CAs."""
    timeout: float
    """The seconds for one call, with all its retries. The default is 10."""


@dataclass(eq=False)
class Endpoint:
    address: str
    has_answered: bool = False
    has_ever_answered: bool = False


def check_timeout(timeout: float) -> float:
    if not 0 < timeout < math.inf:
        raise invalid("a timeout must be a positive number of seconds")
    return timeout


def _read(path: str | os.PathLike[str], what: str) -> bytes:
    try:
        return Path(path).read_bytes()
    except OSError as error:
        raise invalid(f"cannot read {what}: {error}") from error


def _bearer(token: str) -> tuple[tuple[str, str], ...]:
    if not (token.isascii() and token.isprintable()):
        raise invalid("the token must be one line of printable ASCII characters")
    return (("authorization", f"Bearer {token}"),) if token else ()


class Gateways:
    """The client uses one endpoint at a time, and moves to the next when that one fails."""

    def __init__(self, endpoints: str | Sequence[str], options: ClientOptions) -> None:
        if unknown := options.keys() - ClientOptions.__optional_keys__:
            raise TypeError(f"Client got an unexpected keyword argument {min(unknown)!r}")
        addresses = endpoints.split(",") if isinstance(endpoints, str) else endpoints
        self.endpoints = [Endpoint(address.strip()) for address in addresses]
        for endpoint in self.endpoints or [Endpoint("")]:
            parts = re.fullmatch(r"[^/\s]+:([0-9]{1,5})", endpoint.address)
            if not parts or int(parts[1]) > 65535:
                raise invalid(f"the endpoint {endpoint.address!r} is not HOST:PORT, as in 127.0.0.1:7384")
        self.current = random.choice(self.endpoints)
        self.timeout = check_timeout(options.get("timeout", 10.0))
        self.is_closed = False

        self._lock = threading.Lock()
        self._credentials = grpc.ssl_channel_credentials() if options.get("tls") else None
        self._ca_file, self._reload_ca_at = options.get("ca_file"), 0.0
        self.ca: bytes | None = None
        self.credentials()
        token, self._token_file = options.get("token"), options.get("token_file")
        if token and self._token_file is not None:
            raise invalid("give token or token_file, not both")
        self._metadata, self._reload_at = _bearer((token or "").strip()), 0.0
        self.metadata()

        self._offset = time.time() - time.monotonic()
        self._retries, self._refilled = 100.0, time.monotonic()

    def credentials(self) -> grpc.ChannelCredentials | None:
        """Returns a new object once the CA file has changed."""
        with self._lock:
            if self._ca_file is not None and time.monotonic() >= self._reload_ca_at:
                try:
                    if b"-----BEGIN CERTIFICATE-----" not in (ca := _read(self._ca_file, "ca_file")):
                        raise invalid(f"{self._ca_file} contains no certificate in PEM format")
                    if ca != self.ca:
                        self.ca, self._credentials = ca, grpc.ssl_channel_credentials(ca)
                except ValueError:
                    # The file may be in the middle of its replacement.
                    if self.ca is None:
                        raise
                self._reload_ca_at = time.monotonic() + _RELOAD_SECONDS
            return self._credentials

    def metadata(self) -> tuple[tuple[str, str], ...]:
        """A token file can hold several tokens during a rotation, and the first is sent."""
        if self._token_file is not None and time.monotonic() >= self._reload_at:
            try:
                lines = _read(self._token_file, "token_file").decode("utf-8-sig", "replace").strip().splitlines()
                if not lines:
                    raise invalid(f"the token file {self._token_file} is empty")
                self._metadata = _bearer(lines[0].strip())
            except ValueError:
                # The file may be in the middle of its replacement.
                if not self._metadata:
                    raise
            self._reload_at = time.monotonic() + _RELOAD_SECONDS
        return self._metadata

    def leave(self, failed: Endpoint) -> None:
        """Calls that fail together move on only once."""
        with self._lock:
            if self.current is failed:
                self.current = self.endpoints[(self.endpoints.index(failed) + 1) % len(self.endpoints)]

    def observe_time(self, now_ms: int) -> None:
        offset = now_ms / 1000 - time.monotonic()
        if not 0 < self._offset - offset < _REPORT_DELAY_MAX:
            self._offset = offset

    def now_ms(self) -> int:
        """Returns the cluster's time, so that idempotency keys do not depend on this machine's clock."""
        return int((self._offset + time.monotonic()) * 1000)

    def note_success(self) -> None:
        with self._lock:
            self._retries += 0.1

    def pace(self, planned: float) -> float:
        """Allows one retry for every ten successes, and ten more each second. Beyond that, retries slow down."""
        with self._lock:
            now = time.monotonic()
            self._retries, self._refilled = min(self._retries + (now - self._refilled) * 10, 1000.0), now
            if self._retries < 1:
                return max(planned, BACKOFF_MAX)
            self._retries -= 1
            return planned
