package undb.client;

import java.util.Optional;

/** The condition of a mutation did not hold, so nothing was changed. */
public final class ConditionFailedException extends UndbException {
  private static final long serialVersionUID = 1;
  private final int index;
  private final transient KeyValue current;

  ConditionFailedException(int index, KeyValue current) {
    super("CONDITION_FAILED", "the condition of mutation " + index + " does not hold");
    this.index = index;
    this.current = current;
  }

  /** Returns the position of the mutation in its batch. */
  public int index() {
    return index;
  }

  /**
   * Returns the record that failed the condition. It has its value only with {@link
   * Mutation#returnPrevious}.
   */
  public Optional<KeyValue> current() {
    return Optional.ofNullable(current);
  }
}
