package undb.client;

import static java.util.Objects.requireNonNull;
import static java.util.concurrent.CompletableFuture.completedFuture;

import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import undb.client.internal.Pb;

/**
 * Where a lock is stored. Its calls are linearizable and at the primary site. docs/develop/locks.md
 * defines the record.
 *
 * <p>Every put that may acquire a lock has a value of its own, so a put that arrives late cannot
 * revive an earlier holder. A renewal, a release and a fence are conditional on that value. A
 * renewal keeps it, so it never fails a fence.
 */
record LockKey(TableRef table, Key key) {
  /** A call that must not wait sends a write with an unknown outcome this often. */
  static final int ATTEMPTS_MAX = 3;

  private static final String RECORD_PREFIX = "undb-lock/1 ";

  static LockKey of(TableRef table, Key key) {
    return new LockKey(
        table.withOptions(Pb.ReadOptions.newBuilder().setSite(Pb.Site.SITE_PRIMARY)),
        requireNonNull(key));
  }

  static String value(LockHolder holder) {
    return RECORD_PREFIX + holder.id() + " " + holder.label();
  }

  /**
   * Returns until when a holder may rely on a write that it began to send then. The margin allows
   * for clock drift.
   */
  static Deadline validUntil(Deadline sent, Duration ttl) {
    return sent.plus(ttl.multipliedBy(9).dividedBy(10));
  }

  LockKey within(Duration timeout) {
    return new LockKey(table.withTimeout(Arguments.min(timeout, table.timeout())), key);
  }

  CompletableFuture<Optional<LockHolder>> holder(Operation operation) {
    return table.get(operation, key).thenApply(found -> found.map(this::parse));
  }

  private LockHolder parse(KeyValue record) {
    String text = record.valueAsString();
    int space = text.indexOf(' ', RECORD_PREFIX.length());
    if (record.kind() != 0 || !text.startsWith(RECORD_PREFIX) || space < 0) {
      throw new WrongKindException(
          "the record " + key + " is not a lock; choose another key, or delete the record");
    }
    return new LockHolder(text.substring(RECORD_PREFIX.length(), space), text.substring(space + 1));
  }

  /** Returns the record's version, or nothing if the condition does not hold. */
  CompletableFuture<Optional<Long>> write(Operation operation, Mutation mutation) {
    return Futures.recover(
        table.write(operation, mutation).thenApply(result -> Optional.of(result.version())),
        ConditionFailedException.class,
        failed -> completedFuture(Optional.empty()));
  }

  CompletableFuture<Optional<Long>> delete(Operation operation, LockHolder holder) {
    return write(operation, Mutation.delete(key).ifValue(value(holder)));
  }

  LockLostException lostError() {
    return new LockLostException(
        "the lock "
            + key
            + " is no longer held; stop the work that it protects, or acquire it again");
  }
}
