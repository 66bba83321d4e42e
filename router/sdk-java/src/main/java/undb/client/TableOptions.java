package undb.client;

import java.time.Duration;
import java.util.List;
import undb.client.internal.Pb;

/** The options of a new table. They are immutable, so each option returns a new object. */
public final class TableOptions {
  final Pb.TableSettings settings;
  final boolean acceptsExisting;
  final Duration readyTimeout;

  private TableOptions(Pb.TableSettings settings, boolean acceptsExisting, Duration readyTimeout) {
    this.settings = settings;
    this.acceptsExisting = acceptsExisting;
    this.readyTimeout = readyTimeout;
  }

  /** Returns the options of a range table with one shard and three replicas. */
  public static TableOptions defaults() {
    return new TableOptions(Pb.TableSettings.getDefaultInstance(), false, Duration.ofSeconds(60));
  }

  /** Spreads the keys by their hash, instead of keeping them in order. */
  public TableOptions hashed() {
    return with(settings.toBuilder().setHashed(true));
  }

  /** Makes it a hash table that begins with this many shards. */
  public TableOptions shards(int shards) {
    Arguments.check(shards > 0, "shards must be at least 1");
    return with(settings.toBuilder().setShards(shards));
  }

  /** Sets the keys at which the shards of a range table begin, in ascending order. */
  public TableOptions splitKeys(List<String> keys) {
    return with(settings.toBuilder().clearSplitKeys().addAllSplitKeys(keys));
  }

  /**
   * Stores keys with a hash tag under their names even before an upgrade from version 0.1.2 is
   * finalized.
   */
  public TableOptions literalKeys() {
    return with(settings.toBuilder().setLiteralKeys(true));
  }

  /** Sets the replicas of each shard: 1, 3, 5 or 7. */
  public TableOptions replicas(int replicas) {
    Arguments.check(replicas > 0, "replicas must be 1, 3, 5 or 7");
    return with(settings.toBuilder().setReplicas(replicas));
  }

  /** Names the StoreCluster that stores the table. */
  public TableOptions storeCluster(String name) {
    return with(settings.toBuilder().setStoreCluster(name));
  }

  /** Sets the TTL of records that set none. It must be whole seconds. */
  public TableOptions ttl(Duration ttl) {
    return with(settings.toBuilder().setTtlSeconds(seconds(ttl, "ttl")));
  }

  /** Sets the size at which writes are rejected. */
  public TableOptions quotaBytes(long bytes) {
    Arguments.check(bytes > 0, "quotaBytes must be at least 1");
    return with(settings.toBuilder().setQuotaBytes(bytes));
  }

  /**
   * Records the table's changes for watchers, and keeps them for this long, which must be at least
   * an hour.
   */
  public TableOptions changes(Duration retention) {
    return with(settings.toBuilder().setChangeRetentionSeconds(seconds(retention, "changes")));
  }

  /**
   * Accepts an existing table, whatever its settings are, unless it lacks the requested literal
   * keys.
   */
  public TableOptions ifNotExists() {
    return new TableOptions(settings, true, readyTimeout);
  }

  /** Sets how long to wait until the table is ready. The default is 60 seconds. */
  public TableOptions readyTimeout(Duration timeout) {
    return new TableOptions(settings, acceptsExisting, Arguments.timeout(timeout));
  }

  private TableOptions with(Pb.TableSettings.Builder changed) {
    return new TableOptions(changed.build(), acceptsExisting, readyTimeout);
  }

  private static long seconds(Duration duration, String what) {
    long millis = Arguments.millis(duration, what);
    Arguments.check(millis % 1000 == 0, what + " must be a whole number of seconds");
    return millis / 1000;
  }
}
