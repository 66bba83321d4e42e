package undb.client;

import com.google.protobuf.ByteString;
import java.util.List;
import java.util.Optional;

/** One page of a scan. It can be short or empty although more records follow. */
public final class Page {
  private final List<KeyValue> records;
  private final ByteString cursor;

  Page(List<KeyValue> records, ByteString cursor) {
    this.records = List.copyOf(records);
    this.cursor = cursor;
  }

  /** Returns the records in the order of the scan. */
  public List<KeyValue> records() {
    return records;
  }

  /**
   * Returns the position for {@link ScanOptions#cursor}, or nothing if the span has no more
   * records.
   */
  public Optional<byte[]> cursor() {
    return cursor.isEmpty() ? Optional.empty() : Optional.of(cursor.toByteArray());
  }
}
