package undb.client;

/** The snapshot was closed or has ended. Open another one, and repeat all its reads. */
public final class SnapshotExpiredException extends UndbException {
  private static final long serialVersionUID = 1;

  SnapshotExpiredException(String message) {
    super("SNAPSHOT_EXPIRED", message);
  }
}
