package undb.client.conformance;

import static java.nio.charset.StandardCharsets.ISO_8859_1;

import com.google.gson.JsonArray;
import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import java.time.Duration;
import java.time.Instant;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Optional;
import java.util.function.Function;
import undb.client.AmbiguousException;
import undb.client.ConditionFailedException;
import undb.client.CursorExpiredException;
import undb.client.Event;
import undb.client.IntegerOverflowException;
import undb.client.InvalidArgumentException;
import undb.client.Key;
import undb.client.KeyValue;
import undb.client.LockHolder;
import undb.client.LockLostException;
import undb.client.Mutation;
import undb.client.NotAnIntegerException;
import undb.client.NotSupportedException;
import undb.client.PermissionDeniedException;
import undb.client.SnapshotExpiredException;
import undb.client.Span;
import undb.client.TableExistsException;
import undb.client.TableNotFoundException;
import undb.client.TooLargeException;
import undb.client.UnauthenticatedException;
import undb.client.UnavailableException;
import undb.client.WriteResult;
import undb.client.WrongKindException;

/**
 * Converts between the JSON of the conformance suite and the client's types. A text has one
 * character for each byte.
 */
final class Json {
  private Json() {}

  /** Returns an object with alternating names and values. A value may be null. */
  static Map<String, Object> object(Object... fields) {
    Map<String, Object> object = new HashMap<>();
    for (int index = 0; index < fields.length; index += 2) {
      object.put((String) fields[index], fields[index + 1]);
    }
    return object;
  }

  static Optional<JsonElement> field(JsonObject object, String name) {
    return Optional.ofNullable(object.get(name)).filter(value -> !value.isJsonNull());
  }

  static boolean flag(JsonObject object, String name) {
    return field(object, name).map(JsonElement::getAsBoolean).orElse(false);
  }

  static Optional<Long> number(JsonObject object, String name) {
    return field(object, name).map(JsonElement::getAsLong);
  }

  static Optional<Duration> duration(JsonObject object, String name) {
    return number(object, name).map(Duration::ofMillis);
  }

  static Optional<String> string(JsonObject object, String name) {
    return field(object, name).map(JsonElement::getAsString);
  }

  static <T> List<T> list(JsonObject object, String name, Function<JsonElement, T> convert) {
    return field(object, name).stream()
        .flatMap(list -> list.getAsJsonArray().asList().stream())
        .map(convert)
        .toList();
  }

  static byte[] bytes(JsonElement text) {
    return text.getAsString().getBytes(ISO_8859_1);
  }

  static String text(byte[] bytes) {
    return new String(bytes, ISO_8859_1);
  }

  static Key key(JsonElement key) {
    return key.isJsonArray()
        ? Key.of(bytes(key.getAsJsonArray().get(0)), bytes(key.getAsJsonArray().get(1)))
        : Key.of(bytes(key));
  }

  static Span span(JsonObject request) {
    if (!request.has("span")) {
      return Span.all();
    }
    Map.Entry<String, JsonElement> span =
        request.getAsJsonObject("span").entrySet().iterator().next();
    if (span.getKey().equals("prefix")) {
      return Span.prefix(bytes(span.getValue()));
    }
    JsonArray bounds = span.getValue().getAsJsonArray();
    return switch (span.getKey()) {
      case "between" -> Span.between(key(bounds.get(0)), key(bounds.get(1)));
      case "within" -> Span.within(key(bounds));
      case "sort_between" ->
          Span.sortBetween(key(bounds), Key.of(bytes(bounds.get(0)), bytes(bounds.get(2))));
      default -> throw new IllegalArgumentException("unknown span " + span.getKey());
    };
  }

  static Mutation mutation(JsonElement element) {
    JsonObject fields = element.getAsJsonObject();
    Mutation mutation = operation(fields);
    if (fields.has("if_exists")) {
      mutation = flag(fields, "if_exists") ? mutation.ifExists() : mutation.ifAbsent();
    }
    mutation = number(fields, "if_version").map(mutation::ifVersion).orElse(mutation);
    mutation = field(fields, "if_value").map(Json::bytes).map(mutation::ifValue).orElse(mutation);
    mutation = number(fields, "initial").map(mutation::initial).orElse(mutation);
    mutation = flag(fields, "keep_ttl") ? mutation.keepTtl() : mutation;
    return flag(fields, "return_previous") ? mutation.returnPrevious() : mutation;
  }

