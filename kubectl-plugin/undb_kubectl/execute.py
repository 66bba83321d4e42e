"""Runs an `undb` command in a Pod, as if it ran on this machine.

kubectl can exit with 0 after a lost connection, so the exit code comes from a message at the end of the output.
"""

import codecs
import contextlib
import errno
import fcntl
import os
import re
import select
import signal
import subprocess
import sys
import termios
import threading
import tty
from dataclasses import dataclass
from typing import IO

from . import commands, messages, repair_file
from .commands import Command
from .failure import Exit, Failure
from .kube import CONTAINER, Database, Object, exit_code_of, mounted_files, name_of
from .repair_file import RepairFile

# kubectl reports the command's exit code with this line. Without it, a non-zero code is kubectl's own.
TERMINATED = re.compile(rb"command terminated with exit code \d+\r?\n$")
NOT_STARTED = re.compile(r"Error from server|unable to upgrade connection|Unable to connect|connection to the server")
# A command that has panicked or was killed has this code or a higher one, and cannot end its output.
CRASHED = 101
CHUNK_BYTES = 1 << 16
CONTROL_CHARACTER = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]")


def exec_arguments(
    database: Database, pod: Object, command: Command, *options: str, mark: str | None = None
) -> list[str]:
    """Returns the arguments of kubectl that run the command in the Pod, connected to the database."""
    files = mounted_files(pod)
    if command.connects and command.name == "resp":
        router = database.shared_router()
        running_tls = router.get("status", {}).get("proxyTls", False)
        has_tls = "tls/ca.crt" in files and router["spec"].get("proxy", {}).get("tls", {}).get("enabled", running_tls)
        host = f"{name_of(router)}-proxy.{database.namespace}.svc"
        command = command.with_defaults(commands.redis_connection(host, has_tls))
    elif command.connects:
        command = command.with_defaults(commands.connection(database.access_host, files))
    if command.connects and command.name in ("mode", "allow") and os.environ.get("USER"):
        command = command.with_defaults({"--who": os.environ["USER"]})
    program = ["/undb", f"{messages.MARK_FLAG}={mark}"] if mark else ["/undb"]
    if "-i" in options and command.may_store_input:
        program.append("--chunked-stdin")
    return ["exec", *options, "-n", database.namespace, name_of(pod), "-c", CONTAINER, "--", *program, *command.words()]


def warn(text: str) -> None:
    print(f"kubectl undb: warning: {text}", file=sys.stderr)


def run(database: Database, pod: Object, command: Command) -> int:
    """Returns the command's exit code."""
    mark = messages.new_mark()
    with contextlib.ExitStack() as stack:
        file = None if command.local_file is None else stack.enter_context(open_input(command.local_file))
        served = None
        if command.repair_file is not None:
            open_file = repair_file.for_repair if command.name == "link repair" else repair_file.for_replay
            served = stack.enter_context(open_file(command.repair_file))
        # With a terminal, Ctrl-C reaches the command, and `undb` escapes the data that it prints.
        has_terminal = not (file or served) and all(os.isatty(descriptor) for descriptor in (0, 1, 2))
        options = ["-it"] if has_terminal else ["-i"] if file or served or not os.isatty(0) else []
        if "-i" in options and command.may_store_input:
            file = stack.enter_context(in_chunks(file.fileno() if file else 0))
        arguments = exec_arguments(database, pod, command, *options, mark=mark)
        output, write_end = open_terminal() if has_terminal else os.pipe()
        stack.callback(os.close, output)
        process = subprocess.Popen(
            database.kubectl.command(*arguments),
            stdin=subprocess.PIPE if served else file,
            stdout=write_end,
            stderr=subprocess.PIPE,
        )
        os.close(write_end)
        stack.callback(process.kill)
        errors = Errors()
        printer = threading.Thread(target=errors.copy, args=(process.stderr,), daemon=True)
        printer.start()
        try:
            reported = relay(output, mark, served, process.stdin, escapes=os.isatty(1) and not has_terminal)
            code = process.wait()
            printer.join()
        except BrokenPipeError:
            return 128 + signal.SIGPIPE
        except KeyboardInterrupt:
            message = f"interrupted; the command may still be running in Pod {name_of(pod)}"
            raise Failure(Exit.INTERRUPTED, message) from None
    if reported is not None:
        if reported != code:
            warn("the connection was lost after the command had ended; its messages may be incomplete")
        return reported
    return unconfirmed_exit_code(command, code, errors)


