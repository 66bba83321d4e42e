package undb.client;

/** The table, the cluster or the endpoint does not support the call. */
public final class NotSupportedException extends UndbException {
  private static final long serialVersionUID = 1;

  NotSupportedException(String message) {
    super("NOT_SUPPORTED", message);
  }
}
