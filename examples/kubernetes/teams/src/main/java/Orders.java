import java.nio.file.Files;
import java.nio.file.Path;
import undb.client.UndbClient;

/** Writes and reads an order. The argument is a directory with the files gateway, ca.crt and token. */
public final class Orders {
  private Orders() {}

  public static void main(String[] args) throws Exception {
    Path directory = Path.of(args.length > 0 ? args[0] : "/etc/undb");
    try (UndbClient client =
        UndbClient.builder()
            .endpoint(Files.readString(directory.resolve("gateway")).strip())
            .caFile(directory.resolve("ca.crt"))
            .tokenFile(directory.resolve("token"))
            .build()) {
      var orders = client.table("shop-orders");
      orders.put("order-1", "soap");
      System.out.println("order-1 is stored: " + orders.get("order-1").isPresent());
    }
  }
}
