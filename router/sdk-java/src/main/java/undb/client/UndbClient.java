package undb.client;

import static java.util.Objects.requireNonNull;

import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Consumer;
import java.util.function.Function;

/**
 * A connection to the gRPC gateways of a cluster's proxies. Create one for each process, and share
 * it between threads.
 *
 * <pre>{@code
 * try (UndbClient client = UndbClient.builder().endpoint("127.0.0.1:7384").build()) {
 *   Table table = client.table("default");
 *   table.put("greeting", "hello");
 *   System.out.println(table.get("greeting").orElseThrow().valueAsString());
 * }
 * }</pre>
 *
 * <p>Each call is retried until its timeout, also across proxies, and a write is applied at most
 * once.
 */
public final class UndbClient implements AutoCloseable {
  private final Gateways gateways;
  private final Map<String, Table> tables = new ConcurrentHashMap<>();

  private UndbClient(Gateways gateways) {
    this.gateways = gateways;
  }

  /** Returns a builder whose defaults suit {@code undb dev}. */
  public static Builder builder() {
    return new Builder();
  }

  /** Returns a table. Nothing is sent until its first call. */
  public Table table(String name) {
    return tables.computeIfAbsent(name, _ -> new Table(TableRef.of(gateways, name)));
  }

  /**
   * Runs a function as one strictly serializable transaction over any tables, and returns its
   * result.
   *
   * <p>After a conflict the function runs again, so it must have no other effects. After the
   * client's timeout, no further run begins, and a {@link ConflictException} is thrown. An
   * exception from the function cancels all writes.
   */
  public <T> T transact(Function<Transaction, T> function) {
    return transact(gateways.timeout, function);
  }

  /** Is like {@link #transact(Function)} with another limit on the time in which runs begin. */
  public <T> T transact(Duration retryFor, Function<Transaction, T> function) {
    return new TransactionRuns(gateways, retryFor).run(function);
  }

  /** Is like {@link #transact(Function)} for a function without a result. */
  public void runTransaction(Consumer<Transaction> function) {
    transact(transaction -> {
      function.accept(transaction);
      return null;
    });
  }

  /**
   * Is the asynchronous form of {@link #transact(Function)}. It commits when the function's future
   * has completed.
   */
  public <T> CompletableFuture<T> transactAsync(
      Function<Transaction, ? extends CompletionStage<T>> function) {
    return transactAsync(gateways.timeout, function);
  }

  /** Is the asynchronous form of {@link #transact(Duration, Function)}. */
  public <T> CompletableFuture<T> transactAsync(
      Duration retryFor, Function<Transaction, ? extends CompletionStage<T>> function) {
    return OperationFuture.start(
        gateways,
        operation -> new TransactionRuns(gateways, retryFor).runAsync(operation, function));
  }

  /**
   * Opens a snapshot of at least one table. Writers of these tables wait for about one round trip
   * while it opens.
   */
  public Snapshot snapshot(Table... included) {
    return OperationFuture.await(snapshotAsync(included));
  }

  /** Is the asynchronous form of {@link #snapshot}. */
  public CompletableFuture<Snapshot> snapshotAsync(Table... included) {
    return Snapshot.open(gateways, List.of(included));
  }

  /**
   * Creates a table, waits until it is ready, and returns it. This needs the right to administer
   * the table.
   *
   * <p>An existing table is never changed. It causes a {@link TableExistsException}, except with
   * {@link TableOptions#ifNotExists}. If the wait runs out, the error is an {@link
   * UnavailableException}, and the table remains.
   */
  public Table createTable(String name, TableOptions options) {
    return OperationFuture.await(createTableAsync(name, options));
  }

  /** Is the asynchronous form of {@link #createTable}. */
  public CompletableFuture<Table> createTableAsync(String name, TableOptions options) {
    return OperationFuture.start(
        gateways,
        operation ->
            new Catalog(operation).create(table(name).ref, options).thenApply(_ -> table(name)));
  }

  /**
   * Returns the tables that the client may administer and that the proxy serves, in the order of
   * their names.
   */
  public List<TableInfo> listTables() {
    return OperationFuture.await(listTablesAsync());
  }

  /** Is the asynchronous form of {@link #listTables}. */
  public CompletableFuture<List<TableInfo>> listTablesAsync() {
    return OperationFuture.start(gateways, operation -> new Catalog(operation).list(""));
  }

  /**
   * Deletes a table. Its data is kept for seven days, during which {@code undb undelete table}
   * brings it back.
   */
  public void deleteTable(String name) {
    OperationFuture.await(deleteTableAsync(name));
  }

  /** Is the asynchronous form of {@link #deleteTable}. */
  public CompletableFuture<Void> deleteTableAsync(String name) {
    return OperationFuture.start(
        gateways, operation -> new Catalog(operation).delete(table(name).ref, false));
  }

  /** Deletes a table, and removes its data immediately and permanently. */
  public void deleteTableNow(String name) {
    OperationFuture.await(deleteTableNowAsync(name));
  }

  /** Is the asynchronous form of {@link #deleteTableNow}. */
  public CompletableFuture<Void> deleteTableNowAsync(String name) {
    return OperationFuture.start(
        gateways, operation -> new Catalog(operation).delete(table(name).ref, true));
  }

  /**
   * Closes all connections. Calls that are running fail, and writes among them may still be
   * applied. Locks and snapshots that are still open are no longer renewed, and expire.
   */
  @Override
  public void close() {
    gateways.close();
  }

  /** The settings of a client. */
  public static final class Builder {
    private List<String> addresses = List.of("127.0.0.1:7384");
    private String token;
    private Path tokenFile;
    private Path caFile;
    private boolean usesTls;
    private Duration timeout = Duration.ofSeconds(10);

    private Builder() {}

    /**
     * Sets the gateway's address as HOST:PORT, or several with commas between them. The default is
     * 127.0.0.1:7384.
     */
    public Builder endpoint(String address) {
      return endpoints(List.of(address.split(",", -1)));
    }

    /** Sets the addresses of several gateways, between which the client fails over. */
    public Builder endpoints(List<String> addresses) {
      Arguments.check(!addresses.isEmpty(), "give at least one endpoint");
      this.addresses = List.copyOf(addresses);
      return this;
    }

    /** Sets a token of the cluster or of a user. */
    public Builder token(String token) {
      this.token = requireNonNull(token);
      return this;
    }

    /**
     * Reads the token from a file, such as the projected token of a ServiceAccount. It is reloaded
     * every second.
     */
    public Builder tokenFile(Path file) {
      this.tokenFile = requireNonNull(file);
      return this;
    }

    /** Turns TLS on with the CAs in a PEM file. It is reloaded every second. */
    public Builder caFile(Path file) {
      this.caFile = requireNonNull(file);
      return this;
    }

    /** Turns TLS on with the CAs that the JVM trusts, unless {@link #caFile} names others. */
    public Builder tls() {
      this.usesTls = true;
      return this;
    }

    /** Sets the time for one call, with all its retries. The default is 10 seconds. */
    public Builder timeout(Duration timeout) {
      this.timeout = Arguments.timeout(timeout);
      return this;
    }

    /**
     * Checks the settings, reads the files, and returns a client. It connects at its first call.
     */
    public UndbClient build() {
      List<Endpoint> endpoints = addresses.stream().map(String::strip).map(Endpoint::new).toList();
      return new UndbClient(
          new Gateways(endpoints, new Credentials(token, tokenFile, caFile, usesTls), timeout));
    }
  }
}
