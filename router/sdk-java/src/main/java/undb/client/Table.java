package undb.client;

import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import undb.client.internal.Pb;

/**
 * Reads and writes the records of one table. Reads are linearizable, and writes are applied at most
 * once. A handle is immutable, and safe to share between threads. For a condition or a TTL, pass a
 * {@link Mutation} to {@link #write}.
 */
public final class Table extends TableReader {
  private static final long STALENESS_MILLIS_MAX = 0xffff_ffffL;

  Table(TableRef ref) {
    super(ref);
  }

  /**
   * Returns the table with reads that any replica may serve, with data that is at most this old.
   */
  public Table stale(Duration maxAge) {
    long millis = Math.min(Arguments.millis(maxAge, "maxAge"), STALENESS_MILLIS_MAX);
    return new Table(ref.withOptions(ref.options().toBuilder().setMaxStalenessMs((int) millis)));
  }

  /** Returns the table with reads that any replica may serve, with data of any age. */
  public Table anyStaleness() {
    return new Table(ref.withOptions(ref.options().toBuilder().setAnyStaleness(true)));
  }

  /**
   * Returns the table with all calls served by its primary site. It matters only for an
   * active-active table.
   */
  public Table atPrimary() {
    return new Table(ref.withOptions(ref.options().toBuilder().setSite(Pb.Site.SITE_PRIMARY)));
  }

  /**
   * Returns the table with all calls served by the proxy's own site. A standby then answers reads
   * too.
   */
  public Table atThisSite() {
    return new Table(ref.withOptions(ref.options().toBuilder().setSite(Pb.Site.SITE_LOCAL)));
  }

  /** Returns the table with another timeout for each call. */
  public Table withTimeout(Duration timeout) {
    return new Table(ref.withTimeout(Arguments.timeout(timeout)));
  }

  /** Writes a value. */
  public WriteResult put(String key, String value) {
    return write(Mutation.put(key, value));
  }

  /** Is like {@link #put(String, String)} for any key and value. */
  public WriteResult put(Key key, byte[] value) {
    return write(Mutation.put(key, value));
  }

  /** Is the asynchronous form of {@link #put(String, String)}. */
  public CompletableFuture<WriteResult> putAsync(String key, String value) {
    return start(operation -> ref.write(operation, Mutation.put(key, value)));
  }

  /** Is the asynchronous form of {@link #put(Key, byte[])}. */
  public CompletableFuture<WriteResult> putAsync(Key key, byte[] value) {
    return start(operation -> ref.write(operation, Mutation.put(key, value)));
  }

  /** Removes a record. It is not an error if there is none; see {@link WriteResult#existed}. */
  public WriteResult delete(String key) {
    return delete(Key.of(key));
  }

  /** Is like {@link #delete(String)} for any key. */
  public WriteResult delete(Key key) {
    return write(Mutation.delete(key));
  }

  /** Is the asynchronous form of {@link #delete(String)}. */
  public CompletableFuture<WriteResult> deleteAsync(String key) {
    return deleteAsync(Key.of(key));
  }

  /** Is the asynchronous form of {@link #delete(Key)}. */
  public CompletableFuture<WriteResult> deleteAsync(Key key) {
    return writeAsync(Mutation.delete(key));
  }

  /**
   * Adds to a value that is a decimal integer, and returns the sum. A missing record counts as 0.
   */
  public long increment(String key, long by) {
    return increment(Key.of(key), by);
  }

  /** Is like {@link #increment(String, long)} for any key. */
  public long increment(Key key, long by) {
    return OperationFuture.await(incrementAsync(key, by));
  }

  /** Is the asynchronous form of {@link #increment(String, long)}. */
  public CompletableFuture<Long> incrementAsync(String key, long by) {
    return incrementAsync(Key.of(key), by);
  }

  /** Is the asynchronous form of {@link #increment(Key, long)}. */
  public CompletableFuture<Long> incrementAsync(Key key, long by) {
    // Without its version, an increment can share a commit with others of its key.
    return start(operation ->
        ref.batch(
                operation,
                List.of(Mutation.increment(key, by)),
                Pb.BatchRequest.newBuilder().setOmitVersions(true))
            .thenApply(results -> results.get(0).number()));
  }

  /**
   * Applies one mutation. It throws a {@link ConditionFailedException} if its condition does not
   * hold.
   */
  public WriteResult write(Mutation mutation) {
    return OperationFuture.await(writeAsync(mutation));
  }

