package undb.client;

import undb.client.internal.Pb;

/** The properties and the state of a table. */
public final class TableInfo {
  private final Pb.TableInfo message;

  TableInfo(Pb.TableInfo message) {
    this.message = message;
  }

  /** Returns the table's name. */
  public String name() {
    return message.getName();
  }

  /** Returns the table's id. A table that is created again under the same name has another id. */
  public long id() {
    return message.getId();
  }

  /** Returns true for range partitioning, and false for hash partitioning. */
  public boolean isOrdered() {
    return message.getOrdered();
  }

  /** Returns the number of shards. */
  public int shards() {
    return message.getShards();
  }

  /** Returns the replication factor. */
  public int replicas() {
    return message.getReplicas();
  }

  /** Returns true if all shards serve requests. */
  public boolean isReady() {
    return message.getReady();
  }

  /** Returns why the table is not ready, another problem, or an empty text. */
  public String reason() {
    return message.getReason();
  }

  @Override
  public String toString() {
    return "TableInfo[name=" + name() + ", id=" + id() + ", ready=" + isReady() + "]";
  }
}