def unconfirmed_exit_code(command: Command, code: int, errors: Errors) -> int:
    """Judges kubectl's exit code when the command has not sent its own."""
    if code < 0:
        return 128 - code
    if code == 0 or errors.has_exit_code:
        if code >= CRASHED:
            return code
    # For `undb`, the code 1 means that a key does not exist, so a failure of kubectl must have another.
    elif NOT_STARTED.search(errors.last_line) or exit_code_of(errors.last_line) == Exit.DENIED:
        raise Failure(exit_code_of(errors.last_line), "kubectl exec failed, and the command did not run")
    state = "the command may or may not have run, and its output is incomplete"
    if command.repair_file is not None:
        state = f"keep {command.repair_file}, and run the same command again"
    raise Failure(Exit.AMBIGUOUS, f"the connection to the Pod was lost; {state}")


def open_terminal() -> tuple[int, int]:
    """Like `os.pipe`, but kubectl sees a terminal of the same size as ours."""
    read_end, write_end = os.openpty()
    tty.setraw(write_end)
    fcntl.ioctl(write_end, termios.TIOCSWINSZ, fcntl.ioctl(1, termios.TIOCGWINSZ, bytes(8)))
    return read_end, write_end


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


@dataclass
class Errors:
    """What kubectl's standard error has shown."""

    has_exit_code: bool = False
    last_line: str = ""

    def copy(self, source: IO[bytes]) -> None:
        for line in source:
            shown, count = TERMINATED.subn(b"", line)
            self.has_exit_code |= count > 0
            self.last_line = shown.decode(errors="replace")
            # kubectl would block if this thread stopped reading.
            with contextlib.suppress(OSError):
                write_all(2, shown)


def relay(output: int, mark: str, served: RepairFile | None, answers: IO[bytes] | None, escapes: bool) -> int | None:
    """Prints the command's output and answers its requests. Returns the exit code that it sends, if any.

    `escapes` is for a terminal that `undb` does not know about, so that stored data cannot control it.
    """
    code, decoder = None, codecs.getincrementaldecoder("utf-8")("backslashreplace")
    for item in messages.split(lambda: read_some(output), mark):
        if isinstance(item, bytes):
            write_all(1, escaped(decoder.decode(item)) if escapes else item)
        elif item.verb == "exit":
            code = item.number
            if answers:
                answers.close()
        elif served and answers:
            answer = served.answer(item)
            # If kubectl has ended, the exit message will be missing.
            with contextlib.suppress(BrokenPipeError):
                write_all(answers.fileno(), len(answer).to_bytes(4, "big") + answer)
        else:
            raise Failure(Exit.UNSUPPORTED, f"the command sent the unexpected request {item.verb!r}")
    write_all(1, escaped(decoder.decode(b"", final=True)))
    return code


def escaped(text: str) -> bytes:
    return CONTROL_CHARACTER.sub(lambda match: f"\\x{ord(match[0]):02x}", text).encode()


def read_some(descriptor: int) -> bytes:
    try:
        return os.read(descriptor, CHUNK_BYTES)
    except OSError as error:
        # Linux reports the end of a terminal's output in this way.
        if error.errno == errno.EIO:
            return b""
        raise


def write_all(descriptor: int, content: bytes) -> None:
    rest = memoryview(content)
    while rest:
        try:
            rest = rest[os.write(descriptor, rest) :]
        except BlockingIOError:
            select.select([], [descriptor], [])
