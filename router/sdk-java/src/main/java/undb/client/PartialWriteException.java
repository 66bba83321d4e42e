package undb.client;

import java.util.Collections;
import java.util.NavigableMap;
import java.util.SortedMap;

/** Some mutations of {@link Table#writeMany} failed. The code is that of the first. */
public final class PartialWriteException extends UndbException {
  private static final long serialVersionUID = 1;
  private final transient SortedMap<Integer, WriteResult> results;
  private final transient SortedMap<Integer, UndbException> failures;

  PartialWriteException(
      NavigableMap<Integer, WriteResult> results, NavigableMap<Integer, UndbException> failures) {
    super(
        failures.firstEntry().getValue().code(),
        failures.size()
            + " of "
            + (results.size() + failures.size())
            + " mutations failed; the first: "
            + failures.firstEntry().getValue().reason());
    this.results = Collections.unmodifiableSortedMap(results);
    this.failures = Collections.unmodifiableSortedMap(failures);
  }

  /** Returns the results of the mutations that were applied, by their positions. */
  public SortedMap<Integer, WriteResult> results() {
    return results;
  }

  /** Returns the errors of the other mutations, by their positions. Some may be ambiguous. */
  public SortedMap<Integer, UndbException> failures() {
    return failures;
  }
}
