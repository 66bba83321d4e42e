package undb.client.conformance;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.Gson;
import com.google.gson.GsonBuilder;
import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.file.Path;
import java.time.Instant;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;
import undb.client.Event;
import undb.client.Key;
import undb.client.KeyValue;
import undb.client.LeaderObserver;
import undb.client.Leadership;
import undb.client.Lock;
import undb.client.LockOptions;
import undb.client.Mutation;
import undb.client.Page;
import undb.client.PartialWriteException;
import undb.client.Scan;
import undb.client.ScanOptions;
import undb.client.Snapshot;
import undb.client.Span;
import undb.client.Table;
import undb.client.TableInfo;
import undb.client.TableOptions;
import undb.client.TableReader;
import undb.client.UndbClient;
import undb.client.WatchStart;
import undb.client.Watcher;

/**
 * Runs the requests of the conformance suite (e2e/sdks) through the client's public API. Its
 * argument is the configuration.
 */
public final class Adapter {
  private static final Gson GSON = new GsonBuilder().serializeNulls().create();

  private final UndbClient client;
  private final Map<String, Watcher> watchers = new ConcurrentHashMap<>();
  private final Map<String, Lock> locks = new ConcurrentHashMap<>();
  private final Map<String, LeaderObserver> observers = new ConcurrentHashMap<>();
  private final Map<String, Snapshot> snapshots = new ConcurrentHashMap<>();

  private Adapter(JsonObject config) {
    UndbClient.Builder builder =
        UndbClient.builder().endpoints(Json.list(config, "gateways", JsonElement::getAsString));
    Json.duration(config, "timeout_ms").ifPresent(builder::timeout);
    Json.string(config, "token").ifPresent(builder::token);
    Json.string(config, "ca_file").map(Path::of).ifPresent(builder::caFile);
    client = builder.build();
  }

  public static void main(String[] args) throws IOException {
    var adapter = new Adapter(JsonParser.parseString(args[0]).getAsJsonObject());
    var output = new PrintStream(System.out, true, UTF_8);
    ExecutorService threads = Executors.newCachedThreadPool();
    try (var input = new BufferedReader(new InputStreamReader(System.in, UTF_8))) {
      input
          .lines()
          .forEach(line ->
              threads.execute(() ->
                  output.println(adapter.answer(JsonParser.parseString(line).getAsJsonObject()))));
    }
    System.exit(0);
  }

  private String answer(JsonObject request) {
    Map<String, Object> response = new HashMap<>();
    try {
      response.putAll(run(request));
    } catch (RuntimeException | InterruptedException error) {
      response.putAll(Json.failure(error));
    }
    response.put("id", request.get("id"));
    return GSON.toJson(response);
  }

  private Table table(JsonObject request) {
    Table table = client.table(request.get("table").getAsString());
    return Json.duration(request, "stale_ms")
        .map(age -> age.isNegative() ? table.anyStaleness() : table.stale(age))
        .orElse(table);
  }

