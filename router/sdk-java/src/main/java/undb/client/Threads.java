package undb.client;

import java.time.Duration;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executor;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.TimeUnit;

/** The threads of one client. They are daemons, and end when the client is closed. */
final class Threads implements Executor {
  private final ExecutorService pool = Executors.newCachedThreadPool(daemons("undb-client"));
  private final ScheduledThreadPoolExecutor timer =
      new ScheduledThreadPoolExecutor(1, daemons("undb-client-timer"));
  private final Set<CompletableFuture<Void>> alarms = ConcurrentHashMap.newKeySet();

  Threads() {
    timer.setRemoveOnCancelPolicy(true);
  }

  private static ThreadFactory daemons(String name) {
    return task -> {
      var thread = new Thread(task, name);
      thread.setDaemon(true);
      return thread;
    };
  }

  /**
   * After the client has been closed, the caller runs the task, so that every future still
   * completes.
   */
  @Override
  public void execute(Runnable task) {
    try {
      pool.execute(task);
    } catch (RejectedExecutionException closed) {
      task.run();
    }
  }

  /**
   * Returns a future that completes after a delay, or when the client is closed. Completing it
   * frees the timer.
   */
  @SuppressWarnings("CollectionUndefinedEquality") // The set compares the futures by identity.
  CompletableFuture<Void> alarm(Duration delay) {
    var alarm = new CompletableFuture<Void>();
    alarms.add(alarm);
    Futures.onDone(alarm, (value, error) -> alarms.remove(alarm));
    try {
      Future<?> scheduled =
          timer.schedule(
              () -> execute(() -> alarm.complete(null)), delay.toNanos(), TimeUnit.NANOSECONDS);
      Futures.onDone(alarm, (value, error) -> scheduled.cancel(false));
    } catch (RejectedExecutionException closed) {
      alarm.complete(null);
    }
    return alarm;
  }

  void close() {
    timer.shutdownNow();
    alarms.forEach(alarm -> execute(() -> alarm.complete(null)));
    pool.shutdown();
  }
}
