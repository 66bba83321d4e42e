package undb.client;

import static java.util.concurrent.CompletableFuture.completedFuture;
import static java.util.concurrent.CompletableFuture.failedFuture;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * A lock that this process has acquired. It is renewed until it is released or lost, or its client
 * is closed. It is safe to share between threads, and is not reentrant.
 *
 * <p>A holder can be paused past the TTL at any moment, so protect its writes with {@link
 * Transaction#fence} or {@link #token}.
 */
public sealed class Lock implements AutoCloseable permits Leadership {
  private static final Logger LOG = LoggerFactory.getLogger(Lock.class);
  final LockKey where;
  private final Acquisition.Grant grant;
  private final Gateways gateways;
  private final Operation renewing;
  private final CompletableFuture<Void> ended = new CompletableFuture<>();
  private final AtomicInteger deletes = new AtomicInteger();
  private final AtomicBoolean isCleaningUp = new AtomicBoolean();

  /** With it, no renewal extends a deadline that {@link #isHeld} has seen pass. */
  private final Object mutex = new Object();

  private volatile Deadline renewed;
  private volatile boolean hasEnded;
  private volatile boolean wasHeldAtRelease;
  private volatile boolean isReleased;

  Lock(Acquisition.Grant grant) {
    this.grant = grant;
    this.where = grant.where();
    this.gateways = where.table().gateways();
    this.renewing = new Operation(gateways);
    this.renewed = grant.sent();
  }

  /** Returns the lock's key. */
  public Key key() {
    return where.key();
  }

  /** Returns the fencing token, which is greater than that of every earlier holder of this lock. */
  public long token() {
    return grant.token();
  }

  /** Returns this holder as other clients see it. */
  public LockHolder holder() {
    return grant.holder();
  }

  /**
   * Returns false once the lock may have passed to another client. It sends nothing, and never
   * becomes true again.
   */
  public boolean isHeld() {
    synchronized (mutex) {
      return !hasEnded && !gateways.isClosed() && !validUntil().hasPassed();
    }
  }

  /** Returns a future that completes when the lock is lost or released. */
  public CompletableFuture<Void> whenLost() {
    return ended.copy();
  }

  /**
   * Stops the renewals and frees the lock. It throws a {@link LockLostException} if the lock was
   * lost before. An interrupt does not stop it.
   *
   * <p>After any other error, the release is repeated in the background while the client is open,
   * and it can be called again to learn the outcome. After a success or a {@link
   * LockLostException}, further calls do nothing.
   */
  public void release() {
    OperationFuture.awaitUninterruptibly(releaseAsync());
  }

  /** Is the asynchronous form of {@link #release}. */
  public CompletableFuture<Void> releaseAsync() {
    synchronized (mutex) {
      if (isHeld()) {
        wasHeldAtRelease = true;
      }
      hasEnded = true;
    }
    end();
    return OperationFuture.start(
        gateways,
        operation ->
            isReleased
                ? Futures.done()
                : delete(operation, LockKey.ATTEMPTS_MAX)
                    .whenComplete((_, error) -> {
                      if (!isReleased && !isCleaningUp.getAndSet(true)) {
                        cleanUp();
                      }
                    }));
  }

  /** Releases the lock, as {@link #release} does. */
  @Override
  public void close() {
    release();
  }

  @Override
  public String toString() {
    return getClass().getSimpleName() + "[key=" + key() + ", token=" + token() + "]";
  }

  /** Releases a lock that the application has never received. */
  void abandon() {
    Futures.onDone(releaseAsync(), (_, error) -> logFailedRelease(error));
  }

  void startRenewing() {
    Futures.onDone(
        Futures.whileTrue(
            this::isHeld,
            () ->
                renewing
                    .sleep(renewed.plus(grant.ttl().dividedBy(3)).left())
                    .thenCompose(_ -> renew())),
        (_, error) -> {
          if (!hasEnded && !gateways.isClosed()) {
            LOG.warn(
                "Lost the lock {}: {}",
                key(),
                error == null ? "it was not renewed in time" : error.getMessage());
          }
          end();
        });
  }

  private Deadline validUntil() {
    return LockKey.validUntil(renewed, grant.ttl());
  }

  /** Fails if the lock is lost. */
  private CompletableFuture<Boolean> renew() {
    Mutation renewal = Mutation.expire(key(), grant.ttl()).ifValue(LockKey.value(holder()));
    Backoff polls = Backoff.forPolling();
    return Futures.untilResult(() -> {
      Deadline sent = Deadline.now();
      if (!isHeld()) {
        throw where.lostError();
      }
      return Futures.then(
          where.within(validUntil().left()).write(renewing, renewal),
          (version, error) -> {
            if (error != null) {
              return UndbException.isTransient(error)
                  ? renewing.sleep(Arguments.min(polls.next(), validUntil().left()))
                  : failedFuture(error);
            }
            synchronized (mutex) {
              if (version.isEmpty() || !isHeld()) {
                throw where.lostError();
              }
              renewed = sent;
            }
            return completedFuture(true);
          });
    });
  }

  /** Stops the renewals, and wakes those who wait for the loss. */
  private void end() {
    hasEnded = true;
    renewing.cancel();
    gateways.threads.execute(() -> ended.complete(null));
  }

  private CompletableFuture<Void> delete(Operation operation, int attempts) {
    deletes.incrementAndGet();
    return Futures.then(
        where.delete(operation, holder()),
        (version, error) -> {
          if (error instanceof AmbiguousException && attempts > 1 && !operation.isStopped()) {
            return delete(operation, attempts - 1);
          }
          if (error != null && wasHeldAtRelease) {
            return failedFuture(error);
          }
          isReleased = true;
          // Another delete, of this call or of another, may be why the record is gone.
          return wasHeldAtRelease && (version.isPresent() || deletes.get() > 1)
              ? Futures.done()
              : failedFuture(where.lostError());
        });
  }

  /** Repeats a failed release through outages, until the record is gone or has expired. */
  private void cleanUp() {
    var operation = new Operation(gateways);
    Deadline expiry = Deadline.after(grant.ttl());
    Backoff polls = Backoff.forPolling();
    Futures.onDone(
        Futures.<Boolean>untilResult(() ->
            Futures.then(
                operation.sleep(polls.next()).thenCompose(_ -> where.delete(operation, holder())),
                (version, error) -> {
                  if (error == null) {
                    return completedFuture(true);
                  }
                  return UndbException.isTransient(error) && !expiry.hasPassed()
                      ? completedFuture(null)
                      : failedFuture(error);
                })),
        (_, error) -> logFailedRelease(error));
  }

  private void logFailedRelease(Throwable error) {
    if (error != null) {
      LOG.debug("Could not release the lock {}: {}", key(), error.getMessage());
    }
  }
}
