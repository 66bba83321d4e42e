package undb.client;

import static java.util.concurrent.CompletableFuture.completedFuture;
import static java.util.concurrent.CompletableFuture.failedFuture;

import java.time.Duration;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;

/**
 * The calls and pauses of one piece of work, which can be cancelled together. Cancellation only
 * ends the current wait. The work itself then finds out that it must stop, so a write can still
 * report whether it may have been applied.
 */
final class Operation {
  final Gateways gateways;
  private final Set<Runnable> interrupters = ConcurrentHashMap.newKeySet();
  private volatile boolean isCancelled;

  Operation(Gateways gateways) {
    this.gateways = gateways;
  }

  void cancel() {
    isCancelled = true;
    interrupters.forEach(Runnable::run);
  }

  boolean isStopped() {
    return isCancelled || gateways.isClosed();
  }

  /** Returns the error of an operation that is stopped. */
  UndbException stopError() {
    return gateways.isClosed()
        ? new ClosedException("the client is closed")
        : new CancelledException("the call was cancelled");
  }

  /**
   * Runs {@code interrupter}, perhaps twice, if the operation is cancelled before {@code wait}
   * completes.
   */
  void interruptWith(CompletableFuture<?> wait, Runnable interrupter) {
    interrupters.add(interrupter);
    Futures.onDone(wait, (value, error) -> interrupters.remove(interrupter));
    if (isCancelled) {
      interrupter.run();
    }
  }

  /** Waits for a future that continues if this operation is cancelled. */
  <T> CompletableFuture<T> waitFor(CompletableFuture<T> shared) {
    CompletableFuture<T> wait = shared.copy();
    interruptWith(wait, () -> wait.completeExceptionally(stopError()));
    return wait;
  }

  /**
   * Pauses, and then fails if the operation is stopped. The result is null, which continues {@link
   * Futures#untilResult}.
   */
  <T> CompletableFuture<T> sleep(Duration pause) {
    CompletableFuture<Void> alarm = gateways.threads.alarm(pause);
    interruptWith(alarm, () -> alarm.complete(null));
    return alarm.thenCompose(_ -> isStopped() ? failedFuture(stopError()) : completedFuture(null));
  }
}
