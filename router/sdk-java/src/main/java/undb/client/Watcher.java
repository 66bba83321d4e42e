package undb.client;

import static java.util.concurrent.CompletableFuture.completedFuture;
import static java.util.concurrent.CompletableFuture.failedFuture;

import java.time.Duration;
import java.time.Instant;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Deque;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;
import undb.client.internal.GatewayGrpc;
import undb.client.internal.Pb;

/**
 * An open stream of changes, in order for each key. After an interruption, it reconnects and
 * continues from its cursor. Read it with one call at a time. A read that is cancelled or times out
 * loses no events. Any thread can close it.
 */
public final class Watcher implements AutoCloseable {
  /** A place in the stream. The watermark is 0 until the stream has caught up. */
  private record Position(String cursor, long watermarkMillis) {}

  private final TableRef table;
  private final Operation receiving;
  private final Deque<Event> unread = new ArrayDeque<>();
  private Pb.WatchRequest request;
  private Rpc<Pb.WatchResponse> stream;
  private Backoff reopenPauses = reopenPauses();
  private boolean isClosed;

  /**
   * It completes when a response has been added to the unread events, or an attempt to get one has
   * ended.
   */
  private CompletableFuture<Void> arrival = Futures.done();

  /** The position after the unread events. */
  private Position received;

  /** The position after the last response that the application has read completely. */
  private Position delivered;

  /** The application's latest read, and the number of events that it was offered. */
  private CompletableFuture<?> read;

  private int offered;

  Watcher(TableRef table, Span span, WatchStart start) {
    this.table = table;
    this.received = new Position(start.request.getCursor(), 0);
    this.delivered = received;
    this.receiving = new Operation(table.gateways());
    this.request = start.request.toBuilder().setTable(table.name()).setSpan(span.message).build();
  }

  private static Backoff reopenPauses() {
    return new Backoff(Duration.ofMillis(100), Duration.ofSeconds(1));
  }

  CompletableFuture<Watcher> open(Operation operation) {
    return Retries.open(operation, table.timeout(), GatewayGrpc.getWatchMethod(), request)
        .thenAccept(this::useStream)
        .thenApply(_ -> this);
  }

  /** Waits for the next change. It throws a {@link ClosedException} once the watcher is closed. */
  public Event next() {
    return OperationFuture.await(nextAsync());
  }

  /** Is the asynchronous form of {@link #next}. */
  public CompletableFuture<Event> nextAsync() {
    return startRead(
        operation -> Futures.whileTrue(this::isDrained, () -> operation.waitFor(receive())),
        1,
        events -> events.get(0));
  }

  /**
   * Waits for the next changes. If nothing changes, it returns an empty list about once a second,
   * or less often if the proxy has more than 2,000 watchers. During an outage, it returns an empty
   * list after each attempt to reconnect, and {@link #watermark} stands still.
   */
  public List<Event> nextBatch() {
    return OperationFuture.await(nextBatchAsync());
  }

  /** Is the asynchronous form of {@link #nextBatch}. */
  public CompletableFuture<List<Event>> nextBatchAsync() {
    return startRead(
        operation -> operation.waitFor(receive()), Integer.MAX_VALUE, Function.identity());
  }

  /**
   * Returns a text from which a later watch, in any language, can resume. Save it after processing
   * the returned events. In the middle of a batch, it points to the start of that batch.
   */
  public synchronized String cursor() {
    settle();
    return delivered.cursor();
  }

  /**
   * Returns a time before which every acknowledged write has been returned or superseded. At first
   * there is none.
   */
  public synchronized Optional<Instant> watermark() {
    settle();
    return Optional.of(delivered.watermarkMillis())
        .filter(millis -> millis != 0)
        .map(Instant::ofEpochMilli);
  }

  /** Ends the stream, and any read that waits. */
  @Override
  public void close() {
    synchronized (this) {
      isClosed = true;
      dropStream();
    }
    receiving.cancel();
  }

  private synchronized <T> CompletableFuture<T> startRead(
      Function<Operation, CompletableFuture<Void>> wait,
      int limit,
      Function<List<Event>, T> shape) {
    settle();
    if (read != null) {
      throw new IllegalStateException("the previous read of this watcher has not finished");
    }
    var future = new OperationFuture<T>(table.gateways());
    read = future;
    future.run(
        operation ->
            Futures.then(wait.apply(operation), (_, error) -> offer(future, limit, error))
                .thenApply(shape),
        _ -> {});
    return future;
  }

  private synchronized CompletableFuture<List<Event>> offer(
      CompletableFuture<?> reader, int limit, Throwable error) {
    if (isClosed || reader.isDone()) {
      return failedFuture(new ClosedException("the watcher is closed"));
    }
    if (error != null) {
      return failedFuture(error);
    }
    List<Event> events = unread.stream().limit(limit).toList();
    offered = events.size();
    return completedFuture(events);
  }

  /** Removes the events of a finished read, unless the application has cancelled that read. */
  private void settle() {
    if (read != null && read.isDone()) {
      for (; offered > 0 && !read.isCompletedExceptionally(); offered--) {
        unread.remove();
      }
      read = null;
      offered = 0;
    }
    if (unread.isEmpty()) {
      delivered = received;
    }
  }

  private synchronized boolean isDrained() {
    return unread.isEmpty();
  }

  /**
   * Asks for a response, unless one is unread or on its way. Only a lasting failure is reported.
   */
  private synchronized CompletableFuture<Void> receive() {
    if (isClosed) {
      return failedFuture(new ClosedException("the watcher is closed"));
    }
    if (!unread.isEmpty()) {
      return Futures.done();
    }
    if (arrival.isDone()) {
      arrival =
          stream == null
              ? reopen()
              : Futures.recover(
                  stream.next().thenAccept(this::accept),
                  CallFailure.class,
                  ended -> {
                    dropStream();
                    return Futures.done();
                  });
    }
    return arrival;
  }

  private CompletableFuture<Void> reopen() {
    Pb.WatchRequest resumed = request;
    return receiving
        .sleep(reopenPauses.next())
        .thenCompose(_ -> {
          var retries = new Retries(receiving, table.timeout(), Set.of());
          CompletableFuture<Void> opened =
              retries
                  .attempt(table.gateways().current(), GatewayGrpc.getWatchMethod(), resumed)
                  .thenAccept(this::useStream);
          return Futures.recover(
              Futures.recover(opened, CallFailure.class, retries::pause),
              UnavailableException.class,
              outage -> Futures.done());
        });
  }

  private synchronized void useStream(Retries.Reply<Pb.WatchResponse> reply) {
    stream = reply.rpc();
    reopenPauses = reopenPauses();
    accept(reply.response());
    if (isClosed) {
      dropStream();
    }
  }

  private synchronized void accept(Pb.WatchResponse response) {
    List<Event> events = new ArrayList<>();
    try {
      for (Pb.WatchResponse.Event sent : response.getEventsList()) {
        events.add(new Event(new Key(sent.getKey(), sent.getSortKey()), sent));
      }
    } catch (NotSupportedException unknownType) {
      dropStream();
      throw unknownType;
    }
    // An earlier response without events may not have been counted as delivered yet.
    settle();
    unread.addAll(events);
    request = request.toBuilder().setCursor(response.getCursor()).build();
    received =
        new Position(
            response.getCursor(), Math.max(received.watermarkMillis(), response.getWatermarkMs()));
  }

  private synchronized void dropStream() {
    if (stream != null) {
      stream.cancel();
      stream = null;
    }
  }
}
