package undb.client;

/** The write may or may not have been applied. Read the record before you repeat it. */
public final class AmbiguousException extends UndbException {
  private static final long serialVersionUID = 1;

  AmbiguousException(String message) {
    super("AMBIGUOUS", message);
  }
}
