package undb.client;

import java.util.Optional;
import undb.client.internal.Pb;

/** What a mutation did. */
public final class WriteResult {
  private final Key key;
  private final Pb.MutationResult message;

  WriteResult(Key key, Pb.MutationResult message) {
    this.key = key;
    this.message = message;
  }

  /** Returns the record's version after the write, or 0 if there is no record. */
  public long version() {
    return message.getVersion();
  }

  /** Returns whether there was a record before the write. */
  public boolean existed() {
    return message.getExisted();
  }

  /** Returns the sum of an increment. */
  public long number() {
    return message.getNumber();
  }

  /** Returns the record before the write, with {@link Mutation#returnPrevious}. */
  public Optional<KeyValue> previous() {
    return message.hasPrevious()
        ? Optional.of(new KeyValue(key, message.getPrevious()))
        : Optional.empty();
  }

  @Override
  public String toString() {
    return "WriteResult[key=" + key + ", version=" + version() + ", existed=" + existed() + "]";
  }
}
