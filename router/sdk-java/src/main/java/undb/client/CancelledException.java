package undb.client;

/** The thread was interrupted during a blocking call. The thread's interrupt status remains set. */
public final class CancelledException extends UndbException {
  private static final long serialVersionUID = 1;

  CancelledException(String message) {
    super("CANCELLED", message);
  }
}
