package undb.client;

import static java.nio.charset.StandardCharsets.ISO_8859_1;

import com.google.protobuf.ByteString;
import java.math.BigInteger;
import java.util.List;
import java.util.regex.Pattern;
import undb.client.internal.Pb;

/** Predicts what the buffered writes of a transaction will make of a record. */
final class PendingWrites {
  private static final Pattern INTEGER = Pattern.compile("0|-?[1-9][0-9]{0,18}");

  private PendingWrites() {}

  /** Returns true if the result of a mutation does not depend on the record before it. */
  static boolean replaces(Pb.Mutation mutation) {
    return mutation.hasDelete() || (mutation.hasPut() && !mutation.getPut().getExpiry().getKeep());
  }

  /**
   * Returns a record as some mutations will leave it, or null. Its version is then 0, because only
   * the commit assigns one.
   */
  static Pb.Record apply(Pb.Record stored, List<Pb.Mutation> mutations, long nowMillis) {
    int first = Math.max(mutations.size() - 1, 0);
    while (first > 0 && !replaces(mutations.get(first))) {
      first--;
    }
    Pb.Record record = stored;
    for (Pb.Mutation mutation : mutations.subList(first, mutations.size())) {
      record =
          switch (mutation.getOperationCase()) {
            case PUT ->
                expiring(
                    plain(mutation.getPut().getValue()),
                    mutation.getPut().getExpiry(),
                    record,
                    nowMillis);
            case INCREMENT -> incremented(record, mutation.getIncrement(), nowMillis);
            case SET_EXPIRY ->
                record == null
                    ? null
                    : expiring(record.toBuilder(), mutation.getSetExpiry(), record, nowMillis);
            default -> null;
          };
    }
    return record;
  }

  private static Pb.Record.Builder plain(ByteString value) {
    return Pb.Record.newBuilder().setValue(value).setValueLen(value.size());
  }

  private static Pb.Record expiring(
      Pb.Record.Builder record, Pb.Expiry expiry, Pb.Record before, long nowMillis) {
    if (expiry.hasExpireAtMs() && expiry.getExpireAtMs() <= nowMillis) {
      return null;
    }
    long expiresAt =
        expiry.getTtlMs() != 0 ? nowMillis + expiry.getTtlMs() : expiry.getExpireAtMs();
    return record
        .setVersion(0)
        .setExpireAtMs(before != null && expiry.getKeep() ? before.getExpireAtMs() : expiresAt)
        .build();
  }

  private static Pb.Record incremented(
      Pb.Record before, Pb.Mutation.Increment increment, long nowMillis) {
    long sum;
    try {
      sum =
          Math.addExact(
              before == null ? increment.getInitial() : number(before), increment.getBy());
    } catch (ArithmeticException overflow) {
      throw new IntegerOverflowException("the sum of an increment does not fit into 64 bits");
    }
    Pb.Expiry.Builder expiry =
        before == null
            ? Pb.Expiry.newBuilder().setTtlMs(increment.getTtlMs())
            : Pb.Expiry.newBuilder().setKeep(true);
    return expiring(
        plain(ByteString.copyFromUtf8(Long.toString(sum))), expiry.build(), before, nowMillis);
  }

  private static long number(Pb.Record record) {
    if (record.getKind() != 0) {
      throw new WrongKindException("the transaction increments a record that is not a plain value");
    }
    String text = record.getValue().toString(ISO_8859_1);
    if (!INTEGER.matcher(text).matches() || new BigInteger(text).bitLength() >= Long.SIZE) {
      throw new NotAnIntegerException("the transaction increments a value that is not an integer");
    }
    return Long.parseLong(text);
  }
}
