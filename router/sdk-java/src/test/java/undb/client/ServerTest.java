package undb.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.regex.Pattern;
import java.util.stream.IntStream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.condition.EnabledIfEnvironmentVariable;
import org.junit.jupiter.api.io.TempDir;

/**
 * What the conformance suite does not cover, against `undb dev`. `router/sdks test UNDB` runs these
 * tests.
 */
@EnabledIfEnvironmentVariable(named = "UNDB_BIN", matches = ".+")
@Timeout(300)
final class ServerTest {
  private static final Duration TIMEOUT = Duration.ofMinutes(2);
  private static final Map<String, String> addresses = new HashMap<>();
  private static Process server;
  private static UndbClient client;
  private static Table table;

  @BeforeAll
  static void startServer(@TempDir Path directory) throws Exception {
    Path log = directory.resolve("log");
    server =
        new ProcessBuilder(
                System.getenv("UNDB_BIN"),
                "dev",
                "--stores=1",
                "--dir=" + directory.resolve("data"),
                "--api=127.0.0.1:0",
                "--resp=127.0.0.1:0",
                "--http=127.0.0.1:0")
            .redirectErrorStream(true)
            .redirectOutput(log.toFile())
            .start();
    while (!Pattern.compile("(?m)^ready.*\n").matcher(Files.readString(log)).find()) {
      assertFalse(server.waitFor(50, TimeUnit.MILLISECONDS), Files.readString(log));
    }
    Pattern.compile("(\\w+):? (?:\\w+://)?(127\\.0\\.0\\.1:\\d+)")
        .matcher(Files.readString(log))
        .results()
        .forEach(found -> addresses.put(found.group(1), found.group(2)));
    client = connect(addresses.get("grpc"));
    table =
        client.createTable(
            "java", TableOptions.defaults().replicas(1).changes(Duration.ofHours(1)));
  }

  @AfterAll
  static void stopServer() throws InterruptedException {
    server.destroyForcibly().waitFor();
    client.close();
  }

  private static UndbClient connect(String address) {
    return UndbClient.builder().endpoint(address).timeout(TIMEOUT).build();
  }

  private static String value(TableReader reader, String key) {
    return reader.get(key).map(KeyValue::valueAsString).orElse(null);
  }

  @Test
  void concurrentIncrementsAndTransactionsAreExact() {
    var sums = IntStream.range(0, 500).mapToObj(_ -> table.incrementAsync("sum", 1)).toList();
    assertEquals(500, sums.stream().map(CompletableFuture::join).distinct().count());

    var doublings =
        IntStream.range(0, 4)
            .mapToObj(_ ->
                client.transactAsync(transaction ->
                    transaction
                        .getAsync(table, "sum")
                        .thenAccept(sum ->
                            transaction.put(
                                table,
                                "sum",
                                Long.toString(
                                    2 * Long.parseLong(sum.orElseThrow().valueAsString()))))))
            .toList();
    doublings.forEach(CompletableFuture::join);
    // A callback may block on another call.
    assertEquals("8000", table.getAsync("missing").thenApply(_ -> value(table, "sum")).join());
  }

  @Test
  void anExceptionCancelsATransactionUnlessItsReadsWereInconsistent() {
    var runs = new AtomicInteger();
    var thrown =
        assertThrows(
            IllegalStateException.class,
            () ->
                client.runTransaction(transaction -> {
                  transaction.getMany(table, List.of(Key.of("first"), Key.of("second")));
                  transaction.put(table, "never", "written");
                  if (runs.incrementAndGet() == 1) {
                    table.put("first", "changed");
                  }
                  throw new IllegalStateException("run " + runs);
                }));
    assertEquals("run 2", thrown.getMessage());
    assertEquals(Optional.empty(), table.get("never"));
  }

  @Test
  void aWriteWhoseResponseIsLostIsAppliedOnce() throws IOException {
    try (var relay = new Relay(addresses.get("grpc"));
        UndbClient relayed = connect(relay.address())) {
      assertEquals(1, relayed.table("java").increment("once", 1));
      relay.loseResponses();
      assertEquals(2, relayed.table("java").increment("once", 1));
      assertEquals("2", value(table, "once"));
    }
  }

