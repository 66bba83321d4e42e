"""The plugin's own errors. They use the exit codes of `undb`."""

from enum import IntEnum


class Exit(IntEnum):
    OK = 0
    USAGE = 2
    UNREACHABLE = 3
    DENIED = 4
    NOT_FOUND = 5
    AMBIGUOUS = 8
    UNSUPPORTED = 9
    PARTIAL = 10
    LOCAL = 11
    INTERRUPTED = 130


class Failure(Exception):
    def __init__(self, code: Exit, message: str) -> None:
        super().__init__(message)
        self.code = code
