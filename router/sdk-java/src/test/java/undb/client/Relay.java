package undb.client;

import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;

/**
 * Forwards TCP connections to a gateway, and can lose the responses of the connections that exist.
 */
final class Relay implements AutoCloseable {
  private final ServerSocket listener = new ServerSocket(0, 50, InetAddress.getLoopbackAddress());
  private final Set<Socket> sockets = ConcurrentHashMap.newKeySet();
  private final Set<Socket> muted = ConcurrentHashMap.newKeySet();
  private final ExecutorService threads = Executors.newCachedThreadPool();

  Relay(String gateway) throws IOException {
    var target = new Endpoint(gateway);
    threads.execute(() -> {
      try {
        while (true) {
          Socket client = listener.accept();
          var server = new Socket(listener.getInetAddress(), target.port);
          sockets.addAll(List.of(client, server));
          threads.execute(() -> copy(client, server, false));
          threads.execute(() -> copy(server, client, true));
        }
      } catch (IOException closed) {
        // The test has ended.
      }
    });
  }

  String address() {
    return "127.0.0.1:" + listener.getLocalPort();
  }

  /** Requests still arrive, and new connections work. */
  void loseResponses() {
    muted.addAll(sockets);
  }

  private void copy(Socket from, Socket to, boolean isResponse) {
    try (from;
        to) {
      byte[] buffer = new byte[8192];
      for (int count; (count = from.getInputStream().read(buffer)) > 0; ) {
        if (!isResponse || !muted.contains(to)) {
          to.getOutputStream().write(buffer, 0, count);
        }
      }
    } catch (IOException closed) {
      // The other direction has closed both sockets.
    }
  }

  @Override
  public void close() throws IOException {
    listener.close();
    for (Socket socket : sockets) {
      socket.close();
    }
    threads.shutdown();
  }
}
