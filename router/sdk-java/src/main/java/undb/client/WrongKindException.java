package undb.client;

/** The kind of the record does not allow the operation, for example because it is a Redis hash. */
public final class WrongKindException extends UndbException {
  private static final long serialVersionUID = 1;

  WrongKindException(String message) {
    super("WRONG_KIND", message);
  }
}
