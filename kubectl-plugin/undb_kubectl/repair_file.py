"""The local file that `link repair` appends to, and that `link replay` reads, from a Pod."""

import contextlib
import fcntl
import os
import shutil
import stat
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass

from .failure import Exit, Failure
from .messages import Message

READ_BYTES = 4 << 20


@dataclass(frozen=True)
class RepairFile:
    path: str
    descriptor: int
    verb: str
    """The only request that the command may make."""

    def answer(self, request: Message) -> bytes:
        """The repair overwrites its records as soon as it has the answer to an append."""
        if request.verb != self.verb:
            raise Failure(Exit.UNSUPPORTED, f"the command sent the unexpected request {request.verb!r}")
        try:
            if request.verb == "read":
                return os.pread(self.descriptor, READ_BYTES, request.number)
            append(self.descriptor, request.content)
            return b""
        except OSError as error:
            advice = "nothing is lost; fix this, and run the command again with the same file"
            raise Failure(Exit.LOCAL, f"{self.path}: {error.strerror}; {advice}") from None


@contextlib.contextmanager
def for_repair(path: str) -> Iterator[RepairFile]:
    if path == "-" or (os.path.exists(path) and (not os.path.isfile(path) or is_own_output(path))):
        why = "records are overwritten only once they are on your disk"
        raise Failure(Exit.USAGE, f"--save needs a regular file that is not the command's output, because {why}")
    with open(path, "a+b", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
        descriptor = file.fileno()
        lock(path, descriptor, fcntl.LOCK_EX)
        # A crash of this machine may have cut off the last line.
        size = os.fstat(descriptor).st_size
        if size and os.pread(descriptor, 1, size - 1) != b"\n":
            append(descriptor, b"\n")
        # The name must survive a power failure too.
        directory = os.open(os.path.dirname(os.path.realpath(path)), os.O_RDONLY)
        try:
            os.fsync(directory)
        finally:
            os.close(directory)
        yield RepairFile(path, descriptor, "append")


@contextlib.contextmanager
def for_replay(path: str) -> Iterator[RepairFile]:
    """Copies a pipe into a temporary file, because a replay reads its input twice."""
    with open(os.dup(0) if path == "-" else path, "rb") as file:
        if stat.S_ISREG(os.fstat(file.fileno()).st_mode):
            lock(path, file.fileno(), fcntl.LOCK_SH)
            yield RepairFile(path, file.fileno(), "read")
            return
        with tempfile.TemporaryFile() as copy:
            shutil.copyfileobj(file, copy)
            copy.flush()
            yield RepairFile(path, copy.fileno(), "read")


def is_own_output(path: str) -> bool:
    return any(os.path.samestat(os.stat(path), os.fstat(descriptor)) for descriptor in (1, 2))


def lock(path: str, descriptor: int, mode: int) -> None:
    try:
        fcntl.flock(descriptor, mode | fcntl.LOCK_NB)
    except BlockingIOError:
        raise Failure(Exit.LOCAL, f"another repair or replay is using {path}; wait until it has ended") from None


def append(descriptor: int, content: bytes) -> None:
    """Makes all of the content durable, or leaves none of it in the file."""
    size, rest = os.fstat(descriptor).st_size, memoryview(content)
    try:
        while rest:
            rest = rest[os.write(descriptor, rest) :]
        os.fsync(descriptor)
    except BaseException:
        os.ftruncate(descriptor, size)
        raise
    if sys.platform == "darwin":
        # On macOS, fsync leaves data in the drive's cache. Network file systems do not support this call.
        with contextlib.suppress(OSError):
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