  /** Is the asynchronous form of {@link #write}. */
  public CompletableFuture<WriteResult> writeAsync(Mutation mutation) {
    return start(operation -> ref.write(operation, mutation));
  }

  /**
   * Applies up to 1,000 mutations atomically. Keys in several shards make the batch a transaction.
   */
  public List<WriteResult> batch(List<Mutation> mutations) {
    return OperationFuture.await(batchAsync(mutations));
  }

  /** Is the asynchronous form of {@link #batch}. */
  public CompletableFuture<List<WriteResult>> batchAsync(List<Mutation> mutations) {
    return start(
        operation -> ref.batch(operation, List.copyOf(mutations), Pb.BatchRequest.newBuilder()));
  }

  /**
   * Applies independent mutations concurrently, and those of one key in order. It is not atomic. If
   * any fail, it throws a {@link PartialWriteException} after all have finished.
   */
  public List<WriteResult> writeMany(List<Mutation> mutations) {
    return OperationFuture.await(writeManyAsync(mutations));
  }

  /** Is the asynchronous form of {@link #writeMany}. */
  public CompletableFuture<List<WriteResult>> writeManyAsync(List<Mutation> mutations) {
    return start(operation -> BulkWrites.writeMany(operation, ref, List.copyOf(mutations)));
  }

  /**
   * Removes all records of a span, and returns their number. It is not atomic, and is safe to
   * repeat. Only {@link Span#all} empties the table. An empty prefix, or a range without bounds, is
   * refused.
   */
  public long deleteRange(Span span) {
    return OperationFuture.await(deleteRangeAsync(span));
  }

  /** Is the asynchronous form of {@link #deleteRange}. */
  public CompletableFuture<Long> deleteRangeAsync(Span span) {
    return start(operation -> BulkWrites.deleteRange(operation, ref, span));
  }

  /**
   * Opens a stream of the writes that begin after this call has returned. The table needs {@code
   * spec.changes}.
   */
  public Watcher watch(Span span) {
    return watch(span, WatchStart.now());
  }

  /** Is like {@link #watch(Span)} with another start. */
  public Watcher watch(Span span, WatchStart start) {
    return OperationFuture.await(watchAsync(span, start));
  }

  /** Is the asynchronous form of {@link #watch(Span, WatchStart)}. */
  public CompletableFuture<Watcher> watchAsync(Span span, WatchStart start) {
    return OperationFuture.start(
        ref.gateways(), operation -> new Watcher(ref, span, start).open(operation), Watcher::close);
  }

  /**
   * Waits until it holds the lock with this key, also through outages. Waiters are not served in
   * order. A call that fails or is cancelled leaves no lock that renews itself.
   */
  public Lock lock(String key) {
    return lock(Key.of(key), LockOptions.defaults());
  }

  /** Is like {@link #lock(String)} with options. */
  public Lock lock(Key key, LockOptions options) {
    return OperationFuture.await(lockAsync(key, options));
  }

  /** Is the asynchronous form of {@link #lock(Key, LockOptions)}. */
  public CompletableFuture<Lock> lockAsync(Key key, LockOptions options) {
    return new Acquisition(LockKey.of(ref, key), options).acquire(Lock::new);
  }

  /** Takes the lock with this key, or returns nothing if another client has it. */
  public Optional<Lock> tryLock(Key key, LockOptions options) {
    return OperationFuture.await(tryLockAsync(key, options));
  }

  /** Is the asynchronous form of {@link #tryLock}. */
  public CompletableFuture<Optional<Lock>> tryLockAsync(Key key, LockOptions options) {
    return new Acquisition(LockKey.of(ref, key), options).tryAcquire();
  }

  /** Returns who holds the lock with this key. The read is linearizable and at the primary site. */
  public Optional<LockHolder> lockHolder(Key key) {
    return OperationFuture.await(lockHolderAsync(key));
  }

  /** Is the asynchronous form of {@link #lockHolder}. */
  public CompletableFuture<Optional<LockHolder>> lockHolderAsync(Key key) {
    return start(LockKey.of(ref, key)::holder);
  }

  /** Returns the election with this key. Nothing is sent until its first call. */
  public Election election(Key key) {
    return new Election(LockKey.of(ref, key));
  }
}
