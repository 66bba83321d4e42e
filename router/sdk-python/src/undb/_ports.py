"""Recognises the port of another protocol."""

from __future__ import annotations

import socket
import ssl
from contextlib import ExitStack

_TIMEOUT = 0.5
# This is the connection preface and an empty SETTINGS frame.
_HTTP2_GREETING = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0"


def other_protocol(address: str, uses_tls: bool, ca: bytes | None) -> str | None:
    """Returns "Redis" or "HTTP" if a server speaks that protocol, and does not speak HTTP/2. It blocks."""
    try:
        # An HTTP/1 server can hang up on that greeting, but answers a bad request.
        reply = _reply(address, uses_tls, ca, _HTTP2_GREETING) or _reply(address, uses_tls, ca, b"PING\r\n\r\n")
    except (OSError, ValueError):
        return None
    return "HTTP" if reply.startswith(b"HTTP/") else "Redis" if reply.startswith((b"-", b"+PONG")) else None


def _reply(address: str, uses_tls: bool, ca: bytes | None, greeting: bytes) -> bytes:
    host, _, port = address.rpartition(":")
    host = host.strip("[]")
    with ExitStack() as stack:
        connection = stack.enter_context(socket.create_connection((host, int(port)), _TIMEOUT))
        if uses_tls:
            context = ssl.create_default_context(cadata=None if ca is None else ca.decode("ascii", "ignore"))
            context.set_alpn_protocols(["h2", "http/1.1"])
            connection = stack.enter_context(context.wrap_socket(connection, server_hostname=host))
        connection.sendall(greeting)
        try:
            return connection.recv(16)
        except ConnectionResetError:
            return b""
