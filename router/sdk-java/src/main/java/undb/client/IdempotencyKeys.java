package undb.client;

import java.util.ArrayList;
import java.util.List;
import java.util.NavigableSet;
import java.util.TreeSet;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;
import undb.client.internal.Pb;

/** Hands out the idempotency keys of one table's writes. */
final class IdempotencyKeys {
  /**
   * A shard remembers the last 128 writes of an id, so no write gets further than this ahead of an
   * unfinished one.
   */
  private static final int WINDOW_LENGTH = 64;

  private static final class Window {
    final String id = UUID.randomUUID().toString();
    final NavigableSet<Long> unfinished = new TreeSet<>();
    long next;

    boolean hasRoom() {
      return unfinished.isEmpty() || next - unfinished.first() < WINDOW_LENGTH;
    }
  }

  private final List<Window> windows = new ArrayList<>();

  /** It is null until the table has been described. */
  volatile Long linkTerm;

  /** Runs {@code send} with a new key, which is unfinished until the result arrives. */
  <T> CompletableFuture<T> withKey(
      long createdMillis, Function<Pb.IdempotencyKey, CompletableFuture<T>> send) {
    Window window;
    long sequence;
    synchronized (this) {
      window = windowWithRoom();
      sequence = window.next++;
      window.unfinished.add(sequence);
    }
    var key =
        Pb.IdempotencyKey.newBuilder()
            .setId(window.id)
            .setSequence((int) sequence)
            .setCreatedMs(createdMillis)
            .setLinkTerm(linkTerm)
            .build();
    return Futures.call(() -> send.apply(key))
        .whenComplete((value, error) -> {
          synchronized (this) {
            window.unfinished.remove(sequence);
          }
        });
  }

  private Window windowWithRoom() {
    for (Window window : windows) {
      if (window.hasRoom()) {
        return window;
      }
    }
    var window = new Window();
    windows.add(window);
    return window;
  }
}
