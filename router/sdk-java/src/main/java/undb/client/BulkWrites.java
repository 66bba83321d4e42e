package undb.client;

import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Arrays;
import java.util.Deque;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.function.Function;
import java.util.stream.IntStream;
import undb.client.internal.GatewayGrpc;
import undb.client.internal.Pb;

/** The writes that take several requests, and are not atomic. */
final class BulkWrites {
  private static final int CONCURRENT_WRITES_MAX = 32;
  private static final Duration DELETE_RANGE_TIMEOUT = Duration.ofSeconds(60);

  private BulkWrites() {}

  static CompletableFuture<List<WriteResult>> writeMany(
      Operation operation, TableRef table, List<Mutation> mutations) {
    Map<Key, Deque<Integer>> byKey = new LinkedHashMap<>();
    for (int index = 0; index < mutations.size(); index++) {
      byKey.computeIfAbsent(mutations.get(index).key(), _ -> new ArrayDeque<>(1)).add(index);
    }
    Queue<Deque<Integer>> groups = new ConcurrentLinkedQueue<>(byKey.values());
    Map<Integer, WriteResult> results = new ConcurrentHashMap<>();
    Map<Integer, UndbException> failures = new ConcurrentHashMap<>();
    Function<Integer, CompletableFuture<Void>> write =
        index ->
            Futures.recover(
                Futures.call(() -> table.write(operation, mutations.get(index)))
                    .thenAccept(result -> results.put(index, result)),
                UndbException.class,
                error -> {
                  failures.put(index, error);
                  return Futures.done();
                });
    var workers = new CompletableFuture<?>[Math.min(byKey.size(), CONCURRENT_WRITES_MAX)];
    Arrays.setAll(
        workers,
        _ ->
            Futures.whileTrue(
                () -> !groups.isEmpty(),
                () -> {
                  Deque<Integer> group = groups.poll();
                  return Futures.whileTrue(
                      () -> group != null && !group.isEmpty(), () -> write.apply(group.remove()));
                }));
    return CompletableFuture.allOf(workers)
        .thenApply(_ -> {
          if (!failures.isEmpty()) {
            throw new PartialWriteException(new TreeMap<>(results), new TreeMap<>(failures));
          }
          return IntStream.range(0, mutations.size()).mapToObj(results::get).toList();
        });
  }

  static CompletableFuture<Long> deleteRange(Operation operation, TableRef table, Span span) {
    Arguments.check(
        !span.isWholeTable() || span.message.getAll(),
        "an empty prefix or a range without bounds would delete every record of table \""
            + table.name()
            + "\"; pass Span.all() if you mean that");
    var request =
        Pb.DeleteRangeRequest.newBuilder()
            .setTable(table.name())
            .setSpan(span.message)
            .setSite(table.options().getSite())
            .build();
    return Retries.call(
            operation,
            Arguments.max(table.timeout(), DELETE_RANGE_TIMEOUT),
            GatewayGrpc.getDeleteRangeMethod(),
            request)
        .thenApply(Pb.DeleteRangeResponse::getDeleted);
  }
}
