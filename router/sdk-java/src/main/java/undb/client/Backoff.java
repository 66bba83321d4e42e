package undb.client;

import java.time.Duration;
import java.util.concurrent.ThreadLocalRandom;

/** Pauses that double up to a maximum, with jitter. One sequence of attempts uses it at a time. */
final class Backoff {
  static final Duration MAX = Duration.ofMillis(500);
  private final Duration max;
  private Duration next;

  Backoff(Duration first, Duration max) {
    this.next = first;
    this.max = max;
  }

  /** Returns the pauses between the reads of a lock. */
  static Backoff forPolling() {
    return new Backoff(Duration.ofMillis(16), MAX);
  }

  Duration next() {
    long nanos = next.toNanos();
    next = Arguments.min(next.multipliedBy(2), max);
    return Duration.ofNanos(ThreadLocalRandom.current().nextLong(nanos / 2, nanos));
  }
}
