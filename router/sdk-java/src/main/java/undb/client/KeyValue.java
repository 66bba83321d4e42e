package undb.client;

import java.time.Instant;
import java.util.Objects;
import java.util.Optional;
import undb.client.internal.Pb;

/** A record: a key, its value and its metadata. It is immutable. */
public final class KeyValue {
  private final Key key;
  final Pb.Record message;

  KeyValue(Key key, Pb.Record message) {
    this.key = key;
    this.message = message;
  }

  static Optional<KeyValue> of(Key key, Pb.GetResponse response) {
    return response.hasRecord()
        ? Optional.of(new KeyValue(key, response.getRecord()))
        : Optional.empty();
  }

  static KeyValue of(Pb.ScanResponse.Entry entry) {
    return new KeyValue(new Key(entry.getKey(), entry.getSortKey()), entry.getRecord());
  }

  /** Returns true for the kind of a Redis hash, list, set, sorted set or stream. */
  static boolean isCollection(int kind) {
    return switch (kind) {
      case 1, 3, 4, 5, 6 -> true;
      default -> false;
    };
  }

  /** Returns the record's key. */
  public Key key() {
    return key;
  }

  /** Returns a copy of the value. It is empty if the value was not read; see {@link #hasValue}. */
  public byte[] value() {
    return message.getValue().toByteArray();
  }

  /** Returns the value, decoded as UTF-8. */
  public String valueAsString() {
    return message.getValue().toStringUtf8();
  }

  /** Returns false if the value was not read, or belongs to a Redis collection. */
  public boolean hasValue() {
    return !message.getValue().isEmpty() || size() == 0;
  }

  /** Returns the length of the value, even if the value was not read. */
  public int size() {
    return message.getValueLen();
  }

  /**
   * Returns the version for {@link Mutation#ifVersion}. It changes with every write and is never
   * reused.
   */
  public long version() {
    return message.getVersion();
  }

  /** Returns when the record expires, if it does. */
  public Optional<Instant> expiresAt() {
    long millis = message.getExpireAtMs();
    // The field is unsigned.
    return millis == 0
        ? Optional.empty()
        : Optional.of(Instant.ofEpochMilli(millis < 0 ? Long.MAX_VALUE : millis));
  }

  /** Returns 0 for a plain value. Other kinds belong to the Redis and HTTP protocols. */
  public int kind() {
    return message.getKind();
  }

  @Override
  public boolean equals(Object other) {
    return other instanceof KeyValue that && key.equals(that.key) && message.equals(that.message);
  }

  @Override
  public int hashCode() {
    return Objects.hash(key, message);
  }

  @Override
  public String toString() {
    return "KeyValue[key=" + key + ", version=" + version() + ", size=" + size() + "]";
  }
}
