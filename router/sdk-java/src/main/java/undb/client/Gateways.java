package undb.client;

import java.time.Duration;
import java.util.List;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * What the calls of one client share: its endpoints, connections, clock and retry budget. The
 * client uses one endpoint at a time, and moves to the next when that one fails.
 */
final class Gateways {
  private static final Logger LOG = LoggerFactory.getLogger(Gateways.class);

  /** A reported time that is earlier by less than this was only delayed on its way. */
  private static final long REPORT_DELAY_MAX_MILLIS = 200;

  final List<Endpoint> endpoints;
  final Credentials credentials;
  final Duration timeout;
  final Threads threads = new Threads();
  final Connections connections = new Connections(this);
  private volatile Endpoint current;
  private volatile boolean isClosed;
  private long clockOffsetMillis = System.currentTimeMillis() - monotonicMillis();
  private double retryBudget = 100;
  private long refilledMillis = monotonicMillis();

  Gateways(List<Endpoint> endpoints, Credentials credentials, Duration timeout) {
    this.endpoints = endpoints;
    this.credentials = credentials;
    this.timeout = timeout;
    this.current = endpoints.get(ThreadLocalRandom.current().nextInt(endpoints.size()));
  }

  private static long monotonicMillis() {
    return TimeUnit.NANOSECONDS.toMillis(System.nanoTime());
  }

  Endpoint current() {
    return current;
  }

  /** Calls that fail together move on only once. */
  synchronized void leave(Endpoint failed) {
    if (current == failed && endpoints.size() > 1) {
      current = endpoints.get((endpoints.indexOf(failed) + 1) % endpoints.size());
      LOG.debug("Moving from the gateway at {} to {}", failed.address, current.address);
    }
  }

  synchronized void observeTime(long nowMillis) {
    long offset = nowMillis - monotonicMillis();
    if (offset > clockOffsetMillis || clockOffsetMillis - offset >= REPORT_DELAY_MAX_MILLIS) {
      clockOffsetMillis = offset;
    }
  }

  /** Returns the cluster's time, so that idempotency keys do not depend on this machine's clock. */
  synchronized long nowMillis() {
    return clockOffsetMillis + monotonicMillis();
  }

  synchronized void noteSuccess() {
    retryBudget += 0.1;
  }

  /**
   * Allows one retry for every ten successes, and ten more each second. Beyond that, retries slow
   * down.
   */
  synchronized Duration pace(Duration planned) {
    long now = monotonicMillis();
    retryBudget = Math.min(retryBudget + (now - refilledMillis) / 100.0, 1000);
    refilledMillis = now;
    if (retryBudget < 1) {
      return Arguments.max(planned, Backoff.MAX);
    }
    retryBudget -= 1;
    return planned;
  }

  boolean isClosed() {
    return isClosed;
  }

  void close() {
    isClosed = true;
    connections.close();
    threads.close();
  }
}
