package undb.client;

import com.google.protobuf.ByteString;
import java.util.ArrayList;
import java.util.List;
import undb.client.internal.Pb;

/**
 * Says where the records of a span are stored, which differs from the span only in a tagged table.
 */
final class Selection {
  /** It contains all selected records. */
  final Span stored;

  /** The name of every record in {@link #stored} is in the span. */
  final boolean isExact;

  /** {@link #stored} is the whole table, although the span is not. */
  final boolean isSearch;

  private final boolean usesTags;
  private final KeyRange names;

  Selection(Span span, boolean usesTags) {
    Pb.Span message = span.message;
    this.usesTags = usesTags;
    this.names = KeyRange.of(message);
    boolean isLiteral = !usesTags || span.isWholeTable();
    ByteString tag = isLiteral || message.hasBetween() ? null : Tags.inBraces(names.start().hash);
    boolean hasTag = tag != null && !tag.isEmpty();
    isExact = isLiteral || hasTag;
    isSearch = !isExact && (message.hasBetween() || (message.hasPrefix() && tag == null));
    stored = hasTag ? underTag(message, tag) : isSearch ? Span.all() : span;
  }

  private Span underTag(Pb.Span span, ByteString tag) {
    if (span.hasPrefix()) {
      return Span.within(new Key(tag, Tags.sortPrefix(span.getPrefix())));
    }
    Key start = Tags.stored(names.start());
    if (span.hasWithin()) {
      return Span.within(start);
    }
    return Span.sortBetween(
        start,
        span.getSortBetween().hasEnd()
            ? Tags.stored(names.end())
            : Tags.beyond(names.start().hash));
  }

  /** Returns the key that the caller sees, or null if the record is not selected. */
  Key name(Key storedKey) {
    if (!usesTags) {
      return storedKey;
    }
    Key name = Tags.name(storedKey);
    return name != null && names.contains(name) ? name : null;
  }

  /** Returns the selected records under their names. */
  List<KeyValue> filter(List<KeyValue> records) {
    List<KeyValue> selected = new ArrayList<>();
    for (KeyValue record : records) {
      Key name = name(record.key());
      if (name != null) {
        selected.add(record.withKey(name));
      }
    }
    return selected;
  }
}
