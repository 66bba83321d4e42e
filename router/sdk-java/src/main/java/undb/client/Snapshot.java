package undb.client;

import static java.util.concurrent.CompletableFuture.completedFuture;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import undb.client.internal.GatewayGrpc;
import undb.client.internal.Pb;

/**
 * A read-only view of some tables at one moment. It has every write that was acknowledged before it
 * was opened, and all of a transaction or nothing. It is safe to share between threads.
 *
 * <p>The client renews it in the background, until an hour after its last read. Close it soon,
 * because the stores keep old data for it. Once it has ended, its reads throw a {@link
 * SnapshotExpiredException}.
 */
public final class Snapshot implements AutoCloseable {
  private static final Logger LOG = LoggerFactory.getLogger(Snapshot.class);

  /** The stores keep a snapshot for 30 seconds after its last renewal. */
  private static final Duration RENEW_INTERVAL = Duration.ofSeconds(5);

  private final Gateways gateways;
  private final List<String> tables;
  private final String token;
  private final Operation renewing;
  private volatile boolean isClosed;

  private Snapshot(Gateways gateways, List<String> tables, String token) {
    this.gateways = gateways;
    this.tables = tables;
    this.token = token;
    this.renewing = new Operation(gateways);
  }

  static CompletableFuture<Snapshot> open(Gateways gateways, List<Table> tables) {
    return OperationFuture.start(
        gateways,
        operation -> {
          Arguments.check(!tables.isEmpty(), "a snapshot needs at least one table");
          tables.forEach(table -> checkClient(gateways, table));
          List<String> names = tables.stream().map(Table::name).distinct().toList();
          var request = Pb.OpenSnapshotRequest.newBuilder().addAllTables(names).build();
          return Retries.call(
                  operation,
                  tables.get(0).ref.timeout(),
                  GatewayGrpc.getOpenSnapshotMethod(),
                  request)
              .thenApply(response -> {
                var snapshot = new Snapshot(gateways, names, response.getSnapshot());
                snapshot.startRenewing();
                return snapshot;
              });
        },
        unwanted -> Futures.onDone(unwanted.closeAsync(), (value, error) -> {}));
  }

  private static void checkClient(Gateways gateways, Table table) {
    Arguments.check(
        table.ref.gateways() == gateways,
        "a snapshot takes tables of its own client, as client.table(name) returns them");
  }

  /**
   * Returns a table as of this snapshot. The handle's timeout and key names carry over, but its
   * staleness and site do not.
   */
  public TableReader table(Table table) {
    checkClient(gateways, table);
    Arguments.check(
        tables.contains(table.name()),
        "table \""
            + table.name()
            + "\" is not part of this snapshot; name it when you open the snapshot");
    return new TableReader(table.ref.in(this));
  }

  /**
   * Ends the snapshot, and waits until the stores have released it. A failure is only logged,
   * because the stores then end the snapshot after 30 seconds. It is safe to repeat.
   */
  @Override
  public void close() {
    OperationFuture.awaitUninterruptibly(closeAsync());
  }

  /** Is the asynchronous form of {@link #close}. */
  public CompletableFuture<Void> closeAsync() {
    if (isClosed) {
      return Futures.done();
    }
    isClosed = true;
    renewing.cancel();
    var request = Pb.CloseSnapshotRequest.newBuilder().setSnapshot(token).build();
    return OperationFuture.start(
        gateways,
        operation ->
            Retries.call(operation, gateways.timeout, GatewayGrpc.getCloseSnapshotMethod(), request)
                .handle((response, error) -> {
                  if (error != null) {
                    LOG.debug(
                        "Could not close the snapshot of {}: {}",
                        tables,
                        Futures.unwrap(error).getMessage());
                  }
                  return null;
                }));
  }

  /** Returns the token for a read. */
  String token() {
    if (isClosed) {
      throw new SnapshotExpiredException("the snapshot is closed; open another one");
    }
    return token;
  }

  private void startRenewing() {
    Futures.onDone(
        Futures.whileTrue(
            () -> !isClosed, () -> renewing.sleep(RENEW_INTERVAL).thenCompose(_ -> renew())),
        (_, error) -> {
          if (error != null && !renewing.isStopped()) {
            LOG.warn("Stopped renewing the snapshot of {}: {}", tables, error.getMessage());
          }
        });
  }

  /** Its timeout is short, so that a proxy that hangs cannot use up the snapshot's 30 seconds. */
  private CompletableFuture<Pb.RenewSnapshotResponse> renew() {
    var request = Pb.RenewSnapshotRequest.newBuilder().setSnapshot(token).build();
    return Futures.recover(
        Retries.call(renewing, RENEW_INTERVAL, GatewayGrpc.getRenewSnapshotMethod(), request),
        UnavailableException.class,
        outage -> completedFuture(null));
  }
}
