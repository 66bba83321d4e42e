package undb.client;

import com.google.protobuf.ByteString;

/** The options of a scan. They are immutable, so each option returns a new object. */
public final class ScanOptions {
  static final int PAGE_SIZE_MAX = 10_000;
  final boolean isReverse;
  final boolean isKeysOnly;
  final int pageSize;
  final long limit;
  final ByteString cursor;

  private ScanOptions(
      boolean isReverse, boolean isKeysOnly, int pageSize, long limit, ByteString cursor) {
    this.isReverse = isReverse;
    this.isKeysOnly = isKeysOnly;
    this.pageSize = pageSize;
    this.limit = limit;
    this.cursor = cursor;
  }

  /** Returns the options that read all records of a span with their values, in ascending order. */
  public static ScanOptions defaults() {
    return new ScanOptions(false, false, 1000, Long.MAX_VALUE, ByteString.EMPTY);
  }

  /** Reads in descending order. */
  public ScanOptions reverse() {
    return new ScanOptions(true, isKeysOnly, pageSize, limit, cursor);
  }

  /** Reads the keys and the metadata, but no values. */
  public ScanOptions keysOnly() {
    return new ScanOptions(isReverse, true, pageSize, limit, cursor);
  }

  /** Sets the most records in one request: 1,000 by default, and at most 10,000. */
  public ScanOptions pageSize(int records) {
    Arguments.check(records >= 1, "pageSize must be at least 1");
    return new ScanOptions(isReverse, isKeysOnly, Math.min(records, PAGE_SIZE_MAX), limit, cursor);
  }

  /** Ends the scan after this many records. The cursor of the last page continues after them. */
  public ScanOptions limit(long records) {
    Arguments.check(records >= 0, "limit must not be negative");
    return new ScanOptions(isReverse, isKeysOnly, pageSize, records, cursor);
  }

  /** Continues a scan with the same span and direction after a {@link Page}. */
  public ScanOptions cursor(byte[] position) {
    return new ScanOptions(isReverse, isKeysOnly, pageSize, limit, ByteString.copyFrom(position));
  }
}
