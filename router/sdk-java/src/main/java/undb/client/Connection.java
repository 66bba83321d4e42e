package undb.client;

import com.google.protobuf.Empty;
import io.grpc.ManagedChannel;
import io.grpc.MethodDescriptor;
import io.grpc.netty.shaded.io.grpc.netty.NettyChannelBuilder;
import io.grpc.protobuf.ProtoUtils;
import java.time.Duration;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * One gRPC channel, and the check that its gateway is alive.
 *
 * <p>gRPC's own pings take over ten seconds to find a dead gateway, and cannot tell it from a slow
 * upload. Instead, a connection with calls sends a health check when it is silent, and any byte
 * that arrives counts as an answer. If the health check may be waiting behind other requests, a new
 * connection decides whether the gateway is alive.
 */
final class Connection {
  /**
   * The rest of the gateway's 100 concurrent calls is left for health checks and for calls that are
   * just ending.
   */
  static final int CALLS_MAX = 90;

  private static final Logger LOG = LoggerFactory.getLogger(Connection.class);
  private static final Duration TICK = Duration.ofSeconds(1);
  private static final int SILENT_TICKS_MAX = 4;

  /**
   * A gateway pings a client that sends nothing for ten seconds, and its ping would wait behind a
   * slow response.
   */
  private static final int HEARTBEAT_TICKS = 5;

  private static final Duration PROBE_TIMEOUT = Duration.ofSeconds(4);
  private static final int CONGESTED_BYTES = 64 << 10;
  private static final MethodDescriptor<Empty, Empty> HEALTH_CHECK =
      MethodDescriptor.newBuilder(
              ProtoUtils.marshaller(Empty.getDefaultInstance()),
              ProtoUtils.marshaller(Empty.getDefaultInstance()))
          .setType(MethodDescriptor.MethodType.UNARY)
          .setFullMethodName("grpc.health.v1.Health/Check")
          .build();

  final Gateways gateways;
  final Endpoint endpoint;
  final Credentials.Tls tls;
  final ManagedChannel channel;
  private volatile boolean hasHeard;
  private int calls;
  private long requestBytes;
  private int silentTicks;
  private int ticksWithoutRequest;
  private boolean isTicking;
  private boolean isRetired;

  Connection(Gateways gateways, Endpoint endpoint, Credentials.Tls tls) {
    this.gateways = gateways;
    this.endpoint = endpoint;
    this.tls = tls;
    NettyChannelBuilder builder =
        NettyChannelBuilder.forAddress(endpoint.host, endpoint.port)
            .executor(gateways.threads)
            .disableRetry()
            .maxInboundMessageSize(128 << 20)
            .flowControlWindow(4 << 20);
    this.channel =
        (tls == null ? builder.usePlaintext() : builder.sslContext(tls.context())).build();
  }

  synchronized int calls() {
    return calls;
  }

  synchronized boolean isRetired() {
    return isRetired;
  }

  boolean isTerminated() {
    return channel.isTerminated();
  }

  void noteInbound() {
    hasHeard = true;
  }

  /**
   * Counts a call until {@link #release}. It returns false if the connection takes no more calls.
   */
  synchronized boolean reserve(int bytes) {
    if (isRetired) {
      return false;
    }
    calls++;
    requestBytes += bytes;
    ticksWithoutRequest = 0;
    if (!isTicking) {
      isTicking = true;
      silentTicks = 0;
      scheduleTick();
    }
    return true;
  }

  synchronized void release(int bytes) {
    calls--;
    requestBytes -= bytes;
    abortIfDrained();
  }

  /** Takes no more calls, and closes after the last one. */
  synchronized void retire() {
    isRetired = true;
    abortIfDrained();
  }

  /**
   * A call that has timed out on a silent connection is the only sign that a congested connection
   * is dead.
   */
  synchronized void noteTimeout() {
    if (silentTicks >= 2 && !hasHeard) {
      retire();
    }
  }

  /** Fails all calls. */
  void abort() {
    synchronized (this) {
      isRetired = true;
    }
    channel.shutdownNow();
  }

  private void abortIfDrained() {
    if (isRetired && calls == 0) {
      channel.shutdownNow();
    }
  }

  private void scheduleTick() {
    Futures.onDone(
        gateways.threads.alarm(TICK),
        (value, error) -> {
          if (!gateways.isClosed()) {
            tick();
          }
        });
  }

  /**
   * Ticks are counted instead of time, so that a pause of this process does not look like a dead
   * gateway.
   */
  private void tick() {
    boolean isSuspect;
    boolean isCongested;
    boolean needsHeartbeat;
    synchronized (this) {
      if (calls == 0) {
        isTicking = false;
        return;
      }
      silentTicks = hasHeard ? 0 : silentTicks + 1;
      hasHeard = false;
      isSuspect = silentTicks > 0 && silentTicks % SILENT_TICKS_MAX == 0;
      isCongested = calls > CALLS_MAX || requestBytes > CONGESTED_BYTES;
      needsHeartbeat = silentTicks == 1 || ++ticksWithoutRequest >= HEARTBEAT_TICKS;
      if (needsHeartbeat) {
        ticksWithoutRequest = 0;
      }
      scheduleTick();
    }
    if (isSuspect && !isCongested) {
      giveUp();
    } else if (isSuspect && gateways.endpoints.size() > 1) {
      // A single address leaves no alternative, and can be a load balancer that sends the probe to
      // another proxy.
      probe();
    } else if (needsHeartbeat) {
      Rpc.startUncounted(
          this, HEALTH_CHECK, Empty.getDefaultInstance(), TICK.multipliedBy(HEARTBEAT_TICKS));
    }
  }

  private void probe() {
    Connection other = gateways.connections.connect(endpoint, tls);
    Futures.onDone(
        Rpc.startUncounted(other, HEALTH_CHECK, Empty.getDefaultInstance(), PROBE_TIMEOUT).next(),
        (value, error) -> {
          other.abort();
          if (error instanceof CallFailure failure && failure.isLost && isSilent()) {
            giveUp();
          }
        });
  }

  private synchronized boolean isSilent() {
    return silentTicks >= SILENT_TICKS_MAX && !hasHeard;
  }

  private void giveUp() {
    LOG.warn("The gateway at {} does not respond; closing the connection", endpoint.address);
    abort();
  }
}
