package undb.client;

import com.google.protobuf.ByteString;
import java.time.Duration;
import java.time.Instant;

/** Checks and converts the arguments of the public methods. */
final class Arguments {
  /** Longer timeouts are reduced to this, so that no sum of nanoseconds overflows. */
  static final Duration FOREVER = Duration.ofDays(36_500);

  private Arguments() {}

  static void check(boolean isValid, String message) {
    if (!isValid) {
      throw new InvalidArgumentException(message);
    }
  }

  static void checkSize(String what, int size, int limit) {
    if (size > limit) {
      throw new TooLargeException("too many " + what + ": " + size + "; the limit is " + limit);
    }
  }

  /** Refuses half of a surrogate pair, which Java would silently encode as a question mark. */
  static ByteString utf8(String text) {
    ByteString bytes = ByteString.copyFromUtf8(text);
    check(
        bytes.toStringUtf8().equals(text),
        "the text has an unpaired surrogate, which UTF-8 cannot store; pass bytes instead");
    return bytes;
  }

  static Duration timeout(Duration timeout) {
    check(!timeout.isNegative() && !timeout.isZero(), "a timeout must be positive");
    return min(timeout, FOREVER);
  }

  /** Returns a duration in milliseconds, rounded up. */
  static long millis(Duration duration, String what) {
    check(
        !duration.isNegative() && duration.compareTo(Duration.ofMillis(Long.MAX_VALUE)) < 0,
        what + " must not be negative, and must fit into 64 bits of milliseconds");
    return duration.plusNanos(999_999).toMillis();
  }

  /** Returns milliseconds since 1970. The result is never 0, which means "no time" on the wire. */
  static long epochMillis(Instant time) {
    check(
        time.isBefore(Instant.ofEpochMilli(Long.MAX_VALUE)),
        "the time must fit into 64 bits of milliseconds");
    return time.isAfter(Instant.EPOCH) ? Math.max(time.toEpochMilli(), 1) : 1;
  }

  static Duration min(Duration first, Duration second) {
    return first.compareTo(second) <= 0 ? first : second;
  }

  static Duration max(Duration first, Duration second) {
    return first.compareTo(second) >= 0 ? first : second;
  }

  /** Formats a duration for a message. */
  static String text(Duration duration) {
    return duration.toMillis() / 1000.0 + " s";
  }
}
