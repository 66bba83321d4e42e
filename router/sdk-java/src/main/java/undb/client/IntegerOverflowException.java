package undb.client;

/** The sum of an increment does not fit into 64 bits. */
public final class IntegerOverflowException extends UndbException {
  private static final long serialVersionUID = 1;

  IntegerOverflowException(String message) {
    super("OVERFLOW", message);
  }
}
