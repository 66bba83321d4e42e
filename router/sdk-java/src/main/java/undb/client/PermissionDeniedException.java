package undb.client;

/** The user has no right to the table or key, or the proxy does not serve the table. */
public final class PermissionDeniedException extends UndbException {
  private static final long serialVersionUID = 1;

  PermissionDeniedException(String message) {
    super("PERMISSION_DENIED", message);
  }
}
