package undb.client;

import com.google.protobuf.InvalidProtocolBufferException;
import io.grpc.Metadata;
import io.grpc.Status;
import java.util.Objects;
import undb.client.internal.Pb;

/** A failed attempt. It never reaches the application. */
final class CallFailure extends RuntimeException {
  private static final long serialVersionUID = 1;
  private static final Metadata.Key<byte[]> ERROR =
      Metadata.Key.of("undb-error-bin", Metadata.BINARY_BYTE_MARSHALLER);
  final Pb.Error error;

  /** The gateway did not answer. */
  final boolean isLost;

  private CallFailure(Pb.Error error, boolean isLost) {
    super(error.getMessage(), null, false, false);
    this.error = error;
    this.isLost = isLost;
  }

  static CallFailure of(
      String address, String method, Status status, Metadata trailers, boolean isSent) {
    byte[] details = trailers.get(ERROR);
    if (details != null) {
      try {
        return new CallFailure(Pb.Error.parseFrom(details), false);
      } catch (InvalidProtocolBufferException malformed) {
        return lost("the gateway at " + address + " sent a malformed error", true);
      }
    }
    String reason =
        status.isOk()
            ? "the call ended without a response"
            : Objects.toString(status.getDescription(), status.getCode().name());
    if (status.getCause() != null) {
      // After its first line, the description of a network error only lists Netty's handlers.
      reason = reason.lines().findFirst().orElse("") + ": " + status.getCause().getMessage();
    }
    return switch (status.getCode()) {
      case UNAUTHENTICATED -> rejected("UNAUTHENTICATED", reason);
      case OUT_OF_RANGE -> rejected("TOO_LARGE", reason);
      case UNIMPLEMENTED ->
          rejected(
              "NOT_SUPPORTED",
              address
                  + " does not know the call "
                  + method
                  + "; use the `grpc` address of a proxy, which `undb dev` prints");
      default -> lost("the gateway at " + address + ": " + reason, isSent);
    };
  }

  private static CallFailure lost(String reason, boolean isSent) {
    Pb.Error.Kind kind = isSent ? Pb.Error.Kind.KIND_AMBIGUOUS : Pb.Error.Kind.KIND_RETRY;
    return new CallFailure(
        Pb.Error.newBuilder().setCode("UNAVAILABLE").setKind(kind).setMessage(reason).build(),
        true);
  }

  private static CallFailure rejected(String code, String reason) {
    return new CallFailure(
        Pb.Error.newBuilder()
            .setCode(code)
            .setKind(Pb.Error.Kind.KIND_REJECTED)
            .setMessage(reason)
            .build(),
        false);
  }

  /** Returns true if the same request would fail again. */
  boolean isPermanent() {
    return error.getKind() == Pb.Error.Kind.KIND_REJECTED
        || error.getKind() == Pb.Error.Kind.KIND_FATAL;
  }

  /** Returns true if this attempt has changed nothing. An unknown kind leaves that in doubt. */
  boolean isRefusal() {
    return isPermanent() || error.getKind() == Pb.Error.Kind.KIND_RETRY;
  }
}
