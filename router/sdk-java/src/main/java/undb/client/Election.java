package undb.client;

import java.util.Optional;
import java.util.concurrent.CompletableFuture;

/**
 * Chooses a leader among the clients that use the same table and key. The leader holds the lock
 * with that key.
 */
public final class Election {
  private final LockKey where;

  Election(LockKey where) {
    this.where = where;
  }

  /** Waits until this client is the leader, as {@link Table#lock(Key, LockOptions)} does. */
  public Leadership campaign(LockOptions options) {
    return OperationFuture.await(campaignAsync(options));
  }

  /** Is the asynchronous form of {@link #campaign}. */
  public CompletableFuture<Leadership> campaignAsync(LockOptions options) {
    return new Acquisition(where, options).acquire(Leadership::new);
  }

  /** Returns the current leader, if there is one. */
  public Optional<LockHolder> leader() {
    return OperationFuture.await(leaderAsync());
  }

  /** Is the asynchronous form of {@link #leader}. */
  public CompletableFuture<Optional<LockHolder>> leaderAsync() {
    return OperationFuture.start(where.table().gateways(), where::holder);
  }

  /** Returns an observer of the leader. Nothing is sent until its first call. */
  public LeaderObserver observe() {
    return new LeaderObserver(where);
  }
}
