package undb.client;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicLong;

/**
 * Keeps work of several steps in one table, although calls follow a name to a table that is created
 * again.
 */
final class TableIdentity {
  private final AtomicLong id = new AtomicLong();

  /** Returns the table's id, or 0 before the first confirmation. */
  long id() {
    return id.get();
  }

  /** Fails if another table has taken the name since the first call. */
  CompletableFuture<Void> confirm(Operation operation, TableRef table) {
    if (table.snapshot() != null) {
      // A snapshot names its tables by their ids.
      return Futures.done();
    }
    return table
        .describe(operation)
        .thenAccept(described -> {
          id.compareAndSet(0, described.getTableId());
          if (id.get() != described.getTableId()) {
            throw new TableNotFoundException(
                "table \""
                    + table.name()
                    + "\" was deleted and created again since this operation began; start it again, without a cursor");
          }
        });
  }
}
