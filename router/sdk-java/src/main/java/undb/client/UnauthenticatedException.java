package undb.client;

/** The token is missing, wrong, revoked or expired. */
public final class UnauthenticatedException extends UndbException {
  private static final long serialVersionUID = 1;

  UnauthenticatedException(String message) {
    super("UNAUTHENTICATED", message);
  }
}
