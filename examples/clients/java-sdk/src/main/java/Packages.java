import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.util.HashMap;
import java.util.Map;
import undb.client.Key;
import undb.client.Mutation;
import undb.client.Span;
import undb.client.Table;
import undb.client.UndbClient;

/** Imports a Debian package index from standard input into a table, and reads it back. */
public final class Packages {
  private Packages() {}

  public static void main(String[] args) throws IOException {
    if (args.length != 1) {
      throw new IllegalArgumentException("usage: Packages TABLE <Packages");
    }
    Map<Key, String> stanzas = new HashMap<>();
    for (String stanza : new String(System.in.readAllBytes(), UTF_8).split("\n\n+")) {
      if (!stanza.isBlank()) {
        stanzas.put(Key.of(field(stanza, "Package"), field(stanza, "Version")), stanza);
      }
    }
    String gateway = System.getenv().getOrDefault("UNDB_GATEWAY", "127.0.0.1:7384");
    try (UndbClient client = UndbClient.builder().endpoint(gateway).build()) {
      Table table = client.table(args[0]);
      table.writeMany(
          stanzas.keySet().stream().map(key -> Mutation.put(key, stanzas.get(key))).toList());
      long equal =
          table
              .scan(Span.all())
              .filter(record -> record.valueAsString().equals(stanzas.get(record.key())))
              .count();
      if (equal != stanzas.size()) {
        throw new IllegalStateException(
            "only " + equal + " of " + stanzas.size() + " packages were read back");
      }
      System.out.println(equal + " packages were written and read back");
    }
  }

  private static String field(String stanza, String name) {
    return stanza
        .lines()
        .filter(line -> line.startsWith(name + ": "))
        .map(line -> line.substring(name.length() + 2))
        .findFirst()
        .orElseThrow(() -> new IllegalArgumentException("a package lacks the field " + name));
  }
}
