/**
 * The Java client of UNDB. Start with {@link undb.client.UndbClient}.
 *
 * <p>Each method that sends a request blocks, and has a counterpart with the suffix {@code Async}
 * that returns a {@link java.util.concurrent.CompletableFuture}. The futures complete on the
 * client's own threads, where their callbacks may block. Cancelling a future stops its call, but a
 * write may still be applied. If a blocked thread is interrupted, its call throws a {@link
 * undb.client.CancelledException}, or an {@link undb.client.AmbiguousException} if a write may have
 * been applied.
 *
 * <p>Text is stored as UTF-8. No argument may be null. The package {@code undb.client.internal} is
 * not part of the API.
 */
package undb.client;
