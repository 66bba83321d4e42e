package undb.client;

import static java.util.concurrent.CompletableFuture.completedFuture;

import com.google.protobuf.ByteString;
import java.util.ArrayList;
import java.util.Iterator;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;

/**
 * Reads the pages of a scan on demand. It holds nothing open, so it need not be closed. After a
 * page has failed or was cancelled, the next call asks for the same page again. Request one page at
 * a time.
 */
public final class Scan {
  private static final int PAGE_BYTES = 8 << 20;

  /**
   * The gateway checks the table of a cursor. This covers the gets and deletes that follow a page
   * of a search.
   */
  final TableIdentity identity = new TableIdentity();

  private final TableRef table;
  private final Selection selection;
  private final ScanOptions options;

  /**
   * A search passes many records, so it reads their keys first, and then only the values that
   * match.
   */
  private final boolean needsValues;

  private ByteString cursor;
  private long remaining;
  private CompletableFuture<Page> requested;

  Scan(TableRef table, Span span, ScanOptions options) {
    this.table = table;
    this.selection = new Selection(span, table.usesTags());
    this.options = options;
    this.needsValues = selection.isSearch && !options.isKeysOnly;
    this.cursor = options.cursor;
    this.remaining = options.limit;
  }

  /** Returns false once the scan has reached its limit or the end of its span. It sends nothing. */
  public synchronized boolean hasNextPage() {
    // The scan advances only past a page that the application has received.
    if (requested != null && requested.isDone()) {
      if (!requested.isCompletedExceptionally()) {
        advance(requested.join());
      }
      requested = null;
    }
    return remaining > 0;
  }

  /** Reads the next page. Call it only if {@link #hasNextPage} is true. */
  public Page nextPage() {
    return OperationFuture.await(nextPageAsync());
  }

  /** Is the asynchronous form of {@link #nextPage}. */
  public synchronized CompletableFuture<Page> nextPageAsync() {
    if (!hasNextPage() || requested != null) {
      throw new IllegalStateException("the scan has ended, or its previous page has not arrived");
    }
    requested = OperationFuture.start(table.gateways(), this::read);
    return requested;
  }

  /** Reads all pages, each after {@code action} has finished with the previous one. */
  CompletableFuture<Void> forEachPage(
      Operation operation, Function<Page, CompletableFuture<?>> action) {
    return Futures.whileTrue(
        this::hasNextPage,
        () ->
            read(operation)
                .thenCompose(page -> {
                  advance(page);
                  return action.apply(page);
                }));
  }

  private synchronized void advance(Page page) {
    cursor = page.cursor().map(ByteString::copyFrom).orElse(ByteString.EMPTY);
    remaining = cursor.isEmpty() ? 0 : remaining - page.records().size();
  }

  private synchronized CompletableFuture<Page> read(Operation operation) {
    int wanted = (int) Math.min(options.pageSize, remaining);
    int count =
        selection.isExact
            ? wanted
            : selection.isSearch ? ScanOptions.PAGE_SIZE_MAX : options.pageSize;
    ByteString from = cursor;
    return (selection.isExact || identity.id() != 0
            ? Futures.done()
            : identity.confirm(operation, table))
        .thenCompose(_ -> readStored(operation, from, count, wanted));
  }

  private CompletableFuture<Page> readStored(
      Operation operation, ByteString from, int count, int wanted) {
    TableRef source = options.isKeysOnly || selection.isSearch ? table.withoutValues() : table;
    return source
        .scanPage(operation, selection.stored, options.isReverse, from, count)
        .thenCompose(page -> {
          List<KeyValue> stored = page.getEntriesList().stream().map(KeyValue::of).toList();
          int fitting = selection.isExact ? stored.size() : fittingCount(stored, wanted);
          if (fitting < stored.size()) {
            // Cursors are opaque, so a page that has too many matches is read again with fewer
            // records.
            return readStored(operation, from, fitting, wanted);
          }
          List<KeyValue> records = selection.filter(stored);
          return (needsValues ? withValues(operation, records) : completedFuture(records))
              .thenApply(found -> new Page(found, page.getCursor()));
        });
  }

  private CompletableFuture<List<KeyValue>> withValues(
      Operation operation, List<KeyValue> records) {
    return table
        .getMany(operation, records.stream().filter(Scan::isReadable).map(KeyValue::key).toList())
        .thenCompose(
            found -> identity.confirm(operation, table).thenApply(_ -> merge(records, found)));
  }

  /** Returns false for a Redis collection, whose get the gateway would refuse. */
  private static boolean isReadable(KeyValue record) {
    return !KeyValue.isCollection(record.kind());
  }

  /** Replaces each readable record by the result of its get. */
  private static List<KeyValue> merge(List<KeyValue> records, List<Optional<KeyValue>> found) {
    Iterator<Optional<KeyValue>> results = found.iterator();
    List<KeyValue> merged = new ArrayList<>();
    for (KeyValue record : records) {
      (isReadable(record) ? results.next() : Optional.of(record)).ifPresent(merged::add);
    }
    return List.copyOf(merged);
  }

  /**
   * Returns how many of the stored records make a page with at most {@code wanted} matches, and a
   * reasonable size.
   */
  private int fittingCount(List<KeyValue> stored, int wanted) {
    int matches = 0;
    long bytes = 0;
    for (int index = 0; index < stored.size(); index++) {
      if (selection.name(stored.get(index).key()) != null) {
        if (matches == wanted || (needsValues && bytes >= PAGE_BYTES)) {
          return index;
        }
        matches++;
        bytes += stored.get(index).size();
      }
    }
    return stored.size();
  }
}
