package undb.client;

import java.time.Duration;
import undb.client.internal.Pb;

/**
 * The base class of the client's exceptions. Unless it is an {@link AmbiguousException}, an atomic
 * write that throws it has changed nothing.
 */
public class UndbException extends RuntimeException {
  private static final long serialVersionUID = 1;
  private final String code;
  private final String reason;

  UndbException(String code, String reason) {
    super(code + ": " + reason);
    this.code = code;
    this.reason = reason;
  }

  /** Returns a stable name, such as {@code TABLE_NOT_FOUND}. */
  public String code() {
    return code;
  }

  /** Returns the message without the code. */
  String reason() {
    return reason;
  }

  /** Returns true if waiting and asking again can resolve the failure. */
  static boolean isTransient(Throwable error) {
    return error instanceof UnavailableException || error instanceof AmbiguousException;
  }

  static UndbException of(Pb.Error error) {
    String code = error.getCode();
    String message = error.getMessage();
    if (code.equals("QUOTA_EXCEEDED")) {
      return new QuotaExceededException(
          message, Duration.ofMillis(Integer.toUnsignedLong(error.getRetryAfterMs())));
    }
    if (error.getKind() == Pb.Error.Kind.KIND_RETRY) {
      return new UnavailableException(code, message);
    }
    return switch (code) {
      case "CURSOR_EXPIRED" -> new CursorExpiredException(message);
      case "DISK_FULL", "TABLE_FULL" -> new FullException(code, message);
      case "INVALID_ARGUMENT" -> new InvalidArgumentException(message);
      case "NOT_AN_INTEGER" -> new NotAnIntegerException(message);
      case "NOT_PRIMARY" -> new NotPrimaryException(message);
      case "NOT_SUPPORTED" -> new NotSupportedException(message);
      case "OVERFLOW" -> new IntegerOverflowException(message);
      case "PERMISSION_DENIED" -> new PermissionDeniedException(message);
      case "SNAPSHOT_EXPIRED" -> new SnapshotExpiredException(message);
      case "TABLE_NOT_FOUND" -> new TableNotFoundException(message);
      case "TOO_LARGE" -> new TooLargeException(message);
      case "UNAUTHENTICATED" -> new UnauthenticatedException(message);
      case "WRONG_KIND" -> new WrongKindException(message);
      default -> new UndbException(code, message);
    };
  }
}
