package undb.client;

import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;

/**
 * Opens connections on demand, and replaces them when they fail or the CA changes. A gateway serves
 * at most 100 concurrent calls on one connection, so a busy client opens several, and watches have
 * their own.
 */
final class Connections {
  /**
   * Further calls wait inside gRPC. The connections for watches are not limited, because watches do
   * not end.
   */
  private static final int CONNECTIONS_FOR_CALLS_MAX = 4;

  private record Pool(Endpoint endpoint, boolean isForWatches) {}

  private final Gateways gateways;
  private final Map<Pool, List<Connection>> pools = new HashMap<>();

  /** This includes the retired connections that still have calls. */
  private final Set<Connection> open = new HashSet<>();

  Connections(Gateways gateways) {
    this.gateways = gateways;
  }

  /** Returns a connection that has counted the call. The caller must start that call. */
  synchronized Connection reserve(Endpoint endpoint, boolean isWatch, int requestBytes) {
    Credentials.Tls tls = gateways.credentials.tls();
    List<Connection> pool =
        pools.computeIfAbsent(new Pool(endpoint, isWatch), _ -> new ArrayList<>());
    for (Connection connection : pool) {
      if (!Objects.equals(connection.tls, tls)) {
        connection.retire();
      }
    }
    while (true) {
      pool.removeIf(Connection::isRetired);
      Connection chosen =
          pool.stream().min(Comparator.comparingInt(Connection::calls)).orElse(null);
      if (chosen == null
          || (chosen.calls() >= Connection.CALLS_MAX
              && (isWatch || pool.size() < CONNECTIONS_FOR_CALLS_MAX))) {
        chosen = connect(endpoint, tls);
        pool.add(chosen);
      }
      if (chosen.reserve(requestBytes)) {
        return chosen;
      }
    }
  }

  /** Opens a connection that no other call uses. */
  synchronized Connection connect(Endpoint endpoint, Credentials.Tls tls) {
    if (gateways.isClosed()) {
      throw new ClosedException("the client is closed");
    }
    open.removeIf(Connection::isTerminated);
    var connection = new Connection(gateways, endpoint, tls);
    open.add(connection);
    return connection;
  }

  void close() {
    List<Connection> all;
    synchronized (this) {
      all = List.copyOf(open);
    }
    all.forEach(Connection::abort);
  }
}
