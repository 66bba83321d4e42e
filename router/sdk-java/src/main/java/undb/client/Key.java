package undb.client;

import com.google.protobuf.ByteString;
import com.google.protobuf.TextFormat;
import java.util.Comparator;
import undb.client.internal.Pb;

/**
 * The key of a record. Records with the same hash key are in one shard, ordered by their sort keys.
 * Most records have an empty sort key. Keys are immutable, and compare as unsigned bytes.
 */
public final class Key implements Comparable<Key> {
  final ByteString hash;
  final ByteString sort;

  Key(ByteString hash, ByteString sort) {
    this.hash = hash;
    this.sort = sort;
  }

  /** Returns a key with an empty sort key. */
  public static Key of(String hashKey) {
    return of(hashKey, "");
  }

  /** Returns a key with an empty sort key. */
  public static Key of(byte[] hashKey) {
    return new Key(ByteString.copyFrom(hashKey), ByteString.EMPTY);
  }

  /** Returns a key with a sort key. */
  public static Key of(String hashKey, String sortKey) {
    return new Key(Arguments.utf8(hashKey), Arguments.utf8(sortKey));
  }

  /** Returns a key with a sort key. */
  public static Key of(byte[] hashKey, byte[] sortKey) {
    return new Key(ByteString.copyFrom(hashKey), ByteString.copyFrom(sortKey));
  }

  /** Returns a copy of the hash key. */
  public byte[] hashKey() {
    return hash.toByteArray();
  }

  /** Returns a copy of the sort key. */
  public byte[] sortKey() {
    return sort.toByteArray();
  }

  /** Returns the hash key, decoded as UTF-8. */
  public String hashKeyAsString() {
    return hash.toStringUtf8();
  }

  /** Returns the sort key, decoded as UTF-8. */
  public String sortKeyAsString() {
    return sort.toStringUtf8();
  }

  Pb.Key message() {
    return Pb.Key.newBuilder().setKey(hash).setSortKey(sort).build();
  }

  @Override
  public int compareTo(Key other) {
    Comparator<ByteString> order = ByteString.unsignedLexicographicalComparator();
    int byHash = order.compare(hash, other.hash);
    return byHash != 0 ? byHash : order.compare(sort, other.sort);
  }

  @Override
  public boolean equals(Object other) {
    return other instanceof Key key && hash.equals(key.hash) && sort.equals(key.sort);
  }

  @Override
  public int hashCode() {
    return 31 * hash.hashCode() + sort.hashCode();
  }

  /** Returns the key for a log, with escapes for all bytes but printable ASCII. */
  @Override
  public String toString() {
    return sort.isEmpty() ? quoted(hash) : "(" + quoted(hash) + ", " + quoted(sort) + ")";
  }

  private static String quoted(ByteString bytes) {
    return '"' + TextFormat.escapeBytes(bytes) + '"';
  }
}