  private Map<String, Object> run(JsonObject request) throws InterruptedException {
    Table table = table(request);
    TableReader reader =
        Json.string(request, "snapshot")
            .map(snapshot -> snapshots.get(snapshot).table(table))
            .orElse(table);
    String name = Json.string(request, "name").orElse("");
    Key key = Json.field(request, "key").map(Json::key).orElse(Key.of(""));
    List<Key> keys = Json.list(request, "keys", Json::key);
    return switch (request.get("op").getAsString()) {
      case "get" ->
          Json.object(
              "record",
              Json.found(Json.flag(request, "meta") ? reader.meta(key) : reader.get(key)));
      case "get_many" ->
          Json.object("records", reader.getMany(keys).stream().map(Json::found).toList());
      case "scan" -> scan(reader, request);
      case "write" ->
          Json.object(
              "results", table.batch(mutations(request)).stream().map(Json::result).toList());
      case "write_many" -> Json.object("results", writeMany(table, mutations(request)));
      case "delete_range" -> Json.object("deleted", table.deleteRange(Json.span(request)));
      case "delete_prefix" -> Json.object("deleted", table.deleteRange(Span.prefix(key.hashKey())));
      case "transact" -> transact(table, request);
      case "watch" -> watch(table, name, request);
      case "next" -> next(watchers.get(name), Json.number(request, "count").orElse(0L));
      case "lock" -> keep(name, table.lock(key, lockOptions(request)));
      case "try_lock" ->
          table.tryLock(key, lockOptions(request)).map(lock -> keep(name, lock)).orElse(Map.of());
      case "campaign" -> keep(name, table.election(key).campaign(lockOptions(request)));
      case "abandon" -> abandon(table, key, request);
      case "release" -> done(locks.get(name)::release);
      case "resign" -> done(((Leadership) locks.get(name))::resign);
      case "held" -> Json.object("held", locks.get(name).isHeld());
      case "await_loss" -> done(locks.get(name).whenLost()::join);
      case "holder" -> Json.holder(table.lockHolder(key));
      case "leader" -> Json.holder(table.election(key).leader());
      case "observe" ->
          Json.holder(observers.computeIfAbsent(name, _ -> table.election(key).observe()).next());
      case "create_table" -> done(() -> client.createTable(table.name(), tableOptions(request)));
      case "list_tables" -> listTables(table.name());
      case "delete_table" ->
          done(
              Json.flag(request, "now")
                  ? () -> client.deleteTableNow(table.name())
                  : () -> client.deleteTable(table.name()));
      case "snapshot" -> openSnapshot(table, name, request);
      case "close_snapshot" -> done(snapshots.get(name)::close);
      case "read_snapshot" -> readSnapshot(table, keys);
      default -> throw new IllegalArgumentException("unknown op " + request.get("op"));
    };
  }

  private static Map<String, Object> done(Runnable action) {
    action.run();
    return Map.of();
  }

  private static List<Mutation> mutations(JsonObject request) {
    return Json.list(request, "mutations", Json::mutation);
  }

  private static Map<String, Object> scan(TableReader table, JsonObject request) {
    ScanOptions options = ScanOptions.defaults();
    options = Json.flag(request, "reverse") ? options.reverse() : options;
    options = Json.flag(request, "keys_only") ? options.keysOnly() : options;
    options =
        Json.number(request, "page_size")
            .map(Long::intValue)
            .map(options::pageSize)
            .orElse(options);
    options = Json.number(request, "limit").map(options::limit).orElse(options);
    options = Json.field(request, "cursor").map(Json::bytes).map(options::cursor).orElse(options);
    Scan scan = table.scanPages(Json.span(request), options);
    List<KeyValue> records = new ArrayList<>();
    String cursor = null;
    for (long left = Json.number(request, "pages").orElse(Long.MAX_VALUE);
        left > 0 && scan.hasNextPage();
        left--) {
      Page page = scan.nextPage();
      records.addAll(page.records());
      cursor = page.cursor().map(Json::text).orElse(null);
    }
    return Json.object("records", records.stream().map(Json::record).toList(), "cursor", cursor);
  }

  private static List<Map<String, Object>> writeMany(Table table, List<Mutation> mutations) {
    try {
      return table.writeMany(mutations).stream().map(Json::result).toList();
    } catch (PartialWriteException partial) {
      Map<Integer, Map<String, Object>> outcomes = new TreeMap<>();
      partial.results().forEach((index, result) -> outcomes.put(index, Json.result(result)));
      partial.failures().forEach((index, error) -> outcomes.put(index, Json.failure(error)));
      return List.copyOf(outcomes.values());
    }
  }

  private Map<String, Object> transact(Table table, JsonObject request) {
    List<List<Object>> runs = new ArrayList<>();
    client.runTransaction(transaction -> {
      List<Object> reads = new ArrayList<>();
      for (JsonObject step : Json.list(request, "steps", JsonElement::getAsJsonObject)) {
        Table used = client.table(Json.string(step, "table").orElse(table.name()));
        switch (step.get("op").getAsString()) {
          case "intrude" -> table.batch(runs.isEmpty() ? mutations(step) : List.of());
          case "fence" -> transaction.fence(locks.get(step.get("name").getAsString()));
          case "get_many" ->
              reads.add(
                  transaction.getMany(used, Json.list(step, "keys", Json::key)).stream()
                      .map(Json::found)
                      .toList());
          case "scan" -> {
            int limit = step.get("limit").getAsInt();
            List<KeyValue> found =
                Json.flag(step, "reverse")
                    ? transaction.scanReverse(used, Json.span(step), limit)
                    : transaction.scan(used, Json.span(step), limit);
            reads.add(found.stream().map(Json::record).toList());
          }
          default -> mutations(step).forEach(mutation -> transaction.write(used, mutation));
        }
      }
      runs.add(reads);
      if (runs.size() == 1) {
        table.batch(Json.list(request, "intruder", Json::mutation));
      }
    });
    return Json.object(
        "runs", runs.size(), "first_reads", runs.get(0), "reads", runs.get(runs.size() - 1));
  }

