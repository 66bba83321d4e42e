package undb.client;

import java.util.Iterator;
import java.util.List;
import java.util.Optional;
import java.util.Spliterator;
import java.util.Spliterators;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.stream.Stream;
import java.util.stream.StreamSupport;

/**
 * Reads the records of one table, either now or as of a {@link Snapshot}. It is safe to share
 * between threads.
 */
public sealed class TableReader permits Table {
  final TableRef ref;

  TableReader(TableRef ref) {
    this.ref = ref;
  }

  final <T> CompletableFuture<T> start(Function<Operation, CompletableFuture<T>> work) {
    return OperationFuture.start(ref.gateways(), work);
  }

  /** Returns the table's name. */
  public String name() {
    return ref.name();
  }

  /** Returns a record, or nothing if there is none. */
  public Optional<KeyValue> get(String key) {
    return get(Key.of(key));
  }

  /** Is like {@link #get(String)} for any key. */
  public Optional<KeyValue> get(Key key) {
    return OperationFuture.await(getAsync(key));
  }

  /** Is the asynchronous form of {@link #get(String)}. */
  public CompletableFuture<Optional<KeyValue>> getAsync(String key) {
    return getAsync(Key.of(key));
  }

  /** Is the asynchronous form of {@link #get(Key)}. */
  public CompletableFuture<Optional<KeyValue>> getAsync(Key key) {
    return start(operation -> ref.get(operation, key));
  }

  /** Is like {@link #get(Key)}, but does not read the value. */
  public Optional<KeyValue> meta(Key key) {
    return OperationFuture.await(metaAsync(key));
  }

  /** Is the asynchronous form of {@link #meta}. */
  public CompletableFuture<Optional<KeyValue>> metaAsync(Key key) {
    return start(operation -> ref.withoutValues().get(operation, key));
  }

  /** Returns the records of any number of keys, in their order. */
  public List<Optional<KeyValue>> getMany(List<Key> keys) {
    return OperationFuture.await(getManyAsync(keys));
  }

  /** Is the asynchronous form of {@link #getMany}. */
  public CompletableFuture<List<Optional<KeyValue>>> getManyAsync(List<Key> keys) {
    return start(operation -> ref.getMany(operation, List.copyOf(keys)));
  }

  /**
   * Returns the records of a span in key order, and reads them page by page as the stream is
   * consumed. Outside a snapshot, each page has its own moment, but no record is returned twice.
   * The stream need not be closed.
   */
  public Stream<KeyValue> scan(Span span) {
    return scan(span, ScanOptions.defaults());
  }

  /** Is like {@link #scan(Span)} with options. */
  public Stream<KeyValue> scan(Span span, ScanOptions options) {
    Scan scan = scanPages(span, options);
    var pages =
        new Iterator<Page>() {
          @Override
          public boolean hasNext() {
            return scan.hasNextPage();
          }

          @Override
          public Page next() {
            return scan.nextPage();
          }
        };
    return StreamSupport.stream(
            Spliterators.spliteratorUnknownSize(pages, Spliterator.ORDERED), false)
        .flatMap(page -> page.records().stream());
  }

  /**
   * Is the asynchronous form of {@link #scan(Span, ScanOptions)}. It passes one record at a time to
   * {@code action}.
   */
  public CompletableFuture<Void> scanAsync(
      Span span, ScanOptions options, Consumer<? super KeyValue> action) {
    return start(operation ->
        scanPages(span, options)
            .forEachPage(
                operation,
                page ->
                    CompletableFuture.runAsync(
                        () -> page.records().forEach(action), ref.gateways().threads)));
  }

  /**
   * Returns a scan whose pages have cursors, from which a later scan can continue. Nothing is sent
   * yet.
   */
  public Scan scanPages(Span span, ScanOptions options) {
    return new Scan(ref, span, options);
  }

  @Override
  public String toString() {
    return getClass().getSimpleName() + "[" + name() + "]";
  }
}
