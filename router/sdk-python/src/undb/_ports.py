"""Recognises the port of another protocol."""

import socket
import ssl
from contextlib import suppress

_TIMEOUT = 1.0
# This is the connection preface and an empty SETTINGS frame.
_HTTP2_GREETING = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0"
# It offers the versions 5.0 to 5.4.
_BOLT_GREETING = b"\x60\x60\xb0\x17\0\4\4\5" + bytes(12)


def other_protocol(address: str, uses_tls: bool, ca: bytes | None) -> str | None:
    """Returns "Redis", "HTTP" or "Bolt" if a server speaks that protocol, and does not speak HTTP/2. It blocks.

    The result is empty for any other endpoint, and `None` if the probe has timed out, as it can on a busy machine.
    """
    try:
        # Bolt and HTTP/1 servers hang up on the first greeting. Both answer the second, HTTP with an error.
        reply = _reply(address, uses_tls, ca, _HTTP2_GREETING) or _reply(address, uses_tls, ca, _BOLT_GREETING)
    except TimeoutError:
        return None
    except OSError, ValueError:
        return ""
    if reply[:2] == b"\0\0" and reply[3:] == b"\5":
        return "Bolt"
    return "HTTP" if reply == b"HTTP" else "Redis" if reply.startswith(b"-") else ""


def _reply(address: str, uses_tls: bool, ca: bytes | None, greeting: bytes) -> bytes:
    """Returns the first bytes of the reply. The greetings contain no secret."""
    with _connect(address, uses_tls, ca) as connection:
        connection.sendall(greeting)
        try:
            return connection.recv(4)
        except ConnectionResetError:
            return b""


def _connect(address: str, uses_tls: bool, ca: bytes | None) -> socket.socket:
    host, _, port = address.rpartition(":")
    host = host.strip("[]")
    if uses_tls:
        context = ssl.create_default_context(cadata=None if ca is None else ca.decode("ascii", "ignore"))
        context.set_alpn_protocols(["h2", "http/1.1"])
        # The Redis port can be without TLS in a cluster that has it.
        with suppress(ssl.SSLError, ConnectionError), socket.create_connection((host, int(port)), _TIMEOUT) as plain:
            return context.wrap_socket(plain, server_hostname=host)
    return socket.create_connection((host, int(port)), _TIMEOUT)
