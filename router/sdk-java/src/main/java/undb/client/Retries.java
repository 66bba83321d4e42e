package undb.client;

import static java.util.concurrent.CompletableFuture.completedFuture;
import static java.util.concurrent.CompletableFuture.failedFuture;

import com.google.protobuf.Message;
import io.grpc.MethodDescriptor;
import java.time.Duration;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Collectors;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import undb.client.internal.Pb;

/**
 * The state of one call across its attempts, which follow each other. docs/reference/protocol.md
 * has the rules.
 */
final class Retries {
  private static final Logger LOG = LoggerFactory.getLogger(Retries.class);

  /** The first response of a call, and the call, which is still open if it is a stream. */
  record Reply<R>(R response, Rpc<R> rpc) {}

  private final Operation operation;
  private final Gateways gateways;
  private final Duration timeout;
  private final Deadline deadline;
  private final Set<String> settlingCodes;
  private final Backoff backoff = new Backoff(Duration.ofMillis(2), Backoff.MAX);
  private final Map<Endpoint, String> protocols = new LinkedHashMap<>();

  /** An attempt of a write is in doubt. */
  boolean mayBeApplied;

  /** An error with one of the {@code settlingCodes} also holds for earlier attempts. */
  Retries(Operation operation, Duration timeout, Set<String> settlingCodes) {
    this.operation = operation;
    this.gateways = operation.gateways;
    this.timeout = timeout;
    this.deadline = Deadline.after(timeout);
    this.settlingCodes = settlingCodes;
  }

  /** Runs a call that is safe to repeat, and returns its first response. */
  static <Q extends Message, R> CompletableFuture<R> call(
      Operation operation, Duration timeout, MethodDescriptor<Q, R> method, Q request) {
    return open(operation, timeout, method, request)
        .thenApply(reply -> {
          if (!method.getType().serverSendsOneMessage()) {
            reply.rpc().cancel();
          }
          return reply.response();
        });
  }

  /** Is like {@link #call}, but leaves a stream open. */
  static <Q extends Message, R> CompletableFuture<Reply<R>> open(
      Operation operation, Duration timeout, MethodDescriptor<Q, R> method, Q request) {
    var retries = new Retries(operation, timeout, Set.of());
    return Futures.untilResult(() ->
        Futures.recover(
            retries.attempt(operation.gateways.current(), method, request),
            CallFailure.class,
            retries::pause));
  }

  /**
   * Makes one attempt. It fails with a {@link CallFailure}, or with the error that ends the call.
   */
  <Q extends Message, R> CompletableFuture<Reply<R>> attempt(
      Endpoint endpoint, MethodDescriptor<Q, R> method, Q request) {
    if (operation.isStopped()) {
      return failedFuture(conclude(operation.stopError()));
    }
    Deadline began = Deadline.now();
    Rpc<R> rpc;
    try {
      rpc = Rpc.start(gateways, endpoint, method, request, deadline.left());
    } catch (ClosedException closed) {
      return failedFuture(conclude(closed));
    }
    CompletableFuture<R> first = rpc.next();
    operation.interruptWith(first, rpc::cancel);
    return Futures.then(
        first,
        (response, error) -> {
          if (error == null) {
            endpoint.hasAnswered = true;
            endpoint.hasEverAnswered = true;
            gateways.noteSuccess();
            return completedFuture(new Reply<>(response, rpc));
          }
          var failure = (CallFailure) error;
          if (operation.isStopped()) {
            return failedFuture(failure);
          }
          LOG.debug(
              "{} at {} failed: {}",
              method.getBareMethodName(),
              endpoint.address,
              failure.getMessage());
          endpoint.hasAnswered = !failure.isLost;
          if (failure.error.getKind() != Pb.Error.Kind.KIND_REJECTED) {
            gateways.leave(endpoint);
          }
          boolean mayBeWrongPort =
              failure.isLost
                  && !endpoint.hasEverAnswered
                  && began.elapsed().compareTo(Duration.ofSeconds(1)) < 0;
          return (mayBeWrongPort ? checkPort(endpoint) : Futures.done())
              .thenCompose(_ -> failedFuture(failure));
        });
  }

  /** Ends the call if every endpoint speaks another protocol, so that no retry can help. */
  private CompletableFuture<Void> checkPort(Endpoint endpoint) {
    return CompletableFuture.runAsync(
        () -> {
          protocols.computeIfAbsent(
              endpoint, _ -> Ports.otherProtocol(endpoint, gateways.credentials.tls()));
          if (protocols.size() == gateways.endpoints.size() && !protocols.containsValue("")) {
            String ports =
                protocols.entrySet().stream()
                    .map(port ->
                        port.getKey().address + " is a port for " + port.getValue() + " clients")
                    .collect(Collectors.joining(", and "));
            throw conclude(
                new NotSupportedException(
                    ports
                        + "; use the `grpc` address of a proxy, which `undb dev` prints (port 7384 by default)"));
          }
        },
        gateways.threads);
  }

  /**
   * Waits until the next attempt is due and returns null, or fails with the error that ends the
   * call.
   */
  <T> CompletableFuture<T> pause(CallFailure failure) {
    Pb.Error error = failure.error;
    if (failure.isPermanent()) {
      return failedFuture(conclude(UndbException.of(error)));
    }
    if (operation.isStopped()) {
      return failedFuture(conclude(operation.stopError()));
    }
    Duration pause =
        gateways.pace(
            Arguments.max(
                backoff.next(),
                Duration.ofMillis(Integer.toUnsignedLong(error.getRetryAfterMs()))));
    if (pause.compareTo(deadline.left()) < 0) {
      return Futures.recover(
          operation.<T>sleep(pause),
          UndbException.class,
          stopped -> failedFuture(conclude(stopped)));
    }
    if (error.getCode().equals("QUOTA_EXCEEDED")) {
      return failedFuture(conclude(UndbException.of(error)));
    }
    return failedFuture(
        conclude(
            new UnavailableException(
                "DEADLINE_EXCEEDED",
                "no answer within " + Arguments.text(timeout) + ": " + error.getMessage())));
  }

  /**
   * Returns the error to report. A refusal of one attempt says nothing about an earlier one that
   * got no answer.
   */
  UndbException conclude(UndbException error) {
    if (mayBeApplied && !settlingCodes.contains(error.code())) {
      return new AmbiguousException("the write may have been applied: " + error.reason());
    }
    return error;
  }
}
