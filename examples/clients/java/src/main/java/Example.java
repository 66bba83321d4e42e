import static com.google.protobuf.ByteString.copyFromUtf8;

import io.grpc.ManagedChannel;
import io.grpc.ManagedChannelBuilder;
import io.grpc.Metadata;
import io.grpc.stub.MetadataUtils;
import io.undb.gateway.v1.*;
import java.util.UUID;
import java.util.concurrent.TimeUnit;

/** Writes, reads, counts and scans through the gRPC gateway. */
public class Example {
  public static void main(String[] args) throws InterruptedException {
    String address = System.getenv().getOrDefault("UNDB_GATEWAY", "127.0.0.1:7384");
    ManagedChannel channel = ManagedChannelBuilder.forTarget(address).usePlaintext().maxInboundMessageSize(128 << 20).build();
    Metadata headers = new Metadata();
    if (System.getenv("UNDB_TOKEN") != null) {
      headers.put(Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER), "Bearer " + System.getenv("UNDB_TOKEN"));
    }
    var gateway = GatewayGrpc.newBlockingStub(channel).withInterceptors(MetadataUtils.newAttachHeadersInterceptor(headers));

    var key = copyFromUtf8("java");
    gateway.put(PutRequest.newBuilder().setTable("default").setKey(key).setValue(copyFromUtf8("hello")).build());
    GetResponse found = gateway.get(GetRequest.newBuilder().setTable("default").setKey(key).build());
    System.out.println(found.getRecord().getValue().toStringUtf8());

    // A request with an idempotency key is safe to repeat: both calls return the same sum.
    var once = IdempotencyKey.newBuilder().setId(UUID.randomUUID().toString()).setCreatedMs(System.currentTimeMillis());
    var increment = IncrementRequest.newBuilder().setTable("default").setKey(key).setSortKey(copyFromUtf8("visits")).setBy(1);
    for (int attempt = 0; attempt < 2; attempt++) {
      System.out.println(gateway.increment(increment.setIdempotencyKey(once).build()).getResult().getNumber());
    }

    var span = Span.newBuilder().setWithin(Span.Within.newBuilder().setKey(key));
    gateway
        .scan(ScanRequest.newBuilder().setTable("default").setSpan(span).build())
        .forEachRemaining(page -> System.out.println(page.getEntriesCount() + " records"));
    channel.shutdown().awaitTermination(5, TimeUnit.SECONDS);
  }
}
