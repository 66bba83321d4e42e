package undb.client;

/** An increment found a value that is not a decimal integer. */
public final class NotAnIntegerException extends UndbException {
  private static final long serialVersionUID = 1;

  NotAnIntegerException(String message) {
    super("NOT_AN_INTEGER", message);
  }
}
