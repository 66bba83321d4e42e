package undb.client;

import static java.util.concurrent.CompletableFuture.completedFuture;

import com.google.protobuf.ByteString;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;
import undb.client.internal.GatewayGrpc;
import undb.client.internal.Pb;

/**
 * What the function of {@link UndbClient#transact(Function)} reads and writes through. Its reads
 * see its own writes, which are buffered until the commit. Several asynchronous reads can run at
 * once.
 */
public final class Transaction {
  private final Gateways gateways;
  private final Map<String, TransactionTable> tables = new LinkedHashMap<>();
  private final List<ByteString> checks = new ArrayList<>();
  private final List<Lock> fences = new ArrayList<>();
  private boolean hasEnded;
  private volatile boolean isSent;

  Transaction(Gateways gateways) {
    this.gateways = gateways;
  }

  /** Returns a record, or nothing. The transaction commits only if that is still so. */
  public Optional<KeyValue> get(Table table, String key) {
    return get(table, Key.of(key));
  }

  /** Is like {@link #get(Table, String)} for any key. */
  public Optional<KeyValue> get(Table table, Key key) {
    return OperationFuture.await(getAsync(table, key));
  }

  /** Is the asynchronous form of {@link #get(Table, String)}. */
  public CompletableFuture<Optional<KeyValue>> getAsync(Table table, String key) {
    return getAsync(table, Key.of(key));
  }

  /** Is the asynchronous form of {@link #get(Table, Key)}. */
  public CompletableFuture<Optional<KeyValue>> getAsync(Table table, Key key) {
    return OperationFuture.start(
        gateways,
        operation -> read(operation, table.ref, List.of(key)).thenApply(found -> found.get(0)));
  }

  /**
   * Is like {@link #get(Table, Key)} for several keys, and returns their records in their order.
   */
  public List<Optional<KeyValue>> getMany(Table table, List<Key> keys) {
    return OperationFuture.await(getManyAsync(table, keys));
  }

  /** Is the asynchronous form of {@link #getMany}. */
  public CompletableFuture<List<Optional<KeyValue>>> getManyAsync(Table table, List<Key> keys) {
    return OperationFuture.start(
        gateways, operation -> read(operation, table.ref, List.copyOf(keys)));
  }

  /**
   * Returns the first {@code limit} records of a span. The transaction commits only if none of them
   * has changed, and no record has been added among them. In a scan of a whole hash table, the
   * transaction's own writes come last.
   */
  public List<KeyValue> scan(Table table, Span span, int limit) {
    return OperationFuture.await(scanAsync(table, span, limit));
  }

  /** Is the asynchronous form of {@link #scan}. */
  public CompletableFuture<List<KeyValue>> scanAsync(Table table, Span span, int limit) {
    return startScan(table.ref, span, limit, false);
  }

  /** Is like {@link #scan} in descending order. */
  public List<KeyValue> scanReverse(Table table, Span span, int limit) {
    return OperationFuture.await(scanReverseAsync(table, span, limit));
  }

  /** Is the asynchronous form of {@link #scanReverse}. */
  public CompletableFuture<List<KeyValue>> scanReverseAsync(Table table, Span span, int limit) {
    return startScan(table.ref, span, limit, true);
  }

  /** Writes a value when the transaction commits. */
  public void put(Table table, String key, String value) {
    write(table, Mutation.put(key, value));
  }

  /** Is like {@link #put(Table, String, String)} for any key and value. */
  public void put(Table table, Key key, byte[] value) {
    write(table, Mutation.put(key, value));
  }

  /** Removes a record when the transaction commits. */
  public void delete(Table table, String key) {
    write(table, Mutation.delete(key));
  }

  /** Is like {@link #delete(Table, String)} for any key. */
  public void delete(Table table, Key key) {
    write(table, Mutation.delete(key));
  }

  /**
   * Applies a mutation without a condition when the transaction commits. It causes no conflict
   * unless its key is also read.
   */
  public synchronized void write(Table table, Mutation mutation) {
    TransactionTable state = use(table.ref);
    Pb.Mutation stored = TableRef.checked(mutation);
    Arguments.check(
        !stored.hasCondition() && !stored.getReturnPrevious(),
        "a write in a transaction takes no condition or returnPrevious; read the key instead");
    state
        .writes
        .computeIfAbsent(new Key(stored.getKey(), stored.getSortKey()), _ -> new ArrayList<>())
        .add(stored);
  }

  /**
   * Makes the transaction commit only while a lock is held. Otherwise it throws a {@link
   * LockLostException}. The stores decide this at the commit, so it also holds if the process is
   * paused after this call.
   */
  public synchronized void fence(Lock lock) {
    use(lock.where.table());
    fences.add(lock);
    if (!lock.isHeld()) {
      throw lock.where.lostError();
    }
  }

  private synchronized TransactionTable use(TableRef table) {
    if (hasEnded) {
      throw new ClosedException("the transaction has ended");
    }
    Arguments.check(
        table.gateways() == gateways,
        "a transaction takes tables of its own client, as client.table(name) returns them");
    return tables.computeIfAbsent(table.name(), _ -> new TransactionTable(table));
  }

  private static TableRef withChecks(TableRef table) {
    return table.withOptions(Pb.ReadOptions.newBuilder().setWithChecks(true));
  }

  synchronized void noteCheck(ByteString check) {
    checks.add(check);
  }

