package undb.client;

import static java.nio.charset.StandardCharsets.ISO_8859_1;

import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.Socket;
import java.net.SocketException;
import java.net.SocketTimeoutException;
import java.security.GeneralSecurityException;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLException;
import javax.net.ssl.SSLParameters;
import javax.net.ssl.SSLSocket;

/** Recognizes the port of another protocol. */
final class Ports {
  private static final int TIMEOUT_MILLIS = 1000;

  /** This is the connection preface and an empty SETTINGS frame. */
  private static final String HTTP2_GREETING = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0";

  /** It offers the versions 5.0 to 5.4. */
  private static final String BOLT_GREETING = "``\260\27\0\4\4\5" + "\0".repeat(12);

  private Ports() {}

  /**
   * Returns "Redis", "HTTP" or "Bolt" if a server speaks that protocol and not HTTP/2. The result
   * is empty for any other endpoint, and null if the probe has timed out, as it can on a busy
   * machine. It blocks.
   */
  static String otherProtocol(Endpoint endpoint, Credentials.Tls tls) {
    try {
      // Bolt and HTTP/1 servers hang up on the first greeting. Both answer the second, HTTP with an
      // error.
      String reply = reply(endpoint, tls, HTTP2_GREETING);
      if (reply.isEmpty()) {
        reply = reply(endpoint, tls, BOLT_GREETING);
      }
      if (reply.startsWith("\0\0") && reply.endsWith("\5")) {
        return "Bolt";
      }
      return reply.equals("HTTP") ? "HTTP" : reply.startsWith("-") ? "Redis" : "";
    } catch (SocketTimeoutException slow) {
      return null;
    } catch (IOException | GeneralSecurityException unknown) {
      return "";
    }
  }

  /** Returns the first bytes of the reply. The greetings contain no secret. */
  private static String reply(Endpoint endpoint, Credentials.Tls tls, String greeting)
      throws IOException, GeneralSecurityException {
    if (tls != null) {
      SSLContext context = SSLContext.getInstance("TLS");
      context.init(null, tls.trust().getTrustManagers(), null);
      try (Socket plain = connect(endpoint);
          var secure =
              (SSLSocket)
                  context
                      .getSocketFactory()
                      .createSocket(plain, endpoint.host, endpoint.port, true)) {
        SSLParameters parameters = secure.getSSLParameters();
        parameters.setApplicationProtocols(new String[] {"h2", "http/1.1"});
        parameters.setEndpointIdentificationAlgorithm("HTTPS");
        secure.setSSLParameters(parameters);
        secure.startHandshake();
        return exchange(secure, greeting);
      } catch (SSLException | SocketException refused) {
        // The Redis port can be without TLS in a cluster that has it.
      }
    }
    try (Socket plain = connect(endpoint)) {
      return exchange(plain, greeting);
    }
  }

  private static String exchange(Socket socket, String greeting) throws IOException {
    socket.getOutputStream().write(greeting.getBytes(ISO_8859_1));
    try {
      return new String(socket.getInputStream().readNBytes(4), ISO_8859_1);
    } catch (SocketException reset) {
      return "";
    }
  }

  private static Socket connect(Endpoint endpoint) throws IOException {
    var socket = new Socket();
    try {
      socket.setSoTimeout(TIMEOUT_MILLIS);
      socket.connect(new InetSocketAddress(endpoint.host, endpoint.port), TIMEOUT_MILLIS);
      return socket;
    } catch (IOException error) {
      socket.close();
      throw error;
    }
  }
}
