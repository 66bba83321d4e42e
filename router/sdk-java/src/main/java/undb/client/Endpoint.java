package undb.client;

import java.net.URI;
import java.net.URISyntaxException;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** The address of one gateway, and what is known about it. */
final class Endpoint {
  private static final Pattern ADDRESS =
      Pattern.compile("([A-Za-z0-9._-]+|\\[[0-9A-Fa-f:.]+\\]):([0-9]{1,5})");
  final String address;
  final String host;
  final int port;

  /** The last call was answered, so a write is unlikely to be lost. */
  volatile boolean hasAnswered;

  volatile boolean hasEverAnswered;

  Endpoint(String address) {
    Matcher parts = ADDRESS.matcher(address);
    Arguments.check(
        parts.matches() && Integer.parseInt(parts.group(2)) <= 65_535,
        "the endpoint \"" + address + "\" is not HOST:PORT, as in 127.0.0.1:7384");
    this.address = address;
    this.host = parts.group(1).replace("[", "").replace("]", "");
    this.port = Integer.parseInt(parts.group(2));
    try {
      new URI("//" + address).parseServerAuthority();
    } catch (URISyntaxException invalid) {
      throw new InvalidArgumentException(
          "Java cannot connect to the endpoint \"" + address + "\": " + invalid.getReason());
    }
  }
}
