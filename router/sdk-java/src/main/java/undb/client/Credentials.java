package undb.client;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.grpc.Metadata;
import io.grpc.netty.shaded.io.grpc.netty.GrpcSslContexts;
import io.grpc.netty.shaded.io.netty.handler.ssl.SslContext;
import io.grpc.netty.shaded.io.netty.handler.ssl.SslContextBuilder;
import io.grpc.netty.shaded.io.netty.handler.ssl.SslProvider;
import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.Certificate;
import java.security.cert.CertificateFactory;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import javax.net.ssl.SSLException;
import javax.net.ssl.TrustManagerFactory;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;

/**
 * The token and the CA of a client. Their files are reloaded every second, so that both can rotate.
 */
final class Credentials {
  private static final Logger LOG = LoggerFactory.getLogger(Credentials.class);
  private static final Duration RELOAD_INTERVAL = Duration.ofSeconds(1);
  private static final Metadata.Key<String> AUTHORIZATION =
      Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER);

  /** The trusted CAs, and gRPC's settings for them. */
  record Tls(TrustManagerFactory trust, SslContext context) {}

  private final Path tokenFile;
  private final Path caFile;
  private String token;
  private byte[] ca;
  private Tls tls;
  private Deadline reload = Deadline.after(RELOAD_INTERVAL);

  /** The token and the files may be null. */
  Credentials(String token, Path tokenFile, Path caFile, boolean usesTls) {
    Arguments.check(token == null || tokenFile == null, "give token or tokenFile, not both");
    this.tokenFile = tokenFile;
    this.caFile = caFile;
    this.token = token == null ? "" : checked(token.strip());
    loadToken();
    loadCa();
    if (usesTls && tls == null) {
      tls = trusting(null);
    }
  }

  synchronized Metadata headers() {
    reloadIfDue();
    var headers = new Metadata();
    if (!token.isEmpty()) {
      headers.put(AUTHORIZATION, "Bearer " + token);
    }
    return headers;
  }

  /** Returns null without TLS, and a new object once the CA file has changed. */
  synchronized Tls tls() {
    reloadIfDue();
    return tls;
  }

  private void reloadIfDue() {
    if (reload.hasPassed()) {
      reload = Deadline.after(RELOAD_INTERVAL);
      for (Runnable load : List.<Runnable>of(this::loadToken, this::loadCa)) {
        try {
          load.run();
        } catch (InvalidArgumentException error) {
          // The file may be in the middle of its replacement.
          LOG.debug("Keeping the previous credentials: {}", error.reason());
        }
      }
    }
  }

  /** A token file can hold several tokens during a rotation, and the first is sent. */
  private void loadToken() {
    if (tokenFile != null) {
      String text = new String(read(tokenFile, "tokenFile"), UTF_8).replace("\ufeff", "").strip();
      Arguments.check(!text.isEmpty(), "the token file " + tokenFile + " is empty");
      token = checked(text.lines().findFirst().orElseThrow().strip());
    }
  }

  private void loadCa() {
    if (caFile != null) {
      byte[] pem = read(caFile, "caFile");
      if (!Arrays.equals(pem, ca)) {
        tls = trusting(parse(pem));
        ca = pem;
      }
    }
  }

  private KeyStore parse(byte[] pem) {
    String problem = caFile + " contains no valid certificate in PEM format";
    try {
      KeyStore store = KeyStore.getInstance(KeyStore.getDefaultType());
      store.load(null, null);
      for (Certificate certificate :
          CertificateFactory.getInstance("X.509")
              .generateCertificates(new ByteArrayInputStream(pem))) {
        store.setCertificateEntry("ca-" + store.size(), certificate);
      }
      Arguments.check(store.size() > 0, problem);
      return store;
    } catch (GeneralSecurityException | IOException error) {
      throw new InvalidArgumentException(problem + ": " + error.getMessage());
    }
  }

  /**
   * Null means the system's CAs. The JDK's own TLS supports every key type that a proxy can have.
   */
  private static Tls trusting(KeyStore authorities) {
    try {
      var trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
      trust.init(authorities);
      return new Tls(
          trust,
          GrpcSslContexts.configure(SslContextBuilder.forClient(), SslProvider.JDK)
              .trustManager(trust)
              .build());
    } catch (GeneralSecurityException | SSLException error) {
      throw new InvalidArgumentException("cannot set up TLS: " + error.getMessage());
    }
  }

  private static byte[] read(Path file, String what) {
    try {
      return Files.readAllBytes(file);
    } catch (IOException error) {
      throw new InvalidArgumentException("cannot read " + what + ": " + error);
    }
  }

  private static String checked(String token) {
    Arguments.check(
        token.chars().allMatch(c -> c >= ' ' && c <= '~'),
        "the token must be one line of printable ASCII characters");
    return token;
  }
}
