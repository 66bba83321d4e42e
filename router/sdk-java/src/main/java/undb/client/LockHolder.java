package undb.client;

import java.util.Objects;

/** Who holds a lock, or leads an election. */
public final class LockHolder {
  private final String id;
  private final String label;

  LockHolder(String id, String label) {
    this.id = id;
    this.label = label;
  }

  /** Returns a text that is different for every acquisition. */
  public String id() {
    return id;
  }

  /** Returns the text that the holder has set with {@link LockOptions#label}. */
  public String label() {
    return label;
  }

  @Override
  public boolean equals(Object other) {
    return other instanceof LockHolder that && id.equals(that.id) && label.equals(that.label);
  }

  @Override
  public int hashCode() {
    return Objects.hash(id, label);
  }

  @Override
  public String toString() {
    return "LockHolder[id=" + id + ", label=" + label + "]";
  }
}
