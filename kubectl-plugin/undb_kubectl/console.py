"""Serves a database's web console on a local port, logged in as the administrator.

    browser --HTTP, cookie--> Proxy --TLS, token--> kubectl port-forward --> planner

The token stays in this process. Other users of the machine can reach the port, so the browser must exchange a
single-use code for a cookie. The headers with which the console detects cross-site forms are passed on unchanged.
"""

import base64
import contextlib
import http.client
import os
import re
import secrets
import socket
import ssl
import subprocess
import sys
import threading
import webbrowser
from collections import deque
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from .failure import Exit, Failure
from .kube import TIMEOUT_SECONDS, Database, exit_code_of, mounted_files, name_of

CONSOLE_PORT = 7383
BODY_BYTES_MAX = 1 << 20
REQUEST_HEADERS = ("Accept", "Content-Type", "Host", "If-None-Match", "Origin", "Sec-Fetch-Site")
DROPPED_RESPONSE_HEADERS = {"connection", "content-length", "set-cookie", "transfer-encoding"}


class Tunnel:
    """A forwarded port of the planner, which is opened again after the planner's Pod has been replaced."""

    def __init__(self, database: Database) -> None:
        self.database = database
        self.lock = threading.Lock()
        self.process: subprocess.Popen[str] | None = None
        self.port = 0
        self.token = ""
        self.tls: ssl.SSLContext | None = None

    def ensure_open(self) -> None:
        with self.lock:
            if self.process is None or self.process.poll() is not None:
                self.open()

    def open(self) -> None:
        kubectl, namespace = self.database.kubectl, self.database.namespace
        pod = self.database.pod("planner")
        entries = kubectl.get("secret", f"{self.database.name}-admin", "-n", namespace)["data"]
        self.token, self.tls = base64.b64decode(entries["token"]).decode().strip(), None
        if "tls/ca.crt" in mounted_files(pod):
            self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            self.tls.load_verify_locations(cadata=base64.b64decode(entries["ca.crt"]).decode())
        self.process = subprocess.Popen(
            kubectl.command("port-forward", "-n", namespace, "--address=127.0.0.1", name_of(pod), f":{CONSOLE_PORT}"),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        line, lines = "", self.process.stdout or ()
        for line in lines:
            if match := re.match(r"Forwarding from 127\.0\.0\.1:(\d+)", line):
                self.port = int(match[1])
                # kubectl prints a line for each connection, and would block if nothing read them.
                threading.Thread(target=deque, args=(lines, 0), daemon=True).start()
                return
        self.process.wait()
        raise Failure(exit_code_of(line), f"kubectl port-forward failed: {line.strip()}")

    def close(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def request(self, method: str, path: str, headers: dict[str, str], body: bytes) -> http.client.HTTPResponse:
        self.ensure_open()
        connection = http.client.HTTPConnection("127.0.0.1", self.port)
        connection.sock = socket.create_connection(("127.0.0.1", self.port), TIMEOUT_SECONDS)
        if self.tls is not None:
            connection.sock = self.tls.wrap_socket(connection.sock, server_hostname=self.database.access_host)
        connection.request(method, path, body or None, {**headers, "Authorization": f"Bearer {self.token}"})
        return connection.getresponse()


class Proxy(ThreadingHTTPServer):
    def __init__(self, port: int, tunnel: Tunnel) -> None:
        super().__init__(("127.0.0.1", port), Handler)
        self.tunnel = tunnel
        self.login_path = f"/?login={secrets.token_urlsafe()}"
        self.unused_login = threading.Semaphore(1)
        # Browsers share cookies among the ports of a host, so the name includes the port.
        self.cookie = f"kubectl_undb_{self.server_port}={secrets.token_urlsafe()}"

    def server_bind(self) -> None:
        # The inherited method also looks up the host's name, which can take many seconds on macOS.
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self.socket.bind(self.server_address)
        self.server_port = self.socket.getsockname()[1]


def is_same_secret(given: str, secret: str) -> bool:
    return secrets.compare_digest(given.encode(), secret.encode())


class Handler(BaseHTTPRequestHandler):
    server: Proxy
    timeout = TIMEOUT_SECONDS

    def do_GET(self) -> None:
        cookies = self.headers.get("Cookie", "").split(";")
        is_logged_in = any(is_same_secret(cookie.strip(), self.server.cookie) for cookie in cookies)
        is_login = is_same_secret(self.path, self.server.login_path)
        length = self.headers.get("Content-Length", "0")
        if is_login and (is_logged_in or self.server.unused_login.acquire(blocking=False)):
            self.respond(303, [("Location", "/"), ("Set-Cookie", f"{self.server.cookie}; HttpOnly; SameSite=Lax")], b"")
        elif not is_logged_in:
            self.refuse(403, "Open the address that `kubectl undb console` printed. It works only once.")
        elif not re.fullmatch(r"[0-9]{1,9}", length) or int(length) > BODY_BYTES_MAX:
            self.refuse(413, f"A request can have at most {BODY_BYTES_MAX} bytes.")
        else:
            self.forward(self.rfile.read(int(length)))

    do_POST = do_GET

    def forward(self, body: bytes) -> None:
        headers = {name: self.headers[name] for name in REQUEST_HEADERS if name in self.headers}
        try:
            with self.server.tunnel.request(self.command, self.path, headers, body) as response:
                content = response.read()
        except (Failure, OSError, http.client.HTTPException) as error:
            self.refuse(502, f"The console cannot be reached: {error}. Reload this page to try again.")
            return
        kept = [(name, value) for name, value in response.getheaders() if name.lower() not in DROPPED_RESPONSE_HEADERS]
        self.respond(response.status, kept, content)

    def refuse(self, status: int, message: str) -> None:
        headers = [("Content-Type", "text/plain; charset=utf-8"), ("X-Content-Type-Options", "nosniff")]
        self.respond(status, headers, f"{message}\n".encode())

    def respond(self, status: int, headers: list[tuple[str, str]], content: bytes) -> None:
        with contextlib.suppress(ConnectionError):
            self.send_response_only(status)
            for name, value in [*headers, ("Content-Length", str(len(content)))]:
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(content)

    def log_message(self, format: str, *args: object) -> None:
        """Requests are not logged."""


def serve(database: Database, port: int, opens_browser: bool) -> int:
    """Serves until the user interrupts it."""
    tunnel = Tunnel(database)
    try:
        proxy = Proxy(port, tunnel)
    except OSError as error:
        raise Failure(Exit.LOCAL, f"cannot listen on port {port}: {error.strerror}; choose another --port") from None
    with proxy, contextlib.closing(tunnel), contextlib.suppress(KeyboardInterrupt):
        tunnel.ensure_open()
        url = f"http://127.0.0.1:{proxy.server_port}{proxy.login_path}"
        print(f"The console of {database} is open until you press Ctrl-C. Log in once at:", file=sys.stderr)
        print(url, flush=True)
        # Without a desktop, Python would start a text browser in this terminal.
        has_browser = sys.platform == "darwin" or {"BROWSER", "DISPLAY", "WAYLAND_DISPLAY"} & os.environ.keys()
        if opens_browser and has_browser:
            threading.Thread(target=webbrowser.open, args=(url,), daemon=True).start()
        proxy.serve_forever()
    return Exit.OK
