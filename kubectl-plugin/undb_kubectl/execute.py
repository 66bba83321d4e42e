"""Runs an `undb` command in a Pod, as if it ran on this machine."""

from __future__ import annotations

import codecs
import contextlib
import os
import re
import subprocess
import sys
import threading
from io import BufferedReader
from typing import IO, cast

from . import commands
from .commands import Command
from .failure import Exit, Failure
from .kube import CONTAINER, Database, Object, exit_code_of, mounted_files, name_of

# kubectl reports the command's exit code with this line. Without it, a non-zero code is kubectl's own.
TERMINATED = re.compile(rb"command terminated with exit code \d+\r?\n$")
NOT_STARTED = re.compile(r"Error from server|unable to upgrade connection|Unable to connect|connection to the server")
CHUNK_BYTES = 1 << 16
CONTROL_CHARACTER = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]")


def exec_arguments(database: Database, pod: Object, command: Command, *options: str) -> list[str]:
    """Returns the arguments of kubectl that run the command in the Pod, connected to the database."""
    files = mounted_files(pod)
    if command.connects and command.name == "resp":
        router = database.shared_router()
        has_tls = "tls/ca.crt" in files and router["spec"].get("proxy", {}).get("tls", {}).get("enabled", False)
        host = f"{name_of(router)}-proxy.{database.namespace}.svc"
        command = command.with_defaults(commands.redis_connection(host, has_tls))
    elif command.connects:
        command = command.with_defaults(commands.connection(database.access_host, files))
    if command.connects and command.name in ("mode", "allow") and os.environ.get("USER"):
        command = command.with_defaults({"--who": os.environ["USER"]})
    program = ["/undb", "--chunked-stdin"] if "-i" in options and command.may_store_input else ["/undb"]
    return ["exec", *options, "-n", database.namespace, name_of(pod), "-c", CONTAINER, "--", *program, *command.words()]


def run(database: Database, pod: Object, command: Command) -> int:
    """Returns the command's exit code."""
    with contextlib.ExitStack() as stack:
        file = None if command.local_file is None else stack.enter_context(open_input(command.local_file))
        # With a terminal, Ctrl-C reaches the command, and `undb` escapes the data that it prints.
        has_terminal = file is None and all(os.isatty(descriptor) for descriptor in (0, 1, 2))
        options = ["-it"] if has_terminal else ["-i"] if file or not os.isatty(0) else []
        if "-i" in options and command.may_store_input:
            file = stack.enter_context(in_chunks(file.fileno() if file else 0))
        process = subprocess.Popen(
            database.kubectl.command(*exec_arguments(database, pod, command, *options)),
            stdin=file,
            stdout=subprocess.PIPE if os.isatty(1) and not has_terminal else None,
            stderr=subprocess.PIPE,
        )
        stack.callback(process.kill)
        try:
            return wait(process)
        except KeyboardInterrupt:
            message = f"interrupted; the command may still be running in Pod {name_of(pod)}"
            raise Failure(Exit.INTERRUPTED, message) from None


def in_chunks(source: int) -> IO[bytes]:
    """Returns a pipe with the input in chunks. The last one is empty, so `undb` notices input that is cut off."""
    read_end, write_end = os.pipe()

    def send() -> None:
        # After a read error, the command misses the last chunk and fails.
        with contextlib.suppress(OSError), open(write_end, "wb") as pipe:
            while chunk := os.read(source, CHUNK_BYTES):
                pipe.write(len(chunk).to_bytes(4, "big") + chunk)
                pipe.flush()
            pipe.write(bytes(4))

    threading.Thread(target=send, daemon=True).start()
    return open(read_end, "rb")


def open_input(path: str) -> IO[bytes]:
    try:
        return open(path, "rb")
    except IsADirectoryError:
        raise Failure(Exit.UNSUPPORTED, f"{path} is a directory; only one file can be sent to the Pod") from None
    except OSError as error:
        raise Failure(Exit.LOCAL, f"cannot read {path}: {error.strerror}") from None


def wait(process: subprocess.Popen[bytes]) -> int:
    printer = threading.Thread(target=print_escaped, args=(process.stdout,), daemon=True)
    printer.start()
    has_ended, last_line = False, b""
    for line in process.stderr or ():
        last_line, count = TERMINATED.subn(b"", line)
        has_ended = has_ended or count > 0
        sys.stderr.buffer.write(last_line)
        sys.stderr.buffer.flush()
    code = process.wait()
    printer.join()
    if code < 0:
        return 128 - code
    # For `undb`, the code 1 means that a key does not exist, so a failure of kubectl must have another.
    if code == 0 or has_ended:
        return code
    error = last_line.decode(errors="replace")
    if NOT_STARTED.search(error) or exit_code_of(error) == Exit.DENIED:
        raise Failure(exit_code_of(error), "kubectl exec failed, and the command did not run")
    raise Failure(Exit.AMBIGUOUS, "kubectl exec failed, and the command may or may not have run")


def print_escaped(output: IO[bytes] | None) -> None:
    """Copies output to a terminal that `undb` does not know about, so that stored data cannot control it."""
    if output is None:
        return
    for text in codecs.iterdecode(iter(cast(BufferedReader, output).read1, b""), "utf-8", "backslashreplace"):
        sys.stdout.buffer.write(CONTROL_CHARACTER.sub(lambda match: f"\\x{ord(match[0]):02x}", text).encode())
        sys.stdout.buffer.flush()
