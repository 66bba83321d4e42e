package undb.client;

import java.util.Optional;
import java.util.concurrent.CompletableFuture;

/** Reads the holder of a lock repeatedly, and fails if another table takes the name meanwhile. */
final class HolderReader {
  private final TableIdentity identity = new TableIdentity();
  private volatile Optional<LockHolder> last = Optional.empty();

  CompletableFuture<Optional<LockHolder>> read(Operation operation, LockKey where) {
    // A new table looks like a change of the holder, so only such a change needs a check.
    return where
        .holder(operation)
        .thenCompose(holder ->
            (holder.equals(last) ? Futures.done() : identity.confirm(operation, where.table()))
                .thenApply(_ -> {
                  last = holder;
                  return holder;
                }));
  }
}
