package undb.client;

import static java.nio.charset.StandardCharsets.ISO_8859_1;

import com.google.protobuf.ByteString;

/**
 * Translates between the names of Redis and HTTP, and the keys that store them
 * (docs/reference/protocol.md). Its strings have one character for each byte.
 */
final class Tags {
  private static final String MARK = "\2";
  private static final String TERMINATOR = "\0\1";

  private Tags() {}

  private static String text(ByteString bytes) {
    return bytes.toString(ISO_8859_1);
  }

  private static ByteString bytes(String text) {
    return ByteString.copyFrom(text, ISO_8859_1);
  }

  /**
   * Returns the bytes between the first opening brace and the next closing one, or null. An empty
   * result is no tag.
   */
  static ByteString inBraces(ByteString name) {
    String text = text(name);
    int open = text.indexOf('{');
    int close = open < 0 ? -1 : text.indexOf('}', open);
    return close < 0 ? null : name.substring(open + 1, close);
  }

  /** Returns what the stored sort keys of all tagged names with this prefix begin with. */
  static ByteString sortPrefix(ByteString namePrefix) {
    return bytes(MARK + text(namePrefix).replace("\0", "\0\377"));
  }

  /** Returns the key under which Redis and HTTP store a name. */
  static Key stored(Key name) {
    ByteString tag = inBraces(name.hash);
    return tag == null || tag.isEmpty()
        ? name
        : new Key(tag, sortPrefix(name.hash).concat(bytes(TERMINATOR)).concat(name.sort));
  }

  /** Returns the least stored key that follows all records of a tagged hash key. */
  static Key beyond(ByteString name) {
    return new Key(inBraces(name), sortPrefix(name).concat(bytes("\0\2")));
  }

  /**
   * Is the inverse of {@link #stored}. It returns null for a key with a tag that was stored
   * literally.
   */
  static Key name(Key key) {
    String sort = text(key.sort);
    int end = sort.indexOf(TERMINATOR);
    if (sort.startsWith(MARK) && end > 0) {
      var name =
          new Key(
              bytes(sort.substring(1, end).replace("\0\377", "\0")), key.sort.substring(end + 2));
      if (stored(name).equals(key)) {
        return name;
      }
    }
    return stored(key).equals(key) ? key : null;
  }
}
