package undb.client;

import java.time.Duration;

/** A time on the monotonic clock. */
record Deadline(long nanos) {
  static Deadline now() {
    return new Deadline(System.nanoTime());
  }

  static Deadline after(Duration duration) {
    return now().plus(duration);
  }

  Deadline plus(Duration duration) {
    return new Deadline(nanos + duration.toNanos());
  }

  /** Returns the time that is left, which is negative once the deadline has passed. */
  Duration left() {
    return Duration.ofNanos(nanos - System.nanoTime());
  }

  Duration elapsed() {
    return left().negated();
  }

  boolean hasPassed() {
    return nanos - System.nanoTime() <= 0;
  }
}