  private static Mutation operation(JsonObject fields) {
    Key key = key(fields.get("key"));
    int repeat = number(fields, "repeat").orElse(1L).intValue();
    Optional<Duration> ttl = duration(fields, "ttl_ms");
    Optional<Instant> time = number(fields, "expire_at_ms").map(Instant::ofEpochMilli);
    return switch (fields.get("op").getAsString()) {
      case "put" -> {
        Mutation put =
            Mutation.put(
                key, fields.get("value").getAsString().repeat(repeat).getBytes(ISO_8859_1));
        yield ttl.map(put::ttl).or(() -> time.map(put::expireAt)).orElse(put);
      }
      case "increment" -> {
        Mutation increment = Mutation.increment(key, fields.get("by").getAsLong());
        yield ttl.map(increment::ttl).orElse(increment);
      }
      case "expire" ->
          ttl.isPresent()
              ? Mutation.expire(key, ttl.get())
              : Mutation.expire(key, time.orElseThrow());
      case "delete" ->
          Mutation.delete(
              Key.of(text(key.hashKey()).repeat(repeat).getBytes(ISO_8859_1), key.sortKey()));
      case "persist" -> Mutation.persist(key);
      case "check" -> Mutation.check(key);
      default -> throw new IllegalArgumentException("unknown mutation " + fields.get("op"));
    };
  }

  static Map<String, Object> record(KeyValue record) {
    byte[] value = record.value();
    return object(
        "key",
        List.of(text(record.key().hashKey()), text(record.key().sortKey())),
        "value",
        text(Arrays.copyOf(value, Math.min(value.length, 100))),
        "length",
        value.length,
        "size",
        record.size(),
        "version",
        record.version(),
        "expire_at_ms",
        record.expiresAt().map(Instant::toEpochMilli).orElse(0L));
  }

  static Map<String, Object> found(Optional<KeyValue> record) {
    return record.map(Json::record).orElse(null);
  }

  static Map<String, Object> event(Event event) {
    Map<String, Object> shown = record(event.record());
    shown.putAll(
        object(
            "type",
            event.type().name().toLowerCase(Locale.ROOT),
            "coalesced",
            event.isCoalesced()));
    return shown;
  }

  static Map<String, Object> result(WriteResult result) {
    return object(
        "version",
        result.version(),
        "existed",
        result.existed(),
        "number",
        result.number(),
        "previous",
        found(result.previous()));
  }

  static Map<String, Object> holder(Optional<LockHolder> holder) {
    return object(
        "holder",
        holder.map(known -> object("id", known.id(), "label", known.label())).orElse(null));
  }

  /** The suite checks the class of an exception, and not only its code. */
  static Map<String, Object> failure(Throwable error) {
    Map<String, Object> shown =
        object(
            "error", ERRORS.getOrDefault(error.getClass(), "OTHER"), "message", error.toString());
    if (error instanceof ConditionFailedException failed) {
      shown.putAll(object("index", failed.index(), "current", found(failed.current())));
    }
    return shown;
  }

  private static final Map<Class<?>, String> ERRORS =
      Map.ofEntries(
          Map.entry(AmbiguousException.class, "AMBIGUOUS"),
          Map.entry(ConditionFailedException.class, "CONDITION_FAILED"),
          Map.entry(CursorExpiredException.class, "CURSOR_EXPIRED"),
          Map.entry(IntegerOverflowException.class, "OVERFLOW"),
          Map.entry(InvalidArgumentException.class, "INVALID_ARGUMENT"),
          Map.entry(LockLostException.class, "LOCK_LOST"),
          Map.entry(NotAnIntegerException.class, "NOT_AN_INTEGER"),
          Map.entry(NotSupportedException.class, "NOT_SUPPORTED"),
          Map.entry(PermissionDeniedException.class, "PERMISSION_DENIED"),
          Map.entry(SnapshotExpiredException.class, "SNAPSHOT_EXPIRED"),
          Map.entry(TableExistsException.class, "ALREADY_EXISTS"),
          Map.entry(TableNotFoundException.class, "TABLE_NOT_FOUND"),
          Map.entry(TooLargeException.class, "TOO_LARGE"),
          Map.entry(UnauthenticatedException.class, "UNAUTHENTICATED"),
          Map.entry(UnavailableException.class, "UNAVAILABLE"),
          Map.entry(WrongKindException.class, "WRONG_KIND"));
}
