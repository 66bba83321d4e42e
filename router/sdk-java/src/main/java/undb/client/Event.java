package undb.client;

import java.time.Instant;
import undb.client.internal.Pb;

/** One change of one record. */
public final class Event {
  /** The kinds of changes. */
  public enum Type {
    /** The record has a new value. An increment is reported as a put of the sum. */
    PUT,
    /** The record was deleted. */
    DELETE,
    /** The record's TTL has ended. */
    EXPIRE,
    /** The record has a new expiry and version. Its value is unchanged, and is not sent. */
    SET_EXPIRY
  }

  private final Type type;
  private final Key key;
  private final Pb.WatchResponse.Event message;

  Event(Key key, Pb.WatchResponse.Event message) {
    this.key = key;
    this.message = message;
    this.type =
        switch (message.getType()) {
          case TYPE_PUT -> Type.PUT;
          case TYPE_DELETE -> Type.DELETE;
          case TYPE_EXPIRE -> Type.EXPIRE;
          case TYPE_SET_EXPIRY -> Type.SET_EXPIRY;
          default ->
              throw new NotSupportedException(
                  "the gateway sent an unknown kind of change; upgrade the client");
        };
  }

  /** Returns the kind of the change. */
  public Type type() {
    return type;
  }

  /** Returns the record after the change. Only a put has a value. */
  public KeyValue record() {
    return new KeyValue(key, message.getRecord());
  }

  /** Returns a number that grows with every change of the key. */
  public long position() {
    return message.getPosition();
  }

  /** Returns when the change was made. */
  public Instant time() {
    return Instant.ofEpochMilli(message.getTimeMs());
  }

  /**
   * Returns true if earlier changes of the key may be missing, for example because the watcher was
   * behind.
   */
  public boolean isCoalesced() {
    return message.getCoalesced();
  }

  @Override
  public String toString() {
    return "Event[type=" + type + ", key=" + key + ", position=" + position() + "]";
  }
}
