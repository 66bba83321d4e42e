package undb.client;

/** The call itself is wrong. */
public class InvalidArgumentException extends UndbException {
  private static final long serialVersionUID = 1;

  InvalidArgumentException(String message) {
    this("INVALID_ARGUMENT", message);
  }

  InvalidArgumentException(String code, String message) {
    super(code, message);
  }
}
