package undb.client;

import static java.util.concurrent.CompletableFuture.completedFuture;

import com.google.protobuf.ByteString;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.NavigableSet;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import undb.client.internal.Pb;

/**
 * One scan of a transaction, which merges the stored records with the transaction's earlier reads
 * and its writes.
 */
final class TransactionScan {
  private static final int PAGE_SIZE_MAX = 1000;

  private final Transaction transaction;
  private final TransactionTable state;
  private final TableRef table;
  private final Span span;
  private final int limit;
  private final boolean isReverse;
  private final Set<Key> seen = new HashSet<>();
  private final List<KeyValue> records = new ArrayList<>();
  private KeyRange unpassed;
  private ByteString cursor = ByteString.EMPTY;
  private int pageSizeMin = 1;
  private boolean isFinished;

  TransactionScan(
      Transaction transaction,
      TransactionTable state,
      TableRef table,
      Span span,
      int limit,
      boolean isReverse) {
    Arguments.check(limit >= 1, "limit must be at least 1");
    this.transaction = transaction;
    this.state = state;
    this.table = table;
    this.span = span;
    this.limit = limit;
    this.isReverse = isReverse;
    this.unpassed = KeyRange.of(span.message);
  }

  CompletableFuture<List<KeyValue>> run(Operation operation) {
    // Only the gateway knows the order of a whole hash table.
    CompletableFuture<Boolean> order =
        span.isWholeTable()
            ? table.describe(operation).thenApply(Pb.DescribeResponse::getOrdered)
            : completedFuture(true);
    return order
        .thenCompose(isSorted ->
            Futures.whileTrue(
                () -> !isFinished && records.size() < limit, () -> step(operation, isSorted)))
        .thenApply(_ -> records.stream().limit(limit).toList());
  }

  private CompletableFuture<Void> step(Operation operation, boolean isSorted) {
    // A larger page would cause more conflicts, so pages grow only with the records that the result
    // leaves out.
    int wanted = Math.max(limit, seen.size()) - records.size();
    int pageSize = Math.min(Math.max(wanted, pageSizeMin), PAGE_SIZE_MAX);
    return readPage(operation, pageSize, wanted)
        .thenAccept(page -> {
          // The hidden pages of a Redis value count towards the size of a page.
          pageSizeMin = page.keys().isEmpty() ? 2 * pageSize : 1;
          cursor = page.cursor();
          isFinished = cursor.isEmpty();
          synchronized (transaction) {
            records.addAll(
                pass(page.keys(), isSorted).stream()
                    .flatMap(key -> state.getAsScanned(key).stream())
                    .toList());
          }
        });
  }

  /** Moves past a page, and returns the keys that may be in the result, in their order. */
  private List<Key> pass(List<Key> keys, boolean isSorted) {
    KeyRange passed = isFinished ? unpassed : null;
    if (isSorted && !keys.isEmpty() && !isFinished) {
      Key last = keys.get(keys.size() - 1);
      passed = unpassed.through(last, isReverse);
      unpassed = unpassed.after(last, isReverse);
    }
    List<Key> visible = new ArrayList<>();
    if (!isSorted) {
      keys.stream().filter(key -> !state.writes.containsKey(key)).forEach(visible::add);
    }
    seen.addAll(keys);
    if (passed != null) {
      state.notePassed(passed);
      NavigableSet<Key> merged = state.keysIn(passed);
      merged.addAll(keys);
      // In a hash table, the transaction's own writes come last, with records that are no longer
      // stored.
      merged.removeIf(key -> !isSorted && seen.contains(key) && !state.writes.containsKey(key));
      visible.addAll(isReverse ? merged.descendingSet() : merged);
    }
    return visible;
  }

  private CompletableFuture<TransactionTable.PageKeys> readPage(
      Operation operation, int pageSize, int wanted) {
    var request = new TransactionTable.PageRequest(span.message, isReverse, cursor);
    synchronized (transaction) {
      if (state.pages.containsKey(request)) {
        return completedFuture(state.pages.get(request));
      }
    }
    return table
        .scanPage(operation, span, isReverse, cursor, pageSize)
        .thenCompose(page -> {
          if (Math.min(page.getEntriesCount(), pageSize) > wanted) {
            // The page was enlarged to pass hidden records. Its check would cause conflicts
            // beyond the result.
            return readPage(operation, wanted, wanted);
          }
          List<KeyValue> found = page.getEntriesList().stream().map(KeyValue::of).toList();
          synchronized (transaction) {
            transaction.noteCheck(page.getCheck());
            found.forEach(record -> state.noteScanned(record.key(), record.message));
            state.pages.putIfAbsent(
                request,
                new TransactionTable.PageKeys(
                    found.stream().map(KeyValue::key).toList(), page.getCursor()));
            return completedFuture(state.pages.get(request));
          }
        });
  }
}
