package undb.client;

/** The table or the stores have no space left. Deletes still work. */
public final class FullException extends UndbException {
  private static final long serialVersionUID = 1;

  FullException(String code, String message) {
    super(code, message);
  }
}
