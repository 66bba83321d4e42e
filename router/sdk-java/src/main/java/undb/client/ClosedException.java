package undb.client;

/** The client or watcher was closed, or the transaction has ended. */
public final class ClosedException extends UndbException {
  private static final long serialVersionUID = 1;

  ClosedException(String message) {
    super("CLOSED", message);
  }
}
