package undb

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"undb.io/sdk-go/internal/pb"
)

// Test for these errors with [errors.Is].
var (
	// ErrNotFound means that there is no record with the key.
	ErrNotFound = errors.New("undb: there is no record with this key")
	// ErrConditionFailed means that a condition did not hold. See [ConditionError].
	ErrConditionFailed = errors.New("undb: a condition does not hold")
	// ErrAmbiguous means that a write may or may not have been applied. Read the record before you repeat the write.
	ErrAmbiguous = errors.New("undb: the write may have been applied")
	// ErrUnavailable means that nothing was changed, and that the same call may succeed later.
	ErrUnavailable = errors.New("undb: the cluster is unavailable")
	// ErrQuotaExceeded means that the table's quota does not allow the call before its deadline.
	ErrQuotaExceeded = errors.New("undb: the table is at its quota")
	// ErrTableNotFound means that the table does not exist.
	ErrTableNotFound = errors.New("undb: the table does not exist")
	// ErrTableExists means that a table with this name exists already.
	ErrTableExists = errors.New("undb: the table exists")
	// ErrLocked means that another client holds the lock.
	ErrLocked = errors.New("undb: another client holds the lock")
	// ErrLockLost means that a lock has expired or passed to another client. A transaction that it fences has written nothing.
	ErrLockLost = errors.New("undb: the lock is no longer held")
	// ErrInvalidArgument means that the call itself is wrong.
	ErrInvalidArgument = errors.New("undb: an argument is invalid")
	// ErrTooLarge means that a key, value or batch exceeds a limit.
	ErrTooLarge = errors.New("undb: the request is too large")
	// ErrUnauthenticated means that the token is missing, wrong, revoked or expired.
	ErrUnauthenticated = errors.New("undb: the client is not authenticated")
	// ErrPermissionDenied means that the user has no right to the table or key.
	ErrPermissionDenied = errors.New("undb: permission is denied")
	// ErrNotAnInteger means that an increment found a value that is not a decimal integer.
	ErrNotAnInteger = errors.New("undb: the value is not an integer")
	// ErrOverflow means that the sum of an increment does not fit into an int64.
	ErrOverflow = errors.New("undb: the sum is out of range")
	// ErrWrongKind means that the record belongs to a Redis type that does not allow the operation.
	ErrWrongKind = errors.New("undb: the record has another kind")
	// ErrNotSupported means that the table or the cluster does not support the call.
	ErrNotSupported = errors.New("undb: the call is not supported")
	// ErrNotPrimary means that another site must serve the call. See [Config.Sites].
	ErrNotPrimary = errors.New("undb: another site is the primary")
	// ErrCursorExpired means that the changes after a watch's cursor are no longer known. Watch again from the start.
	ErrCursorExpired = errors.New("undb: the cursor has expired")
	// ErrSnapshotExpired means that a snapshot can no longer answer a read. Repeat all its reads in a new snapshot.
	ErrSnapshotExpired = errors.New("undb: the snapshot has expired")
	// ErrFull means that the table or the stores have no space left. Deletes still work.
	ErrFull = errors.New("undb: there is no space left")
	// ErrClosed means that the client or watcher was closed.
	ErrClosed = errors.New("undb: the client is closed")
)

var sentinels = map[pb.ErrorCode]error{
	pb.ErrorCode_AMBIGUOUS:         ErrAmbiguous,
	pb.ErrorCode_QUOTA_EXCEEDED:    ErrQuotaExceeded,
	pb.ErrorCode_TABLE_NOT_FOUND:   ErrTableNotFound,
	pb.ErrorCode_ALREADY_EXISTS:    ErrTableExists,
	pb.ErrorCode_INVALID_ARGUMENT:  ErrInvalidArgument,
	pb.ErrorCode_TOO_LARGE:         ErrTooLarge,
	pb.ErrorCode_UNAUTHENTICATED:   ErrUnauthenticated,
	pb.ErrorCode_PERMISSION_DENIED: ErrPermissionDenied,
	pb.ErrorCode_NOT_AN_INTEGER:    ErrNotAnInteger,
	pb.ErrorCode_OVERFLOW:          ErrOverflow,
	pb.ErrorCode_WRONG_KIND:        ErrWrongKind,
	pb.ErrorCode_NOT_SUPPORTED:     ErrNotSupported,
	pb.ErrorCode_NOT_PRIMARY:       ErrNotPrimary,
	pb.ErrorCode_CURSOR_EXPIRED:    ErrCursorExpired,
	pb.ErrorCode_SNAPSHOT_EXPIRED:  ErrSnapshotExpired,
	pb.ErrorCode_DISK_FULL:         ErrFull,
	pb.ErrorCode_TABLE_FULL:        ErrFull,
}

