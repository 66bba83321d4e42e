package undb.client;

import com.google.protobuf.ByteString;
import undb.client.internal.Pb;

/** A part of a table. It is immutable. */
public final class Span {
  // A proxy of version 0.1.2 knows the whole table only as an empty prefix.
  private static final Span ALL =
      new Span(Pb.Span.newBuilder().setAll(true).setPrefix(ByteString.EMPTY));
  final Pb.Span message;

  private Span(Pb.Span.Builder message) {
    this.message = message.build();
  }

  /** Selects the whole table. The records of a hash table are in the order of their hashes. */
  public static Span all() {
    return ALL;
  }

  /**
   * Selects the records whose hash key begins with a prefix. It needs a table with range
   * partitioning.
   */
  public static Span prefix(String prefix) {
    return new Span(Pb.Span.newBuilder().setPrefix(Arguments.utf8(prefix)));
  }

  /** Is like {@link #prefix(String)} for bytes. */
  public static Span prefix(byte[] prefix) {
    return new Span(Pb.Span.newBuilder().setPrefix(ByteString.copyFrom(prefix)));
  }

  /**
   * Selects the records from {@code start} inclusive to {@code end} exclusive. It needs range
   * partitioning.
   */
  public static Span between(Key start, Key end) {
    return new Span(
        Pb.Span.newBuilder()
            .setBetween(
                Pb.Span.Between.newBuilder().setStart(start.message()).setEnd(end.message())));
  }

  /**
   * Selects the records from {@code start} to the end of the table. It needs range partitioning.
   */
  public static Span from(Key start) {
    return new Span(
        Pb.Span.newBuilder().setBetween(Pb.Span.Between.newBuilder().setStart(start.message())));
  }

  /** Selects all records of one hash key. */
  public static Span within(String hashKey) {
    return within(Key.of(hashKey));
  }

  /**
   * Selects the records with the hash key of {@code prefix} whose sort key begins with that of
   * {@code prefix}.
   */
  public static Span within(Key prefix) {
    return new Span(
        Pb.Span.newBuilder()
            .setWithin(
                Pb.Span.Within.newBuilder().setKey(prefix.hash).setSortKeyPrefix(prefix.sort)));
  }

  /**
   * Selects the records of one hash key from {@code start} inclusive to {@code end} exclusive, in
   * any table.
   */
  public static Span sortBetween(Key start, Key end) {
    Arguments.check(
        start.hash.equals(end.hash),
        "both keys of sortBetween must have the same hash key; otherwise use between");
    return new Span(
        Pb.Span.newBuilder()
            .setSortBetween(
                Pb.Span.SortBetween.newBuilder()
                    .setKey(start.hash)
                    .setStart(start.sort)
                    .setEnd(end.sort)));
  }

  /** Selects the records of one hash key from {@code start} on, in any table. */
  public static Span sortFrom(Key start) {
    return new Span(
        Pb.Span.newBuilder()
            .setSortBetween(
                Pb.Span.SortBetween.newBuilder().setKey(start.hash).setStart(start.sort)));
  }

  /** Returns true for {@link #all}, an empty prefix and a range without bounds. */
  boolean isWholeTable() {
    KeyRange keys = KeyRange.of(message);
    return keys.end() == null && keys.start().hash.isEmpty() && keys.start().sort.isEmpty();
  }
}
