package undb.client;

/** A key, value or batch exceeds a limit. */
public final class TooLargeException extends InvalidArgumentException {
  private static final long serialVersionUID = 1;

  TooLargeException(String message) {
    super("TOO_LARGE", message);
  }
}
