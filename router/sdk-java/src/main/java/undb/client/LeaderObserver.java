package undb.client;

import static java.util.concurrent.CompletableFuture.completedFuture;
import static java.util.concurrent.CompletableFuture.failedFuture;

import java.util.Optional;
import java.util.concurrent.CompletableFuture;

/**
 * Follows the leader of an {@link Election}. While a call waits, it polls at least twice a second,
 * so it can miss a shorter term. It waits through outages, and need not be closed. Make one call at
 * a time.
 */
public final class LeaderObserver {
  private final LockKey where;
  private final HolderReader leaders = new HolderReader();
  private CompletableFuture<Optional<LockHolder>> latest;

  /** The latest call whose result the application has received, or null. */
  private CompletableFuture<Optional<LockHolder>> reported;

  LeaderObserver(LockKey where) {
    this.where = where;
  }

  /**
   * Returns the current leader at first, and later waits for a change. An empty result means that
   * there is no leader.
   */
  public Optional<LockHolder> next() {
    return OperationFuture.await(nextAsync());
  }

  /** Is the asynchronous form of {@link #next}. */
  public synchronized CompletableFuture<Optional<LockHolder>> nextAsync() {
    if (latest != null && latest.isDone() && !latest.isCompletedExceptionally()) {
      reported = latest;
    }
    CompletableFuture<Optional<LockHolder>> known = reported;
    Backoff polls = Backoff.forPolling();
    latest =
        OperationFuture.start(
            where.table().gateways(),
            operation ->
                Futures.untilResult(() ->
                    Futures.then(
                        leaders.read(operation, where),
                        (leader, error) -> {
                          if (error == null && (known == null || !leader.equals(known.join()))) {
                            return completedFuture(leader);
                          }
                          return error == null || UndbException.isTransient(error)
                              ? operation.sleep(polls.next())
                              : failedFuture(error);
                        })));
    return latest;
  }
}