// Error is an error with a stable code. If a context ended the call, the error wraps the context's error.
type Error struct {
	// Code is a stable name, such as "TABLE_NOT_FOUND".
	Code    string
	Message string
	// RetryAfter is how long a quota will still refuse the call.
	RetryAfter time.Duration

	code      pb.ErrorCode
	retryable bool
	cause     error
	// isUnreachable is set if no endpoint of the cluster has accepted a connection.
	isUnreachable bool
}

func (e *Error) Error() string { return "undb: " + e.Code + ": " + e.Message }

// Unwrap returns the error of the context that ended the call, or [ErrLockLost], if there is one.
func (e *Error) Unwrap() error { return e.cause }

// Is reports whether the error matches one of the package's error values.
func (e *Error) Is(target error) bool {
	return target == sentinels[e.code] || (target == ErrUnavailable && e.retryable)
}

// ConditionError says which condition of a write did not hold. Nothing was changed.
type ConditionError struct {
	// Index is the position of the mutation in its batch.
	Index int
	// Current is the record that failed the condition, or nil. It has its value only with [ReturnPrevious].
	Current *Record
}

func (e *ConditionError) Error() string {
	return fmt.Sprintf("undb: the condition of mutation %d does not hold", e.Index)
}

// Unwrap returns [ErrConditionFailed].
func (e *ConditionError) Unwrap() error { return ErrConditionFailed }

func newError(code pb.ErrorCode, format string, args ...any) *Error {
	retryable := code > 0 && code < pb.ErrorCode_AMBIGUOUS
	return &Error{Code: code.String(), Message: fmt.Sprintf(format, args...), code: code, retryable: retryable}
}

func invalid(format string, args ...any) *Error {
	return newError(pb.ErrorCode_INVALID_ARGUMENT, format, args...)
}

func unavailable(format string, args ...any) *Error {
	return newError(pb.ErrorCode_UNAVAILABLE, format, args...)
}

func tableNotFound(name string) *Error {
	return newError(pb.ErrorCode_TABLE_NOT_FOUND, "table %q does not exist", name)
}

func invalidResponse() *Error {
	return newError(pb.ErrorCode_INTERNAL, "a store sent an invalid response")
}

// expired is the error of a call that was ended by its deadline or context, and changed nothing.
func expired(cause error, last string) *Error {
	err := newError(pb.ErrorCode_DEADLINE_EXCEEDED, "%v; the last attempt: %s", cause, last)
	err.retryable, err.cause = true, cause
	if errors.Is(cause, context.Canceled) {
		err.Code = "CANCELLED"
	}
	return err
}

func checkSize(what string, size, limit int) error {
	if size > limit {
		return newError(pb.ErrorCode_TOO_LARGE, "too many %s: %d; the limit is %d", what, size, limit)
	}
	return nil
}

// mayBeApplied reports whether a store's error leaves the outcome of a write open.
func mayBeApplied(code pb.ErrorCode) bool {
	return code >= pb.ErrorCode_AMBIGUOUS && code < pb.ErrorCode_INVALID_ARGUMENT
}

func fromWire(sent *pb.Error) *Error {
	code, message := sent.GetCode(), sent.GetMessage()
	if message == "" {
		message = strings.ToLower(code.String())
	}
	if sent.GetLogInAgain() || code == pb.ErrorCode_DEADLINE_EXCEEDED {
		code = pb.ErrorCode_UNAVAILABLE
	} else if mayBeApplied(code) {
		code = pb.ErrorCode_AMBIGUOUS
	}
	err := newError(code, "%s", message)
	err.RetryAfter = time.Duration(sent.GetRetryAfterMs()) * time.Millisecond
	err.retryable = err.retryable || (code == pb.ErrorCode_NOT_PRIMARY && err.RetryAfter > 0)
	return err
}

// fromStatus converts the error of a gRPC call to address.
func fromStatus(address string, err error) *Error {
	switch s := status.Convert(err); s.Code() {
	case codes.Unauthenticated:
		return newError(pb.ErrorCode_UNAUTHENTICATED, "%s", s.Message())
	case codes.PermissionDenied:
		return newError(pb.ErrorCode_PERMISSION_DENIED, "%s", s.Message())
	case codes.InvalidArgument:
		return invalid("%s", s.Message())
	case codes.Unimplemented:
		return newError(pb.ErrorCode_NOT_SUPPORTED,
			"%s does not serve this call; clients need an access address, which `undb dev` prints as `api`", address)
	default:
		return unavailable("%s: %s", address, s.Message())
	}
}

func codeOf(err error) pb.ErrorCode {
	if known, ok := errors.AsType[*Error](err); ok {
		return known.code
	}
	return pb.ErrorCode_ERROR_CODE_UNSPECIFIED
}

func isUnreachable(err error) bool {
	var known *Error
	return errors.As(err, &known) && known.isUnreachable
}

func isRetryable(err error) bool { return errors.Is(err, ErrUnavailable) }
