package undb.client;

/** The table does not exist. */
public final class TableNotFoundException extends UndbException {
  private static final long serialVersionUID = 1;

  TableNotFoundException(String message) {
    super("TABLE_NOT_FOUND", message);
  }
}
