package undb.client;

/**
 * Other writes kept changing what a transaction had read, until its timeout. It has changed
 * nothing.
 */
public final class ConflictException extends UnavailableException {
  private static final long serialVersionUID = 1;

  ConflictException(String message) {
    super("DEADLINE_EXCEEDED", message);
  }
}
