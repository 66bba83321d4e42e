package undb.client;

import com.google.protobuf.ByteString;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.NavigableMap;
import java.util.NavigableSet;
import java.util.Optional;
import java.util.TreeMap;
import java.util.TreeSet;
import undb.client.internal.Pb;

/**
 * What a transaction has read from one table and will write to it, by stored key. The transaction's
 * monitor guards it.
 *
 * <p>The first read of a key counts. If a later read finds something else, their checks cannot both
 * hold.
 */
final class TransactionTable {
  record PageRequest(Pb.Span span, boolean isReverse, ByteString cursor) {}

  record PageKeys(List<Key> keys, ByteString cursor) {}

  /** The first handle that the transaction has used. */
  final TableRef ref;

  final NavigableMap<Key, List<Pb.Mutation>> writes = new TreeMap<>();

  /** A repeated scan gets the same pages. */
  final Map<PageRequest, PageKeys> pages = new HashMap<>();

  /** Null means that the key was absent. */
  private final NavigableMap<Key, Pb.Record> records = new TreeMap<>();

  /**
   * The records that scans show for Redis collections. A get goes to the gateway, which refuses it.
   */
  private final NavigableMap<Key, Pb.Record> collections = new TreeMap<>();

  /** Disjoint ranges by their starts. Their other keys were absent. */
  private final NavigableMap<Key, KeyRange> scanned = new TreeMap<>();

  TransactionTable(TableRef ref) {
    this.ref = ref;
  }

  /** Returns true if a get must ask the gateway. */
  boolean needsRead(Key key) {
    return !knows(key)
        && writes.getOrDefault(key, List.of()).stream().noneMatch(PendingWrites::replaces);
  }

  private boolean knows(Key key) {
    return records.containsKey(key)
        || (!collections.containsKey(key) && scannedAround(key) != null);
  }

  private KeyRange scannedAround(Key key) {
    Map.Entry<Key, KeyRange> before = scanned.floorEntry(key);
    return before != null && before.getValue().contains(key) ? before.getValue() : null;
  }

  void noteGet(Key key, Pb.Record record) {
    if (!knows(key)) {
      records.put(key, record);
    }
  }

  void noteScanned(Key key, Pb.Record record) {
    Pb.Record known = records.get(key);
    if (new KeyValue(key, record).hasValue()) {
      if (!collections.containsKey(key)) {
        noteGet(key, record);
      }
    } else if (!knows(key) || (known != null && known.getVersion() == record.getVersion())) {
      collections.putIfAbsent(key, record);
    }
  }

  /** Adds a range whose records have been noted, and merges it with the ranges that it overlaps. */
  void notePassed(KeyRange passed) {
    if (!passed.isEmpty()) {
      KeyRange first = scannedAround(passed.start());
      KeyRange last = passed.end() == null ? null : scannedAround(passed.end());
      var merged =
          new KeyRange(
              first == null ? passed.start() : first.start(),
              last == null ? passed.end() : last.end());
      merged.select(scanned).clear();
      scanned.put(merged.start(), merged);
    }
  }

  /** Returns the keys of a range that the transaction has read or written. */
  NavigableSet<Key> keysIn(KeyRange range) {
    NavigableSet<Key> keys = new TreeSet<>(range.select(records).keySet());
    keys.addAll(range.select(collections).keySet());
    keys.addAll(range.select(writes).keySet());
    return keys;
  }

  /** Returns a record as a get sees it after the transaction's own writes. */
  Optional<KeyValue> get(Key key) {
    return afterWrites(key, records.get(key));
  }

  /** Returns a record as a scan sees it after the transaction's own writes. */
  Optional<KeyValue> getAsScanned(Key key) {
    return afterWrites(key, collections.getOrDefault(key, records.get(key)));
  }

  private Optional<KeyValue> afterWrites(Key key, Pb.Record stored) {
    return Optional.ofNullable(
            PendingWrites.apply(
                stored, writes.getOrDefault(key, List.of()), ref.gateways().nowMillis()))
        .map(record -> new KeyValue(key, record));
  }
}
