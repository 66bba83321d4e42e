package undb.client;

import com.google.protobuf.ByteString;
import java.time.Duration;
import java.time.Instant;
import undb.client.internal.Pb;

/**
 * One change of one record. It is immutable, so each option returns a new mutation.
 *
 * <pre>{@code
 * table.write(Mutation.put("session", "Ada").ifAbsent().ttl(Duration.ofSeconds(30)));
 * }</pre>
 *
 * <p>A mutation has at most one condition. If that does not hold, the write throws a {@link
 * ConditionFailedException}.
 */
public final class Mutation {
  private static final int VALUE_BYTES_MAX = 16 << 20;
  final Pb.Mutation message;

  private Mutation(Pb.Mutation.Builder message) {
    this.message = message.build();
  }

  private static Pb.Mutation.Builder at(Key key) {
    return Pb.Mutation.newBuilder().setKey(key.hash).setSortKey(key.sort);
  }

  /** Writes a value. Without an option for the expiry, the table's default TTL applies. */
  public static Mutation put(String key, String value) {
    return put(Key.of(key), value);
  }

  /** Is like {@link #put(String, String)} for any key. */
  public static Mutation put(Key key, String value) {
    return putBytes(key, Arguments.utf8(value));
  }

  /** Is like {@link #put(String, String)} for any key and value. */
  public static Mutation put(Key key, byte[] value) {
    return putBytes(key, ByteString.copyFrom(value));
  }

  private static Mutation putBytes(Key key, ByteString value) {
    return new Mutation(at(key).setPut(Pb.Mutation.Put.newBuilder().setValue(checked(value))));
  }

  /** Removes a record, if there is one. */
  public static Mutation delete(String key) {
    return delete(Key.of(key));
  }

  /** Is like {@link #delete(String)} for any key. */
  public static Mutation delete(Key key) {
    return new Mutation(at(key).setDelete(Pb.Mutation.Delete.getDefaultInstance()));
  }

  /** Adds to a value that is a decimal integer of 64 bits. */
  public static Mutation increment(String key, long by) {
    return increment(Key.of(key), by);
  }

  /** Is like {@link #increment(String, long)} for any key. */
  public static Mutation increment(Key key, long by) {
    return new Mutation(at(key).setIncrement(Pb.Mutation.Increment.newBuilder().setBy(by)));
  }

  /** Makes an existing record expire after a duration. */
  public static Mutation expire(Key key, Duration ttl) {
    return new Mutation(at(key).setSetExpiry(Pb.Expiry.newBuilder().setTtlMs(ttlMillis(ttl))));
  }

  /** Makes an existing record expire at a time. */
  public static Mutation expire(Key key, Instant time) {
    return new Mutation(
        at(key).setSetExpiry(Pb.Expiry.newBuilder().setExpireAtMs(Arguments.epochMillis(time))));
  }

  /** Removes the expiry of an existing record. */
  public static Mutation persist(Key key) {
    return new Mutation(at(key).setSetExpiry(Pb.Expiry.newBuilder().setNever(true)));
  }

  /** Changes nothing, but makes its batch depend on a condition, which you must add. */
  public static Mutation check(Key key) {
    return new Mutation(at(key).setCheck(Pb.Mutation.Check.getDefaultInstance()));
  }

  /** Requires that the record exists. */
  public Mutation ifExists() {
    return withCondition(Pb.Condition.newBuilder().setExists(true));
  }

  /** Requires that there is no record. */
  public Mutation ifAbsent() {
    return withCondition(Pb.Condition.newBuilder().setExists(false));
  }

  /** Requires that the record has this version. The version 0 requires that there is no record. */
  public Mutation ifVersion(long version) {
    return withCondition(Pb.Condition.newBuilder().setVersion(version));
  }

  /** Requires that the record has this value. */
  public Mutation ifValue(String value) {
    return withCondition(Pb.Condition.newBuilder().setValue(checked(Arguments.utf8(value))));
  }

  /** Requires that the record has this value. */
  public Mutation ifValue(byte[] value) {
    return withCondition(Pb.Condition.newBuilder().setValue(checked(ByteString.copyFrom(value))));
  }

  /** Returns the record before the write, in the result or with the failed condition. */
  public Mutation returnPrevious() {
    return new Mutation(message.toBuilder().setReturnPrevious(true));
  }

  /**
   * In an active-active table, runs at the proxy's site even if the mutation depends on the current
   * record.
   */
  public Mutation local() {
    return new Mutation(message.toBuilder().setLocal(true));
  }

  /** Sets the TTL of a put, or of a record that an increment creates. */
  public Mutation ttl(Duration ttl) {
    if (message.hasIncrement()) {
      return new Mutation(
          message.toBuilder()
              .setIncrement(message.getIncrement().toBuilder().setTtlMs(ttlMillis(ttl))));
    }
    return withExpiry(Pb.Expiry.newBuilder().setTtlMs(ttlMillis(ttl)));
  }

  /** Makes the record of a put expire at a time. */
  public Mutation expireAt(Instant time) {
    return withExpiry(Pb.Expiry.newBuilder().setExpireAtMs(Arguments.epochMillis(time)));
  }

  /** Makes a put keep the expiry of the record that it replaces. */
  public Mutation keepTtl() {
    return withExpiry(Pb.Expiry.newBuilder().setKeep(true));
  }

  /** Makes the record of a put never expire, regardless of the table's default TTL. */
  public Mutation noExpiry() {
    return withExpiry(Pb.Expiry.newBuilder().setNever(true));
  }

  /** Sets what a missing record counts as in an increment. The default is 0. */
  public Mutation initial(long initial) {
    Arguments.check(message.hasIncrement(), "only an increment has an initial value");
    return new Mutation(
        message.toBuilder().setIncrement(message.getIncrement().toBuilder().setInitial(initial)));
  }

  /** Returns the key of the record. */
  public Key key() {
    return new Key(message.getKey(), message.getSortKey());
  }

  @Override
  public String toString() {
    return "Mutation[" + message.getOperationCase() + " " + key() + "]";
  }

  private Mutation withCondition(Pb.Condition.Builder condition) {
    Arguments.check(
        !message.hasCondition(),
        "a mutation has only one condition; add a check to its batch for another");
    return new Mutation(message.toBuilder().setCondition(condition));
  }

  private Mutation withExpiry(Pb.Expiry.Builder expiry) {
    Arguments.check(message.hasPut(), "this option for the expiry applies only to a put");
    Arguments.check(
        !message.getPut().hasExpiry(), "give only one of ttl, expireAt, keepTtl and noExpiry");
    return new Mutation(message.toBuilder().setPut(message.getPut().toBuilder().setExpiry(expiry)));
  }

  private static ByteString checked(ByteString value) {
    Arguments.checkSize("bytes of a value", value.size(), VALUE_BYTES_MAX);
    return value;
  }

  private static long ttlMillis(Duration ttl) {
    Arguments.check(
        !ttl.isZero(), "a TTL must be above 0; omit it for a record that does not expire");
    return Arguments.millis(ttl, "a TTL");
  }
}
