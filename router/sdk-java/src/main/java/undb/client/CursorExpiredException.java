package undb.client;

/**
 * The changes after a cursor are no longer known. Watch again from {@link WatchStart#beginning}.
 */
public final class CursorExpiredException extends UndbException {
  private static final long serialVersionUID = 1;

  CursorExpiredException(String message) {
    super("CURSOR_EXPIRED", message);
  }
}
