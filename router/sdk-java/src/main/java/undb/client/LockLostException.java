package undb.client;

/**
 * A lock has expired or passed to another client. A transaction that it fences has written nothing.
 */
public final class LockLostException extends UndbException {
  private static final long serialVersionUID = 1;

  LockLostException(String message) {
    super("LOCK_LOST", message);
  }
}
