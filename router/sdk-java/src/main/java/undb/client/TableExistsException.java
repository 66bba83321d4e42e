package undb.client;

/** A table with this name exists already. */
public final class TableExistsException extends UndbException {
  private static final long serialVersionUID = 1;

  TableExistsException(String message) {
    super("ALREADY_EXISTS", message);
  }
}
