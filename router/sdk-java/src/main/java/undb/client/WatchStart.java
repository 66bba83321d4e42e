package undb.client;

import java.time.Instant;
import undb.client.internal.Pb;

/** Where a stream of changes begins. */
public final class WatchStart {
  final Pb.WatchRequest request;

  private WatchStart(Pb.WatchRequest.Builder request) {
    this.request = request.build();
  }

  /** Begins with the writes that start after the watcher has been opened. */
  public static WatchStart now() {
    return new WatchStart(Pb.WatchRequest.newBuilder());
  }

  /** Begins with the current state of every record. */
  public static WatchStart beginning() {
    return new WatchStart(Pb.WatchRequest.newBuilder().setFromStart(true));
  }

  /** Begins with the changes made at or after a time. */
  public static WatchStart since(Instant time) {
    return new WatchStart(Pb.WatchRequest.newBuilder().setFromMs(Arguments.epochMillis(time)));
  }

  /** Continues a stream that had the same span, from its {@link Watcher#cursor}. */
  public static WatchStart cursor(String cursor) {
    return new WatchStart(Pb.WatchRequest.newBuilder().setCursor(cursor));
  }
}
