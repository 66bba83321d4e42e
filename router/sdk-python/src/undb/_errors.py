"""The client's exceptions."""

from undb._types import Record, Result
from undb.gateway.v1 import gateway_pb2 as pb


class UndbError(Exception):
    """The base class. Unless it is an `AmbiguousError`, an atomic write that raises it has changed nothing."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(code, message)
        self.code = code
        """A stable name, such as "TABLE_NOT_FOUND"."""
        self.message = message

    def __str__(self) -> str:
        return f"{self.code}: {self.message}"


class AmbiguousError(UndbError):
    """The write may or may not have been applied. Read the record before you repeat it."""


class UnavailableError(UndbError):
    """The call did not succeed within its timeout. It may succeed later."""


class QuotaExceededError(UnavailableError):
    """The table's quota does not allow the call within its timeout."""

    retry_after: float = 0.0
    """The seconds until the quota allows it."""


class ConflictError(UnavailableError):
    """Other writes kept changing what a transaction had read, until its timeout. It has changed nothing."""


class ConditionFailedError(UndbError):
    """A condition did not hold."""

    index: int = 0
    """The position of the mutation in its batch."""
    current: Record | None = None
    """The record that failed the condition. It has its value only with `return_previous`; see `Record.has_value`."""


class PartialWriteError(UndbError):
    """Some mutations of `write_many` failed. The code is that of the first."""

    outcomes: list[Result | UndbError]
    """The result or error of each mutation."""


class TableNotFoundError(UndbError):
    """The table does not exist."""


class TableExistsError(UndbError):
    """A table with this name exists already."""


class LockLostError(UndbError):
    """A lock has expired or passed to another client. A transaction that it fences has written nothing."""


class InvalidArgumentError(UndbError, ValueError):
    """The call itself is wrong."""


class TooLargeError(InvalidArgumentError):
    """A key, value or batch exceeds a limit."""


class UnauthenticatedError(UndbError):
    """The token is missing, wrong, revoked or expired."""


class PermissionDeniedError(UndbError):
    """The user has no right to the table or key, or the proxy does not serve the table."""


class NotAnIntegerError(UndbError):
    """An increment found a value that is not a decimal integer."""


class IntegerOverflowError(UndbError):
    """The sum of an increment does not fit into 64 bits."""


class WrongKindError(UndbError):
    """The record belongs to a Redis type that does not allow the operation."""


class NotSupportedError(UndbError):
    """The table or the cluster does not support the call."""


class NotPrimaryError(UndbError):
    """Another site must serve the call."""


class CursorExpiredError(UndbError):
    """The changes after a watcher's cursor are no longer known. Watch again with `from_start`."""


class SnapshotExpiredError(UndbError):
    """The snapshot was closed, has reached a limit, or was lost. Open a new one, and repeat all its reads."""


class FullError(UndbError):
    """The table or the stores have no space left. Deletes still work."""


class ClosedError(UndbError):
    """The client or watcher was closed, or the transaction has ended."""


_BY_CODE: dict[str, type[UndbError]] = {
    "CURSOR_EXPIRED": CursorExpiredError,
    "DISK_FULL": FullError,
    "INVALID_ARGUMENT": InvalidArgumentError,
    "NOT_AN_INTEGER": NotAnIntegerError,
    "NOT_PRIMARY": NotPrimaryError,
    "NOT_SUPPORTED": NotSupportedError,
    "OVERFLOW": IntegerOverflowError,
    "PERMISSION_DENIED": PermissionDeniedError,
    "SNAPSHOT_EXPIRED": SnapshotExpiredError,
    "TABLE_FULL": FullError,
    "TABLE_NOT_FOUND": TableNotFoundError,
    "TOO_LARGE": TooLargeError,
    "UNAUTHENTICATED": UnauthenticatedError,
    "WRONG_KIND": WrongKindError,
}


def from_message(error: pb.Error) -> UndbError:
    if error.code == "QUOTA_EXCEEDED":
        exceeded = QuotaExceededError(error.code, error.message)
        exceeded.retry_after = error.retry_after_ms / 1000
        return exceeded
    if error.kind == pb.Error.KIND_RETRY:
        return UnavailableError(error.code, error.message)
    return _BY_CODE.get(error.code, UndbError)(error.code, error.message)


def invalid(message: str) -> InvalidArgumentError:
    return InvalidArgumentError("INVALID_ARGUMENT", message)


def closed(what: str) -> ClosedError:
    return ClosedError("CLOSED", f"the {what} is closed")


def check_size(what: str, size: int, limit: int) -> None:
    if size > limit:
        raise TooLargeError("TOO_LARGE", f"too many {what}: {size}; the limit is {limit}")
