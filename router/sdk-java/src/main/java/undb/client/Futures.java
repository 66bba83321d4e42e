package undb.client;

import static java.util.concurrent.CompletableFuture.completedFuture;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.BiConsumer;
import java.util.function.BiFunction;
import java.util.function.BooleanSupplier;
import java.util.function.Function;
import java.util.function.Supplier;

/**
 * Control flow for asynchronous code. Callbacks receive an error without its CompletionException.
 */
final class Futures {
  private Futures() {}

  static CompletableFuture<Void> done() {
    return completedFuture(null);
  }

  /** Turns an exception of {@code start} into a failed future. */
  static <T> CompletableFuture<T> call(Supplier<CompletableFuture<T>> start) {
    return done().thenCompose(_ -> start.get());
  }

  /** Runs an action, which must not throw, when a future has completed. */
  @SuppressWarnings("FutureReturnValueIgnored") // The dependent future only repeats the outcome.
  static <T> void onDone(CompletableFuture<T> future, BiConsumer<T, Throwable> action) {
    future.whenComplete((value, error) -> action.accept(value, unwrap(error)));
  }

  /** Continues after a success or a failure. */
  @SuppressWarnings("FutureReturnValueIgnored") // The nested future is flattened, not ignored.
  static <T, U> CompletableFuture<U> then(
      CompletableFuture<T> future, BiFunction<T, Throwable, CompletableFuture<U>> next) {
    return future
        .handle((value, error) -> next.apply(value, unwrap(error)))
        .thenCompose(Function.identity());
  }

  /** Continues with {@code handler} after a failure of one type. */
  static <T, E extends Throwable> CompletableFuture<T> recover(
      CompletableFuture<T> future, Class<E> type, Function<E, CompletableFuture<T>> handler) {
    return then(
        future,
        (value, error) -> type.isInstance(error) ? handler.apply(type.cast(error)) : future);
  }

  /**
   * Runs a step until its result is not null. Steps that complete immediately do not grow the
   * stack.
   */
  static <T> CompletableFuture<T> untilResult(Supplier<CompletableFuture<T>> step) {
    var result = new CompletableFuture<T>();
    iterate(step, result);
    return result;
  }

  /** Runs a step for as long as a condition holds. */
  static CompletableFuture<Void> whileTrue(
      BooleanSupplier condition, Supplier<CompletableFuture<?>> step) {
    return Futures.<Boolean>untilResult(() ->
            condition.getAsBoolean() ? step.get().thenApply(_ -> null) : completedFuture(true))
        .thenApply(_ -> null);
  }

  private static <T> void iterate(
      Supplier<CompletableFuture<T>> step, CompletableFuture<T> result) {
    while (!result.isDone()) {
      // The loop and the callback both set this flag. The second of them runs the next step.
      var isSecond = new AtomicBoolean();
      onDone(
          call(step),
          (value, error) -> {
            if (error != null) {
              result.completeExceptionally(error);
            } else if (value != null) {
              result.complete(value);
            } else if (isSecond.getAndSet(true)) {
              iterate(step, result);
            }
          });
      if (!isSecond.getAndSet(true)) {
        return;
      }
    }
  }

  static Throwable unwrap(Throwable error) {
    return error instanceof CompletionException && error.getCause() != null
        ? error.getCause()
        : error;
  }
}
