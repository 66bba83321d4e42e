package undb.client;

/** Another site must serve the call. */
public final class NotPrimaryException extends UndbException {
  private static final long serialVersionUID = 1;

  NotPrimaryException(String message) {
    super("NOT_PRIMARY", message);
  }
}