  private Map<String, Object> watch(Table table, String name, JsonObject request) {
    WatchStart start =
        Json.string(request, "cursor")
            .map(WatchStart::cursor)
            .or(() ->
                Json.number(request, "from_ms").map(Instant::ofEpochMilli).map(WatchStart::since))
            .orElse(Json.flag(request, "from_start") ? WatchStart.beginning() : WatchStart.now());
    Watcher watcher = table.watch(Json.span(request), start);
    Optional.ofNullable(watchers.put(name, watcher)).ifPresent(Watcher::close);
    return Json.object("cursor", watcher.cursor());
  }

  private static Map<String, Object> next(Watcher watcher, long count) {
    List<Event> events = new ArrayList<>(count == 0 ? watcher.nextBatch() : List.of());
    while (events.size() < count) {
      events.add(watcher.next());
    }
    return Json.object(
        "events",
        events.stream().map(Json::event).toList(),
        "cursor",
        watcher.cursor(),
        "watermark_ms",
        watcher.watermark().map(Instant::toEpochMilli).orElse(null));
  }

  private static LockOptions lockOptions(JsonObject request) {
    LockOptions options = LockOptions.defaults().label(Json.string(request, "label").orElse(""));
    options = Json.duration(request, "ttl_ms").map(options::ttl).orElse(options);
    return Json.duration(request, "wait_ms").map(options::timeout).orElse(options);
  }

  private Map<String, Object> keep(String name, Lock lock) {
    locks.put(name, lock);
    return Json.object("token", lock.token(), "holder_id", lock.holder().id());
  }

  private static Map<String, Object> abandon(Table table, Key key, JsonObject request)
      throws InterruptedException {
    for (long micros : Json.list(request, "after_us", JsonElement::getAsLong)) {
      CompletableFuture<Lock> waiting =
          table.lockAsync(
              Key.of(key.hashKeyAsString(), Long.toString(micros)), lockOptions(request));
      TimeUnit.MICROSECONDS.sleep(micros);
      if (!waiting.cancel(true)) {
        waiting.join().release();
      }
    }
    return Map.of();
  }

  private static TableOptions tableOptions(JsonObject request) {
    TableOptions options = TableOptions.defaults();
    options =
        Json.number(request, "shards").map(Long::intValue).map(options::shards).orElse(options);
    options =
        Json.number(request, "replicas").map(Long::intValue).map(options::replicas).orElse(options);
    options = Json.duration(request, "ttl_ms").map(options::ttl).orElse(options);
    options = Json.flag(request, "if_not_exists") ? options.ifNotExists() : options;
    return Json.flag(request, "literal_keys") ? options.literalKeys() : options;
  }

  private Map<String, Object> listTables(String name) {
    List<TableInfo> tables = client.listTables();
    Optional<Map<String, Object>> shown =
        tables.stream()
            .filter(table -> table.name().equals(name))
            .findFirst()
            .map(table ->
                Json.object(
                    "id",
                    table.id(),
                    "ordered",
                    table.isOrdered(),
                    "shards",
                    table.shards(),
                    "replicas",
                    table.replicas()));
    return Json.object(
        "names", tables.stream().map(TableInfo::name).toList(), "table", shown.orElse(null));
  }

  private Map<String, Object> openSnapshot(Table table, String name, JsonObject request) {
    List<Table> others = Json.list(request, "with", other -> client.table(other.getAsString()));
    Snapshot snapshot =
        client.snapshot(Stream.concat(Stream.of(table), others.stream()).toArray(Table[]::new));
    Optional.ofNullable(snapshots.put(name, snapshot)).ifPresent(Snapshot::close);
    return Map.of();
  }

  private Map<String, Object> readSnapshot(Table table, List<Key> keys) {
    try (Snapshot snapshot = client.snapshot(table)) {
      return Json.object(
          "records", keys.stream().map(snapshot.table(table)::get).map(Json::found).toList());
    }
  }
}