  private CompletableFuture<List<Pb.GetResponse>> readChecked(
      Operation operation, TableRef table, List<Key> keys) {
    // The function may act on the refusal of a Redis collection, which has no check.
    return Futures.recover(
        table.getStored(operation, keys),
        WrongKindException.class,
        refusal ->
            table
                .withoutValues()
                .getStored(operation, keys)
                .thenCompose(heads ->
                    noteCollections(heads)
                        ? CompletableFuture.failedFuture(refusal)
                        : readChecked(operation, table, keys)));
  }

  /** Notes the checks of the Redis collections, and returns true if there are any. */
  private boolean noteCollections(List<Pb.GetResponse> heads) {
    List<Pb.GetResponse> collections =
        heads.stream().filter(head -> KeyValue.isCollection(head.getRecord().getKind())).toList();
    collections.forEach(head -> noteCheck(head.getCheck()));
    return !collections.isEmpty();
  }

  private synchronized CompletableFuture<List<Optional<KeyValue>>> read(
      Operation operation, TableRef table, List<Key> names) {
    TransactionTable state = use(table);
    List<Key> unread = names.stream().distinct().filter(state::needsRead).toList();
    return readChecked(operation, withChecks(table), unread)
        .thenApply(results -> {
          synchronized (this) {
            for (int index = 0; index < unread.size(); index++) {
              Pb.GetResponse result = results.get(index);
              noteCheck(result.getCheck());
              state.noteGet(unread.get(index), result.hasRecord() ? result.getRecord() : null);
            }
            return names.stream().map(state::get).toList();
          }
        });
  }

  private CompletableFuture<List<KeyValue>> startScan(
      TableRef table, Span span, int limit, boolean isReverse) {
    return OperationFuture.start(
        gateways,
        operation ->
            new TransactionScan(this, use(table), withChecks(table), span, limit, isReverse)
                .run(operation));
  }

  /**
   * Returns false after a conflict. The older of two transactions has priority, by {@code
   * beganMillis}.
   */
  synchronized CompletableFuture<Boolean> commit(Operation operation, Supplier<Long> beganMillis) {
    hasEnded = true;
    Pb.CommitRequest.Builder request = Pb.CommitRequest.newBuilder().addAllChecks(checks);
    // The fences come first, so the index of a failed condition is an index into them.
    for (Lock lock : fences) {
      TableRef table = lock.where.table();
      request
          .addWritesBuilder()
          .setTable(table.name())
          .setMutation(
              TableRef.checked(Mutation.check(lock.key()).ifValue(LockKey.value(lock.holder()))));
    }
    tables.forEach((name, state) ->
        state.writes.values().stream()
            .flatMap(List::stream)
            .forEach(mutation -> request.addWritesBuilder().setTable(name).setMutation(mutation)));
    if (request.getWritesCount() == 0) {
      return validate(operation);
    }
    TableRef table = tables.get(request.getWrites(0).getTable()).ref;
    // This tells the client the cluster's time, which the age needs.
    return IdempotentWrite.prepare(operation, table)
        .thenCompose(_ -> {
          isSent = true;
          return IdempotentWrite.commit(
              operation, table, request.setBeganMs(beganMillis.get()).build());
        })
        .thenApply(response -> {
          if (response.getOutcome() == Pb.CommitResponse.Outcome.OUTCOME_CONDITION_FAILED
              && response.getFailedIndex() < fences.size()) {
            throw fences.get(response.getFailedIndex()).where.lostError();
          }
          return isCommitted(response);
        });
  }

  /**
   * Returns false if inconsistent reads may have caused an error, so that the function must run
   * again.
   */
  synchronized CompletableFuture<Boolean> mustReport(Operation operation, Throwable error) {
    hasEnded = true;
    boolean isRefusedData =
        error instanceof IntegerOverflowException
            || error instanceof NotAnIntegerException
            || error instanceof WrongKindException;
    // Any other failure of a commit may have interrupted one that is in doubt.
    return (isSent && !isRefusedData) || isFinal(error)
        ? completedFuture(true)
        : validate(operation);
  }

  /**
   * These errors do not come from inconsistent reads, and after an ambiguous write the function
   * must not run again.
   */
  private static boolean isFinal(Throwable error) {
    Set<Throwable> visited = new HashSet<>();
    for (Throwable cause = error; cause != null && visited.add(cause); cause = cause.getCause()) {
      if (UndbException.isTransient(cause)
          || cause instanceof ClosedException
          || cause instanceof CancelledException
          || cause instanceof Error) {
        return true;
      }
    }
    return false;
  }

  /**
   * Returns true if all reads are consistent with one moment, as the read of a single key always
   * is.
   */
  private CompletableFuture<Boolean> validate(Operation operation) {
    if (checks.size() < 2 && tables.values().stream().allMatch(state -> state.pages.isEmpty())) {
      return completedFuture(true);
    }
    return Retries.call(
            operation,
            gateways.timeout,
            GatewayGrpc.getCommitMethod(),
            Pb.CommitRequest.newBuilder().addAllChecks(checks).build())
        .thenApply(Transaction::isCommitted);
  }

  private static boolean isCommitted(Pb.CommitResponse response) {
    return switch (response.getOutcome()) {
      case OUTCOME_COMMITTED -> true;
      case OUTCOME_CONFLICT -> false;
      default ->
          throw new AmbiguousException(
              "the gateway sent an unknown outcome of a commit; upgrade the client");
    };
  }
}
