package undb.client;

import static java.util.concurrent.CompletableFuture.completedFuture;
import static java.util.concurrent.CompletableFuture.failedFuture;

import java.time.Duration;
import java.util.HashSet;
import java.util.Optional;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/** The state of one call that acquires a lock. Its steps follow each other. */
final class Acquisition {
  private static final Logger LOG = LoggerFactory.getLogger(Acquisition.class);

  /** The last attempt of a limited wait may take this long, so that it can still succeed. */
  private static final Duration ATTEMPT_TIME_MIN = Duration.ofSeconds(1);

  /** A put without an answer is expected to arrive within this time, or never. */
  private static final Duration LATE_PUT_TIME = Duration.ofSeconds(10);

  /** The result of a successful acquisition. */
  record Grant(LockKey where, LockHolder holder, long token, Duration ttl, Deadline sent) {}

  private final LockKey where;
  private final LockOptions options;
  private final HolderReader holders = new HolderReader();
  private final String idPrefix = UUID.randomUUID().toString().replace("-", "") + "-";

  /** The holder ids of the puts that may still be on their way. */
  private final Set<String> unanswered = new HashSet<>();

  private int puts;

  /** A put may have left a record that no lock owns. */
  private boolean mayHaveRecord;

  Acquisition(LockKey where, LockOptions options) {
    this.where = where;
    this.options = options;
  }

  <L extends Lock> CompletableFuture<L> acquire(Function<Grant, L> create) {
    return OperationFuture.start(
        where.table().gateways(),
        operation ->
            cleaningUp(waitForGrant(operation)).thenApply(grant -> renewing(create.apply(grant))),
        Lock::abandon);
  }

  CompletableFuture<Optional<Lock>> tryAcquire() {
    return OperationFuture.start(
        where.table().gateways(),
        operation ->
            cleaningUp(tryOnce(operation, LockKey.ATTEMPTS_MAX))
                .thenApply(granted -> granted.map(grant -> renewing(new Lock(grant)))),
        lock -> lock.ifPresent(Lock::abandon));
  }

  private static <L extends Lock> L renewing(L lock) {
    lock.startRenewing();
    return lock;
  }

  private CompletableFuture<Grant> waitForGrant(Operation operation) {
    Deadline deadline = Deadline.after(options.timeout);
    Backoff polls = Backoff.forPolling();
    return Futures.untilResult(() ->
        Futures.then(
            attempt(operation, where.within(Arguments.max(deadline.left(), ATTEMPT_TIME_MIN))),
            (grant, error) -> {
              if (error == null && grant.isPresent()) {
                return completedFuture(grant.get());
              }
              if (error != null && !UndbException.isTransient(error)) {
                return failedFuture(error);
              }
              if (deadline.hasPassed()) {
                String reason =
                    error instanceof UndbException outage
                        ? outage.reason()
                        : "another client holds it";
                throw new UnavailableException(
                    "DEADLINE_EXCEEDED",
                    "the lock "
                        + where.key()
                        + " was not acquired within "
                        + Arguments.text(options.timeout)
                        + ": "
                        + reason);
              }
              return operation.sleep(Arguments.min(polls.next(), deadline.left()));
            }));
  }

  private CompletableFuture<Optional<Grant>> tryOnce(Operation operation, int attempts) {
    return Futures.recover(
        attempt(operation, where),
        AmbiguousException.class,
        error -> attempts > 1 ? tryOnce(operation, attempts - 1) : failedFuture(error));
  }

  /**
   * Returns nothing if another client has the lock. After an ambiguous outcome, the next attempt
   * resolves it.
   */
  private CompletableFuture<Optional<Grant>> attempt(Operation operation, LockKey limited) {
    return holders
        .read(operation, limited)
        .thenCompose(current ->
            current.isEmpty() || isOwn(current.get())
                ? put(operation, limited, current)
                : completedFuture(Optional.empty()));
  }

  private boolean isOwn(LockHolder holder) {
    return holder.id().startsWith(idPrefix);
  }

  private CompletableFuture<Optional<Grant>> put(
      Operation operation, LockKey limited, Optional<LockHolder> current) {
    puts++;
    var holder = new LockHolder(idPrefix + puts, options.label);
    Mutation put = Mutation.put(where.key(), LockKey.value(holder)).ttl(options.ttl);
    boolean hadRecord = mayHaveRecord;
    mayHaveRecord = true;
    Deadline sent = Deadline.now();
    return Futures.then(
        limited.write(
            operation,
            current.isPresent() ? put.ifValue(LockKey.value(current.get())) : put.ifAbsent()),
        (version, error) -> {
          if (error instanceof AmbiguousException) {
            unanswered.add(holder.id());
          }
          if (error != null) {
            return failedFuture(error);
          }
          if (version.isPresent() ? LockKey.validUntil(sent, options.ttl).hasPassed() : hadRecord) {
            throw new AmbiguousException("the write of the lock was not confirmed within its TTL");
          }
          mayHaveRecord = false;
          return completedFuture(
              version.map(token -> new Grant(where, holder, token, options.ttl, sent)));
        });
  }

  private <T> CompletableFuture<T> cleaningUp(CompletableFuture<T> acquiring) {
    return acquiring.whenComplete((value, error) -> {
      if (mayHaveRecord) {
        cleanUp();
      }
    });
  }

  /**
   * Removes the records of this acquisition in the background, also through outages. If that fails,
   * they expire. A read can overtake an unanswered put, so the reads continue until that put has
   * arrived or is overdue.
   */
  private void cleanUp() {
    var operation = new Operation(where.table().gateways());
    Deadline overdue = Deadline.after(LATE_PUT_TIME);
    Backoff polls = Backoff.forPolling();
    Futures.onDone(
        Futures.<Boolean>untilResult(() -> {
          boolean isOverdue = overdue.hasPassed();
          return Futures.then(
              deleteOwnRecord(operation),
              (_, error) -> {
                if (error == null && (unanswered.isEmpty() || isOverdue)) {
                  return completedFuture(true);
                }
                boolean givesUp =
                    error != null
                        && (!UndbException.isTransient(error)
                            || overdue.plus(options.ttl).hasPassed());
                return givesUp ? failedFuture(error) : operation.sleep(polls.next());
              });
        }),
        (_, error) -> {
          if (error != null) {
            LOG.debug(
                "The lock {} may stay taken until its TTL has passed: {}",
                where.key(),
                error.getMessage());
          }
        });
  }

  private CompletableFuture<?> deleteOwnRecord(Operation operation) {
    return where
        .holder(operation)
        .thenCompose(current -> {
          if (current.isEmpty() || !isOwn(current.get())) {
            return completedFuture(Optional.empty());
          }
          unanswered.remove(current.get().id());
          return where.delete(operation, current.get());
        });
  }
}
