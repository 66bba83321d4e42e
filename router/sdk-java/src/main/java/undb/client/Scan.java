package undb.client;

import com.google.protobuf.ByteString;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;

/**
 * Reads the pages of a scan on demand. It holds nothing open, so it need not be closed. After a
 * page has failed or was cancelled, the next call asks for the same page again. Request one page at
 * a time.
 */
public final class Scan {
  private final TableRef table;
  private final Span span;
  private final ScanOptions options;
  private ByteString cursor;
  private long remaining;
  private CompletableFuture<Page> requested;

  Scan(TableRef table, Span span, ScanOptions options) {
    this.table = options.isKeysOnly ? table.withoutValues() : table;
    this.span = span;
    this.options = options;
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
    return table
        .scanPage(operation, span, options.isReverse, cursor, wanted)
        .thenApply(page ->
            new Page(page.getEntriesList().stream().map(KeyValue::of).toList(), page.getCursor()));
  }
}
