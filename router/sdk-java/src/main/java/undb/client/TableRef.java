package undb.client;

import static java.util.concurrent.CompletableFuture.completedFuture;
import static java.util.concurrent.CompletableFuture.failedFuture;

import com.google.protobuf.ByteString;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;
import undb.client.internal.GatewayGrpc;
import undb.client.internal.Pb;

/**
 * The settings of a table handle, and the requests that are made with them. The snapshot is null
 * for ordinary reads.
 */
record TableRef(
    Gateways gateways,
    String name,
    IdempotencyKeys keys,
    Duration timeout,
    Pb.ReadOptions options,
    Snapshot snapshot) {
  private static final int BATCH_LENGTH_MAX = 1000;
  private static final int MULTI_GET_KEYS_MAX = 10_000;

  static TableRef of(Gateways gateways, String name) {
    Arguments.check(!name.isEmpty(), "the table name must not be empty");
    return new TableRef(
        gateways,
        name,
        new IdempotencyKeys(),
        gateways.timeout,
        Pb.ReadOptions.getDefaultInstance(),
        null);
  }

  TableRef withTimeout(Duration other) {
    return new TableRef(gateways, name, keys, other, options, snapshot);
  }

  TableRef withOptions(Pb.ReadOptions.Builder other) {
    return new TableRef(gateways, name, keys, timeout, other.build(), snapshot);
  }

  TableRef withoutValues() {
    return withOptions(options.toBuilder().setNoValue(true));
  }

  TableRef in(Snapshot other) {
    return new TableRef(gateways, name, keys, timeout, Pb.ReadOptions.getDefaultInstance(), other);
  }

  static Pb.Mutation checked(Mutation mutation) {
    Arguments.check(
        !mutation.message.hasCheck() || mutation.message.hasCondition(),
        "a check needs one of ifExists, ifAbsent, ifVersion and ifValue");
    return mutation.message;
  }

  CompletableFuture<Pb.DescribeResponse> describe(Operation operation) {
    return Retries.call(
        operation,
        timeout,
        GatewayGrpc.getDescribeMethod(),
        Pb.DescribeRequest.newBuilder().setTable(name).build());
  }

  CompletableFuture<Optional<KeyValue>> get(Operation operation, Key key) {
    var request =
        Pb.GetRequest.newBuilder()
            .setTable(name)
            .setKey(key.hash)
            .setSortKey(key.sort)
            .setOptions(options)
            .build();
    CompletableFuture<Pb.GetResponse> response =
        snapshot == null
            ? Retries.call(operation, timeout, GatewayGrpc.getGetMethod(), request)
            : Retries.call(
                operation,
                timeout,
                GatewayGrpc.getSnapshotGetMethod(),
                Pb.SnapshotGetRequest.newBuilder()
                    .setSnapshot(snapshot.token())
                    .setGet(request)
                    .build());
    return response.thenApply(found -> KeyValue.of(key, found));
  }

  CompletableFuture<List<Optional<KeyValue>>> getMany(Operation operation, List<Key> names) {
    return getStored(operation, names)
        .thenApply(found ->
            IntStream.range(0, names.size())
                .mapToObj(index -> KeyValue.of(names.get(index), found.get(index)))
                .toList());
  }

  /** Reads any number of stored keys, in as many requests as the gateway's limits need. */
  CompletableFuture<List<Pb.GetResponse>> getStored(Operation operation, List<Key> wanted) {
    List<Pb.GetResponse> results = new ArrayList<>();
    var partSize = new AtomicInteger(MULTI_GET_KEYS_MAX);
    return Futures.whileTrue(
            () -> results.size() < wanted.size(),
            () -> {
              List<Key> part =
                  wanted.subList(
                      results.size(), Math.min(results.size() + partSize.get(), wanted.size()));
              return Futures.recover(
                  multiGet(operation, part)
                      .thenAccept(response -> results.addAll(response.getResultsList())),
                  TooLargeException.class,
                  error -> {
                    // Only the gateway knows the size of the values.
                    partSize.set(Math.max(part.size() / 4, 1));
                    return part.size() == 1 ? failedFuture(error) : Futures.done();
                  });
            })
        .thenApply(_ -> results);
  }

  private CompletableFuture<Pb.MultiGetResponse> multiGet(Operation operation, List<Key> part) {
    var request =
        Pb.MultiGetRequest.newBuilder()
            .setTable(name)
            .addAllKeys(part.stream().map(Key::message).toList())
            .setOptions(options)
            .build();
    return snapshot == null
        ? Retries.call(operation, timeout, GatewayGrpc.getMultiGetMethod(), request)
        : Retries.call(
            operation,
            timeout,
            GatewayGrpc.getSnapshotMultiGetMethod(),
            Pb.SnapshotMultiGetRequest.newBuilder()
                .setSnapshot(snapshot.token())
                .setMultiGet(request)
                .build());
  }

  /**
   * Reads one page of at most {@code count} stored records, so that a slow reader keeps no stream
   * open.
   */
  CompletableFuture<Pb.ScanResponse> scanPage(
      Operation operation, Span span, boolean isReverse, ByteString cursor, int count) {
    var request =
        Pb.ScanRequest.newBuilder()
            .setTable(name)
            .setSpan(span.message)
            .setOptions(options)
            .setReverse(isReverse)
            .setCursor(cursor)
            .setLimit(count)
            .setPageSize(count)
            .build();
    return snapshot == null
        ? Retries.call(operation, timeout, GatewayGrpc.getScanMethod(), request)
        : Retries.call(
            operation,
            timeout,
            GatewayGrpc.getSnapshotScanMethod(),
            Pb.SnapshotScanRequest.newBuilder()
                .setSnapshot(snapshot.token())
                .setScan(request)
                .build());
  }

  CompletableFuture<WriteResult> write(Operation operation, Mutation mutation) {
    return batch(operation, List.of(mutation), Pb.BatchRequest.newBuilder())
        .thenApply(results -> results.get(0));
  }

  /** Adds the mutations to a request that may have further options, and sends it. */
  CompletableFuture<List<WriteResult>> batch(
      Operation operation, List<Mutation> mutations, Pb.BatchRequest.Builder request) {
    Arguments.checkSize("mutations of a batch", mutations.size(), BATCH_LENGTH_MAX);
    if (mutations.isEmpty()) {
      return completedFuture(List.of());
    }
    request
        .setTable(name)
        .setSite(options.getSite())
        .addAllMutations(mutations.stream().map(TableRef::checked).toList());
    return IdempotentWrite.batch(operation, this, request.build())
        .thenApply(response -> {
          if (!response.getApplied()) {
            int index = response.getFailedIndex();
            throw new ConditionFailedException(
                index,
                response.hasCurrent()
                    ? new KeyValue(mutations.get(index).key(), response.getCurrent())
                    : null);
          }
          return IntStream.range(0, mutations.size())
              .mapToObj(
                  index -> new WriteResult(mutations.get(index).key(), response.getResults(index)))
              .toList();
        });
  }
}
