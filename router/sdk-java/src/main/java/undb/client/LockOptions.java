package undb.client;

import java.time.Duration;

/** The options of a lock or a campaign. They are immutable, so each option returns a new object. */
public final class LockOptions {
  private static final int LABEL_BYTES_MAX = 1024;
  final Duration ttl;
  final String label;
  final Duration timeout;

  private LockOptions(Duration ttl, String label, Duration timeout) {
    this.ttl = ttl;
    this.label = label;
    this.timeout = timeout;
  }

  /** Returns the options with a TTL of 15 seconds, an empty label and no timeout. */
  public static LockOptions defaults() {
    return new LockOptions(Duration.ofSeconds(15), "", Arguments.FOREVER);
  }

  /**
   * Sets how long the lock outlives a holder that has stopped renewing it, from 1 second to 1 day.
   */
  public LockOptions ttl(Duration duration) {
    long millis = Arguments.millis(duration, "the TTL of a lock");
    Arguments.check(
        millis >= 1000 && millis <= 86_400_000,
        "the TTL of a lock must be from 1 second to 1 day, not " + Arguments.text(duration));
    return new LockOptions(duration, label, timeout);
  }

  /**
   * Sets a text of up to 1 KiB that other clients see as {@link LockHolder#label}, such as the
   * holder's address.
   */
  public LockOptions label(String text) {
    Arguments.checkSize("bytes of a lock's label", Arguments.utf8(text).size(), LABEL_BYTES_MAX);
    return new LockOptions(ttl, text, timeout);
  }

  /**
   * Limits the wait for the lock, which then ends with an {@link UnavailableException}. {@code
   * tryLock} does not wait.
   */
  public LockOptions timeout(Duration duration) {
    return new LockOptions(ttl, label, Arguments.timeout(duration));
  }
}
