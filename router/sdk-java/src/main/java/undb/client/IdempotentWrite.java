package undb.client;

import static java.util.concurrent.CompletableFuture.completedFuture;
import static java.util.concurrent.CompletableFuture.failedFuture;

import com.google.protobuf.Message;
import io.grpc.MethodDescriptor;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;
import undb.client.internal.GatewayGrpc;
import undb.client.internal.Pb;

/**
 * Sends a batch or a commit. Once any attempt may have been applied, the write never gets a new
 * idempotency key.
 */
final class IdempotentWrite<Q extends Message, R> {
  /**
   * A shard gives these errors after it has looked up the idempotency key, so they also hold for
   * earlier attempts.
   */
  private static final Set<String> SETTLING_CODES =
      Set.of("NOT_AN_INTEGER", "OVERFLOW", "WRONG_KIND");

  private static final int REJECTED_KEYS_MAX = 4;

  private final Operation operation;
  private final TableRef table;
  private final MethodDescriptor<Q, R> method;
  private final Retries retries;
  private long createdMillis;
  private int rejectedKeys;

  private IdempotentWrite(
      Operation operation,
      TableRef table,
      MethodDescriptor<Q, R> method,
      Set<String> settlingCodes) {
    this.operation = operation;
    this.table = table;
    this.method = method;
    this.retries = new Retries(operation, table.timeout(), settlingCodes);
  }

  static CompletableFuture<Pb.BatchResponse> batch(
      Operation operation, TableRef table, Pb.BatchRequest request) {
    return new IdempotentWrite<>(operation, table, GatewayGrpc.getBatchMethod(), SETTLING_CODES)
        .send(
            key -> request.toBuilder().setIdempotencyKey(key).build(), Pb.BatchResponse::getNowMs);
  }

  /**
   * No refusal settles a commit, because any of its shards can refuse it without knowing of earlier
   * attempts.
   */
  static CompletableFuture<Pb.CommitResponse> commit(
      Operation operation, TableRef table, Pb.CommitRequest request) {
    return new IdempotentWrite<>(operation, table, GatewayGrpc.getCommitMethod(), Set.of())
        .send(
            key -> request.toBuilder().setIdempotencyKey(key).build(), Pb.CommitResponse::getNowMs);
  }

  /** Learns the cluster's time and the table's link term, before the first write. */
  static CompletableFuture<Void> prepare(Operation operation, TableRef table) {
    if (table.keys().linkTerm != null) {
      return Futures.done();
    }
    return table
        .describe(operation)
        .thenAccept(described -> {
          operation.gateways.observeTime(described.getNowMs());
          table.keys().linkTerm = described.getLinkTerm();
        });
  }

  private CompletableFuture<R> send(
      Function<Pb.IdempotencyKey, Q> request, Function<R, Long> clusterTime) {
    return prepare(operation, table)
        .thenCompose(_ -> {
          createdMillis = operation.gateways.nowMillis();
          return Futures.untilResult(() ->
              Futures.recover(
                  table.keys().withKey(createdMillis, key -> sendWithKey(request.apply(key))),
                  CallFailure.class,
                  this::changeKey));
        })
        .thenApply(response -> {
          operation.gateways.observeTime(clusterTime.apply(response));
          return response;
        });
  }

  /** Fails with a {@link CallFailure} only if the gateway asks for a new key. */
  private CompletableFuture<R> sendWithKey(Q request) {
    return Futures.untilResult(() ->
        Futures.recover(
            attempt(request),
            CallFailure.class,
            failure ->
                failure.error.hasNextKey() ? failedFuture(failure) : retries.pause(failure)));
  }

  private CompletableFuture<R> attempt(Q request) {
    Endpoint endpoint = operation.gateways.current();
    // A proxy that is down must not make the outcome ambiguous.
    CompletableFuture<?> reachable =
        endpoint.hasAnswered
            ? Futures.done()
            : retries.attempt(
                endpoint, GatewayGrpc.getDescribeMethod(), Pb.DescribeRequest.getDefaultInstance());
    return reachable
        .thenCompose(_ ->
            Futures.recover(
                retries.attempt(endpoint, method, request),
                CallFailure.class,
                failure -> {
                  retries.mayBeApplied |= !failure.isRefusal();
                  return failedFuture(failure);
                }))
        .thenApply(Retries.Reply::response);
  }

  private CompletableFuture<R> changeKey(CallFailure failure) {
    Pb.Error error = failure.error;
    createdMillis = error.getNextKey().getCreatedMs();
    table.keys().linkTerm = error.getNextKey().getLinkTerm();
    if (retries.mayBeApplied || (failure.isPermanent() && ++rejectedKeys > REJECTED_KEYS_MAX)) {
      return failedFuture(retries.conclude(UndbException.of(error)));
    }
    return failure.isPermanent() ? completedFuture(null) : retries.pause(failure);
  }
}
