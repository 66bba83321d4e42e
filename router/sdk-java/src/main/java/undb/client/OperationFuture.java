package undb.client;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;
import java.util.function.Consumer;
import java.util.function.Function;

/**
 * The future that an application receives. If the application completes or cancels it, its
 * operation stops.
 */
final class OperationFuture<T> extends CompletableFuture<T> {
  private final Operation operation;

  OperationFuture(Gateways gateways) {
    this.operation = new Operation(gateways);
  }

  static <T> OperationFuture<T> start(
      Gateways gateways, Function<Operation, CompletableFuture<T>> work) {
    return start(gateways, work, _ -> {});
  }

  /**
   * Starts work whose result must be closed with {@code discard} if the application no longer waits
   * for it.
   */
  static <T> OperationFuture<T> start(
      Gateways gateways, Function<Operation, CompletableFuture<T>> work, Consumer<T> discard) {
    var future = new OperationFuture<T>(gateways);
    future.run(work, discard);
    return future;
  }

  void run(Function<Operation, CompletableFuture<T>> work, Consumer<T> discard) {
    Futures.onDone(this, (value, error) -> operation.cancel());
    // The application's callbacks get a thread of their own, so that they can block.
    Futures.onDone(
        Futures.call(() -> work.apply(operation)),
        (value, error) ->
            operation.gateways.threads.execute(() -> {
              if (error != null) {
                completeExceptionally(error);
              } else if (!complete(value)) {
                discard.accept(value);
              }
            }));
  }

  /**
   * Blocks for the result of an asynchronous method. An interrupt stops its operation, which then
   * reports its outcome.
   */
  static <T> T await(CompletableFuture<T> future) {
    try {
      return future.get();
    } catch (InterruptedException interrupted) {
      ((OperationFuture<T>) future).operation.cancel();
      Thread.currentThread().interrupt();
      return awaitUninterruptibly(future);
    } catch (ExecutionException failed) {
      throw rethrown(failed.getCause());
    }
  }

  static <T> T awaitUninterruptibly(CompletableFuture<T> future) {
    try {
      return future.join();
    } catch (CompletionException failed) {
      throw rethrown(failed.getCause());
    }
  }

  private static RuntimeException rethrown(Throwable error) {
    if (error instanceof Error fatal) {
      throw fatal;
    }
    if (error instanceof UndbException) {
      // The caller's stack says more than that of the thread which received the response.
      error.fillInStackTrace();
    }
    return error instanceof RuntimeException unchecked ? unchecked : new CompletionException(error);
  }
}
