package undb.client;

import com.google.protobuf.ByteString;
import java.util.NavigableMap;
import undb.client.internal.Pb;

/**
 * The keys from {@code start} inclusive to {@code end} exclusive. Null means that there is no end.
 */
record KeyRange(Key start, Key end) {
  private static final ByteString ZERO = ByteString.copyFrom(new byte[1]);

  static KeyRange of(Pb.Span span) {
    if (span.hasBetween()) {
      Pb.Span.Between between = span.getBetween();
      return new KeyRange(key(between.getStart()), between.hasEnd() ? key(between.getEnd()) : null);
    }
    if (span.hasWithin()) {
      Pb.Span.Within within = span.getWithin();
      return ofSortKeys(
          within.getKey(), within.getSortKeyPrefix(), beyond(within.getSortKeyPrefix()));
    }
    if (span.hasSortBetween()) {
      Pb.Span.SortBetween sorts = span.getSortBetween();
      return ofSortKeys(sorts.getKey(), sorts.getStart(), sorts.hasEnd() ? sorts.getEnd() : null);
    }
    ByteString beyond = beyond(span.getPrefix());
    return new KeyRange(
        new Key(span.getPrefix(), ByteString.EMPTY),
        beyond == null ? null : new Key(beyond, ByteString.EMPTY));
  }

  private static Key key(Pb.Key key) {
    return new Key(key.getKey(), key.getSortKey());
  }

  private static KeyRange ofSortKeys(ByteString hash, ByteString start, ByteString end) {
    return new KeyRange(
        new Key(hash, start),
        end == null ? new Key(hash.concat(ZERO), ByteString.EMPTY) : new Key(hash, end));
  }

  /**
   * Returns the least bytes that are greater than all bytes with the prefix, or null if there are
   * none.
   */
  private static ByteString beyond(ByteString prefix) {
    byte[] bytes = prefix.toByteArray();
    for (int last = bytes.length - 1; last >= 0; last--) {
      if (++bytes[last] != 0) {
        return ByteString.copyFrom(bytes, 0, last + 1);
      }
    }
    return null;
  }

  boolean isEmpty() {
    return end != null && end.compareTo(start) <= 0;
  }

  boolean contains(Key key) {
    return start.compareTo(key) <= 0 && (end == null || key.compareTo(end) < 0);
  }

  /** Returns a view of the entries in this range. */
  <V> NavigableMap<Key, V> select(NavigableMap<Key, V> entries) {
    return end == null
        ? entries.tailMap(start, true)
        : entries.subMap(start, true, isEmpty() ? start : end, false);
  }

  /** Returns the keys that a scan has passed when it has returned {@code last}. */
  KeyRange through(Key last, boolean isReverse) {
    return isReverse ? new KeyRange(last, end) : new KeyRange(start, successor(last));
  }

  /** Returns the keys that a scan has not passed when it has returned {@code last}. */
  KeyRange after(Key last, boolean isReverse) {
    return isReverse ? new KeyRange(start, last) : new KeyRange(successor(last), end);
  }

  private static Key successor(Key key) {
    return new Key(key.hash, key.sort.concat(ZERO));
  }
}
