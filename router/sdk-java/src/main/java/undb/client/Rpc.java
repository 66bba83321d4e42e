package undb.client;

import static java.util.concurrent.CompletableFuture.failedFuture;

import com.google.protobuf.Message;
import io.grpc.Attributes;
import io.grpc.CallOptions;
import io.grpc.ClientCall;
import io.grpc.ClientStreamTracer;
import io.grpc.Context;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import undb.client.internal.Pb;

/**
 * One gRPC call. It reads a response only when one is requested, so a slow reader slows down its
 * stream.
 */
final class Rpc<R> {
  private final Connection connection;
  private final MethodDescriptor<?, R> method;
  private final Runnable onEnd;
  private ClientCall<?, R> call;
  private CompletableFuture<R> waiting = new CompletableFuture<>();
  private boolean isFirst = true;
  private CallFailure failure;

  /** gRPC has given the call a connection. Until then, the gateway cannot have received it. */
  private volatile boolean isSent;

  private Rpc(Connection connection, MethodDescriptor<?, R> method, Runnable onEnd) {
    this.connection = connection;
    this.method = method;
    this.onEnd = onEnd;
  }

  /** Starts a call. The timeout of a watch applies only to its first response. */
  static <Q extends Message, R> Rpc<R> start(
      Gateways gateways,
      Endpoint endpoint,
      MethodDescriptor<Q, R> method,
      Q request,
      Duration timeout) {
    boolean isWatch = request instanceof Pb.WatchRequest;
    int bytes = isWatch ? 0 : request.getSerializedSize();
    Connection connection = gateways.connections.reserve(endpoint, isWatch, bytes);
    var rpc = new Rpc<R>(connection, method, () -> connection.release(bytes));
    CompletableFuture<R> first = rpc.waiting;
    rpc.send(method, request, isWatch ? CallOptions.DEFAULT : within(timeout));
    if (isWatch) {
      CompletableFuture<Void> alarm = gateways.threads.alarm(timeout);
      Futures.onDone(first, (value, error) -> alarm.complete(null));
      Futures.onDone(
          alarm,
          (value, error) -> {
            if (!first.isDone()) {
              rpc.cancel();
            }
          });
    }
    return rpc;
  }

  /** Starts a health check, which does not keep its connection busy. */
  static <Q, R> Rpc<R> startUncounted(
      Connection connection, MethodDescriptor<Q, R> method, Q request, Duration timeout) {
    var rpc = new Rpc<R>(connection, method, () -> {});
    rpc.send(method, request, within(timeout));
    return rpc;
  }

  private static CallOptions within(Duration timeout) {
    return CallOptions.DEFAULT.withDeadlineAfter(timeout.toNanos(), TimeUnit.NANOSECONDS);
  }

  private synchronized <Q> void send(MethodDescriptor<Q, R> typed, Q request, CallOptions options) {
    // If the application is itself a gRPC server, the end of its request must not cancel a watch or
    // a renewal.
    Context previous = Context.ROOT.attach();
    try {
      ClientCall<Q, R> started =
          connection.channel.newCall(typed, options.withStreamTracerFactory(new Progress()));
      call = started;
      started.start(new Responses(), connection.gateways.credentials.headers());
      started.request(1);
      started.sendMessage(request);
      started.halfClose();
    } finally {
      Context.ROOT.detach(previous);
    }
  }

  /**
   * Returns the next response, or a {@link CallFailure} if the call has ended. The previous one
   * must have arrived.
   */
  synchronized CompletableFuture<R> next() {
    if (isFirst) {
      isFirst = false;
    } else if (failure != null) {
      return failedFuture(failure);
    } else {
      waiting = new CompletableFuture<>();
      call.request(1);
    }
    return waiting;
  }

  synchronized void cancel() {
    call.cancel("the client stopped waiting", null);
  }

  private final class Responses extends ClientCall.Listener<R> {
    private R unaryResponse;

    @Override
    public void onMessage(R response) {
      if (method.getType().serverSendsOneMessage()) {
        unaryResponse = response;
        return;
      }
      CompletableFuture<R> receiver;
      synchronized (Rpc.this) {
        receiver = waiting;
      }
      receiver.complete(response);
    }

    @Override
    public void onClose(Status status, Metadata trailers) {
      if (status.getCode() == Status.Code.DEADLINE_EXCEEDED) {
        connection.noteTimeout();
      } else if (!isSent && status.getCode() != Status.Code.CANCELLED) {
        // gRPC would wait up to two minutes before it connects again. The next attempt takes a new
        // channel instead.
        connection.retire();
      }
      onEnd.run();
      boolean hasSucceeded = status.isOk() && unaryResponse != null;
      CallFailure ended =
          hasSucceeded
              ? null
              : CallFailure.of(
                  connection.endpoint.address,
                  method.getBareMethodName(),
                  status,
                  trailers,
                  isSent);
      CompletableFuture<R> receiver;
      synchronized (Rpc.this) {
        failure = ended;
        receiver = waiting;
      }
      if (hasSucceeded) {
        receiver.complete(unaryResponse);
      } else {
        receiver.completeExceptionally(ended);
      }
    }
  }

  private final class Progress extends ClientStreamTracer.Factory {
    @Override
    public ClientStreamTracer newClientStreamTracer(
        ClientStreamTracer.StreamInfo info, Metadata headers) {
      return new ClientStreamTracer() {
        @Override
        public void streamCreated(Attributes transport, Metadata sent) {
          isSent = true;
        }

        @Override
        public void inboundHeaders() {
          connection.noteInbound();
        }

        @Override
        public void inboundWireSize(long bytes) {
          connection.noteInbound();
        }

        @Override
        public void inboundTrailers(Metadata trailers) {
          connection.noteInbound();
        }
      };
    }
  }
}
