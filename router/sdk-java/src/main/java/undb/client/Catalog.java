package undb.client;

import static java.util.concurrent.CompletableFuture.completedFuture;
import static java.util.concurrent.CompletableFuture.failedFuture;

import com.google.protobuf.Message;
import io.grpc.MethodDescriptor;
import java.time.Duration;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import undb.client.internal.GatewayGrpc;
import undb.client.internal.Pb;

/** Creates, lists and deletes tables. Each call consists of steps that are safe to repeat. */
final class Catalog {
  private static final Duration READY_POLL = Duration.ofMillis(100);
  private final Operation operation;
  private final Duration timeout;

  Catalog(Operation operation) {
    this.operation = operation;
    this.timeout = operation.gateways.timeout;
  }

  /** Lists all tables if the name is empty. */
  CompletableFuture<List<TableInfo>> list(String name) {
    return Retries.call(
            operation,
            timeout,
            GatewayGrpc.getListTablesMethod(),
            Pb.ListTablesRequest.newBuilder().setTable(name).build())
        .thenApply(response -> response.getTablesList().stream().map(TableInfo::new).toList());
  }

  CompletableFuture<Void> create(TableRef table, TableOptions options) {
    var request =
        Pb.CreateTableRequest.newBuilder()
            .setTable(table.name())
            .setSettings(options.settings)
            .setCreationId(UUID.randomUUID().toString())
            .build();
    CompletableFuture<Boolean> creation =
        Futures.recover(
            find(table).thenApply(existing -> false),
            TableNotFoundException.class,
            missing ->
                change(GatewayGrpc.getCreateTableMethod(), request)
                    .thenApply(Pb.CreateTableResponse::getCreated));
    return creation.thenCompose(isCreated -> {
      if (!isCreated && !options.acceptsExisting) {
        throw new TableExistsException(
            "table \""
                + table.name()
                + "\" exists, and was not changed; use the option ifNotExists, or change it with `undb set`");
      }
      return waitUntilUsable(table, options.readyTimeout)
          .thenAccept(described -> {
            if (options.settings.getLiteralKeys() && described.getHashTags()) {
              throw new TableExistsException(
                  "table \""
                      + table.name()
                      + "\" exists without literal keys, and its naming cannot be changed; create a table with another name");
            }
          });
    });
  }

  CompletableFuture<Void> delete(TableRef table, boolean isImmediate) {
    return find(table)
        .thenCompose(info ->
            change(
                GatewayGrpc.getDeleteTableMethod(),
                Pb.DeleteTableRequest.newBuilder()
                    .setTable(table.name())
                    .setTableId(info.id())
                    .setNow(isImmediate)
                    .build()))
        .thenApply(_ -> null);
  }

  private CompletableFuture<TableInfo> find(TableRef table) {
    return list(table.name())
        .thenApply(found ->
            found.stream()
                .findFirst()
                .orElseThrow(() ->
                    new TableNotFoundException("table \"" + table.name() + "\" does not exist")));
  }

  private <Q extends Message, R> CompletableFuture<R> change(
      MethodDescriptor<Q, R> method, Q request) {
    return Futures.recover(
        Retries.call(operation, timeout, method, request),
        UndbException.class,
        error -> {
          boolean isInDoubt = error instanceof UnavailableException || operation.isStopped();
          throw isInDoubt
              ? new AmbiguousException(
                  "the change may have been made; list the tables to find out ("
                      + error.reason()
                      + ")")
              : error;
        });
  }

  private CompletableFuture<Pb.DescribeResponse> waitUntilUsable(TableRef table, Duration wait) {
    Deadline deadline = Deadline.after(wait);
    return Futures.untilResult(() ->
        Futures.recover(
            describeIfUsable(table),
            UnavailableException.class,
            error -> {
              if (deadline.hasPassed()) {
                throw new UnavailableException(
                    "DEADLINE_EXCEEDED",
                    "table \""
                        + table.name()
                        + "\" exists, but is not ready yet: "
                        + error.reason()
                        + "; `undb describe table "
                        + table.name()
                        + "` shows more");
              }
              return operation.sleep(READY_POLL);
            }));
  }

  /** Fails with an {@link UnavailableException} that says why the table cannot be used yet. */
  private CompletableFuture<Pb.DescribeResponse> describeIfUsable(TableRef table) {
    return find(table)
        .thenCompose(info -> {
          if (!info.isReady()) {
            throw new UnavailableException(
                "UNAVAILABLE",
                info.reason().isEmpty() ? "its shards are being configured" : info.reason());
          }
          return Futures.then(
              table.describe(operation),
              (described, error) -> {
                // The proxy can still have the route of a deleted table with the same name.
                if (error instanceof TableNotFoundException
                    || (error == null && described.getTableId() != info.id())) {
                  throw new UnavailableException("UNAVAILABLE", "its route has not arrived");
                }
                return error == null ? completedFuture(described) : failedFuture(error);
              });
        });
  }
}
