package undb.client;

import java.util.concurrent.CompletableFuture;

/** One term of the leader of an {@link Election}. */
public final class Leadership extends Lock {
  Leadership(Acquisition.Grant grant) {
    super(grant);
  }

  /** Ends the term, as {@link #release} does. */
  public void resign() {
    release();
  }

  /** Is the asynchronous form of {@link #resign}. */
  public CompletableFuture<Void> resignAsync() {
    return releaseAsync();
  }
}
