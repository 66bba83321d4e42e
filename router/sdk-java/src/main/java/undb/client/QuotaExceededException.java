package undb.client;

import java.time.Duration;

/** A rate quota does not allow the call within its timeout. */
public final class QuotaExceededException extends UnavailableException {
  private static final long serialVersionUID = 1;
  private final Duration retryAfter;

  QuotaExceededException(String message, Duration retryAfter) {
    super("QUOTA_EXCEEDED", message);
    this.retryAfter = retryAfter;
  }

  /** Returns the time until the quota allows the call. */
  public Duration retryAfter() {
    return retryAfter;
  }
}
