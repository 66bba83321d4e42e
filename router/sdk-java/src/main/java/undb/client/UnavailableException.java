package undb.client;

/** The call did not succeed within its timeout. It may succeed later. */
public class UnavailableException extends UndbException {
  private static final long serialVersionUID = 1;

  UnavailableException(String code, String message) {
    super(code, message);
  }
}