  @Test
  void anInterruptedWriteIsAmbiguous() throws Exception {
    try (var relay = new Relay(addresses.get("grpc"));
        UndbClient relayed = connect(relay.address())) {
      Table unanswered = relayed.table("java");
      unanswered.put("interrupted", "before");
      relay.loseResponses();
      Thread.currentThread().interrupt();
      assertThrows(AmbiguousException.class, () -> unanswered.put("interrupted", "after"));
      assertThrows(CancelledException.class, () -> unanswered.get("interrupted"));
      assertTrue(Thread.interrupted());
    }
  }

  @Test
  void cancelledReadsOfAWatcherLoseNoEvents() {
    Watcher watcher = table.watch(Span.prefix("watched/"));
    for (int number = 0; number < 20; number++) {
      CompletableFuture<Event> read = watcher.nextAsync();
      table.put("watched/" + number, "value");
      Event event = read.cancel(true) ? watcher.next() : read.join();
      assertEquals(Key.of("watched/" + number), event.record().key());
    }
    CompletableFuture<Event> waiting = watcher.nextAsync();
    watcher.close();
    assertInstanceOf(
        ClosedException.class, assertThrows(CompletionException.class, waiting::join).getCause());
  }

  @Test
  void closingAClientEndsItsWaitsAndLocks() {
    UndbClient other = connect(addresses.get("grpc"));
    Lock lock =
        other.table("java").lock(Key.of("lock"), LockOptions.defaults().ttl(Duration.ofHours(1)));
    CompletableFuture<Lock> waiting =
        other.table("java").lockAsync(lock.key(), LockOptions.defaults());
    other.close();
    lock.whenLost().join();
    assertInstanceOf(
        ClosedException.class, assertThrows(CompletionException.class, waiting::join).getCause());
    assertThrows(ClosedException.class, () -> other.table("java").put("closed", "never"));
  }

  @Test
  void aSnapshotKeepsItsMoment() {
    table.writeMany(List.of(Mutation.put("moment/a", "old"), Mutation.put("moment/b", "old")));
    TableReader before;
    try (Snapshot snapshot = client.snapshot(table)) {
      before = snapshot.table(table.anyStaleness());
      table.put("moment/a", "new");
      table.delete("moment/b");
      assertEquals("old", value(before, "moment/a"));
      assertTrue(before.getMany(List.of(Key.of("moment/b"))).get(0).isPresent());
      assertEquals(
          List.of("old", "old"),
          before
              .scan(Span.prefix("moment/"), ScanOptions.defaults().pageSize(1))
              .map(KeyValue::valueAsString)
              .toList());
    }
    assertThrows(SnapshotExpiredException.class, () -> before.get("moment/a"));
  }

  @Test
  void aWrongPortIsNamed() {
    Map.of("redis", "Redis", "http", "HTTP", "graphs", "Bolt")
        .forEach((printed, protocol) -> {
          try (UndbClient wrong = connect(addresses.get(printed))) {
            String message =
                assertThrows(NotSupportedException.class, () -> wrong.table("java").put("a", "1"))
                    .getMessage();
            assertTrue(message.contains("port for " + protocol), message);
          }
        });
  }

  @Test
  void badArgumentsAreRefused(@TempDir Path directory) throws IOException {
    Path empty = Files.createFile(directory.resolve("empty"));
    assertThrows(
        InvalidArgumentException.class,
        () -> UndbClient.builder().endpoint("http://127.0.0.1:7384").build());
    assertThrows(
        InvalidArgumentException.class, () -> UndbClient.builder().tokenFile(empty).build());
    assertThrows(InvalidArgumentException.class, () -> UndbClient.builder().caFile(empty).build());
    assertThrows(InvalidArgumentException.class, () -> table.get("\ud800"));
    assertThrows(InvalidArgumentException.class, () -> table.deleteRange(Span.prefix("")));
    assertThrows(InvalidArgumentException.class, () -> table.deleteRange(Span.from(Key.of(""))));
    assertThrows(
        InvalidArgumentException.class, () -> Mutation.put("a", "1").ifAbsent().ifVersion(1));
  }
}
