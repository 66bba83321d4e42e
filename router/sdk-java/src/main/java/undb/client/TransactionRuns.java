package undb.client;

import static java.util.concurrent.CompletableFuture.completedFuture;
import static java.util.concurrent.CompletableFuture.failedFuture;

import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.function.Function;

/** Runs the function of a transaction until it commits. */
final class TransactionRuns {
  private final Gateways gateways;
  private final Duration retryFor;
  private final Deadline began = Deadline.now();
  private final Backoff backoff = new Backoff(Duration.ofMillis(2), Duration.ofMillis(100));
  private long beganMillis;
  private int conflicts;

  TransactionRuns(Gateways gateways, Duration retryFor) {
    this.gateways = gateways;
    this.retryFor = Arguments.timeout(retryFor);
  }

  /** Runs the function on the caller's thread. */
  <T> T run(Function<Transaction, T> function) {
    while (true) {
      var transaction = new Transaction(gateways);
      T result;
      try {
        result = function.apply(transaction);
      } catch (RuntimeException error) {
        if (OperationFuture.await(
            OperationFuture.start(
                gateways,
                operation -> orPause(operation, transaction.mustReport(operation, error))))) {
          throw error;
        }
        continue;
      }
      Arguments.check(
          !(result instanceof CompletionStage),
          "a function that returns a future needs transactAsync");
      if (OperationFuture.await(
          OperationFuture.start(gateways, operation -> commit(operation, transaction)))) {
        return result;
      }
    }
  }

  <T> CompletableFuture<T> runAsync(
      Operation operation, Function<Transaction, ? extends CompletionStage<T>> function) {
    return Futures.<Optional<T>>untilResult(
            () -> {
              var transaction = new Transaction(gateways);
              CompletableFuture<T> work =
                  Futures.done()
                      .thenComposeAsync(_ -> function.apply(transaction), gateways.threads);
              return Futures.then(
                  operation.waitFor(work),
                  (result, error) ->
                      error == null
                          ? commit(operation, transaction)
                              .thenApply(
                                  isCommitted -> isCommitted ? Optional.ofNullable(result) : null)
                          : reportOrPause(operation, transaction, error).thenApply(_ -> null));
            })
        .thenApply(result -> result.orElse(null));
  }

  /** Returns false if the function must run again. */
  private CompletableFuture<Boolean> commit(Operation operation, Transaction transaction) {
    return Futures.then(
        transaction.commit(operation, this::beganMillis),
        (isCommitted, error) ->
            error == null
                ? orPause(operation, completedFuture(isCommitted))
                : reportOrPause(operation, transaction, error));
  }

  /** Fails with the error, or returns false if the function must run again. */
  private CompletableFuture<Boolean> reportOrPause(
      Operation operation, Transaction transaction, Throwable error) {
    return orPause(operation, transaction.mustReport(operation, error))
        .thenCompose(mustReport -> mustReport ? failedFuture(error) : completedFuture(false));
  }

  /**
   * If the transaction is not over, this waits before the next run, or fails if no time is left.
   */
  private CompletableFuture<Boolean> orPause(
      Operation operation, CompletableFuture<Boolean> outcome) {
    return outcome.thenCompose(isOver -> {
      if (isOver) {
        return completedFuture(true);
      }
      Duration pause = backoff.next();
      conflicts++;
      if (pause.compareTo(began.plus(retryFor).left()) >= 0) {
        throw new ConflictException(
            "the transaction conflicted with other writes "
                + conflicts
                + " times within "
                + Arguments.text(retryFor)
                + ", and changed nothing; read fewer busy keys, write them without reading, or raise retryFor");
      }
      return operation.sleep(pause).thenApply(_ -> false);
    });
  }

  /** Returns when the first run began, in the cluster's time. */
  private long beganMillis() {
    if (beganMillis == 0) {
      beganMillis = gateways.nowMillis() - began.elapsed().toMillis();
    }
    return beganMillis;
  }
}
