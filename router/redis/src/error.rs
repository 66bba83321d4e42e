//! Why a command fails, as Redis would say it.

use std::borrow::Cow;
use std::time::Duration;
use undb_front::Refusal;
use undb_sdk::ErrorCode;

/// The text of an error reply, its code word first; and the code that other protocols go by. The last field is the time after
/// which a quota admits the request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure(pub Cow<'static, str>, pub ErrorCode, pub Option<Duration>);

const INVALID: ErrorCode = ErrorCode::InvalidArgument;

impl Failure {
    /// The key holds another type.
    pub const WRONG_TYPE: Failure = Failure(
        Cow::Borrowed("WRONGTYPE Operation against a key holding the wrong kind of value"),
        ErrorCode::WrongKind,
        None,
    );
    /// A number was expected.
    pub const NOT_AN_INTEGER: Failure =
        Failure(Cow::Borrowed("ERR value is not an integer or out of range"), INVALID, None);
    /// A number was expected.
    pub const NOT_A_FLOAT: Failure = Failure(Cow::Borrowed("ERR value is not a valid float"), INVALID, None);
    /// The sum leaves the range of an i64.
    pub const OVERFLOW: Failure =
        Failure(Cow::Borrowed("ERR increment or decrement would overflow"), INVALID, None);
    /// The words make no sense together.
    pub const SYNTAX: Failure = Failure(Cow::Borrowed("ERR syntax error"), INVALID, None);
    /// Somebody else kept changing the same key.
    pub const CONTENDED: Failure = Failure(
        Cow::Borrowed("BUSY the key was changed concurrently on every attempt, try again"),
        ErrorCode::ServerBusy,
        None,
    );
    /// A user's ticket does not open a key for that.
    pub const NO_PERMISSION: Failure = Failure(
        Cow::Borrowed("NOPERM this user has no permissions to access one of the keys used as arguments"),
        ErrorCode::PermissionDenied,
        None,
    );
    /// A user's token is none, or no more.
    pub const LOGGED_OUT: Failure = Failure(
        Cow::Borrowed("NOAUTH the token is wrong, revoked or expired; authenticate with another token"),
        ErrorCode::Unauthenticated,
        None,
    );
    /// RENAME of nothing.
    pub const NO_SUCH_KEY: Failure = Failure(Cow::Borrowed("ERR no such key"), INVALID, None);
    /// It concerns more than the keys that it names.
    pub const NOT_IN_MULTI: Failure = Failure(
        Cow::Borrowed("ERR this command affects the whole table and is not possible inside MULTI"),
        INVALID,
        None,
    );
    /// SCRIPT KILL has ended the script.
    pub const SCRIPT_KILLED: Failure =
        Failure(Cow::Borrowed("ERR Script killed by user with SCRIPT KILL..."), INVALID, None);
    /// A collection's records do not fit together.
    pub const CORRUPT_COLLECTION: Failure = Failure(
        Cow::Borrowed(
            "ERR the value of this key is corrupt or incomplete; restore the table from a backup, or delete the key",
        ),
        INVALID,
        None,
    );
    /// The table's engine or site keeps no snapshots.
    pub const CANNOT_PIN: Failure =
        Failure(Cow::Borrowed("ERR this table cannot keep a snapshot"), ErrorCode::NotSupported, None);
    /// The task that ran a command has ended without a result.
    pub const INTERRUPTED: Failure = Failure(
        Cow::Borrowed("AMBIGUOUS the command was interrupted, and may or may not have been applied"),
        ErrorCode::Ambiguous,
        None,
    );

    /// A command has too few or too many arguments.
    pub fn wrong_arity(command: &[u8]) -> Self {
        Self::new(format!(
            "ERR wrong number of arguments for '{}' command",
            String::from_utf8_lossy(command).to_lowercase()
        ))
    }

    /// An error of the command.
    pub fn new(text: impl Into<Cow<'static, str>>) -> Self {
        Self(text.into(), INVALID, None)
    }

    /// Returns the text without the code word that Redis wants first.
    pub fn message(&self) -> &str {
        self.0.split_once(' ').map_or(&self.0[..], |(_, message)| message)
    }

    /// A command on several keys exceeds what can be read or written at one moment.
    pub fn not_atomic(cause: &Failure) -> Self {
        // A passing cause keeps its code, so that the client tries again.
        let is_passing =
            matches!(cause.1, ErrorCode::ServerBusy | ErrorCode::Unavailable | ErrorCode::DeadlineExceeded);
        let word = cause.0.split(' ').next().filter(|_| is_passing).unwrap_or("ERR");
        let text = format!(
            "{word} the command cannot run atomically, and nothing was changed; split it into commands with fewer keys or \
             smaller values; the cause is: {}",
            cause.message()
        );
        Self(text.into(), if is_passing { cause.1 } else { INVALID }, cause.2)
    }

    /// More data than one client may have in the proxy's memory.
    pub fn too_much(what: &str) -> Self {
        let max = crate::command::ANSWER_BYTES_MAX >> 20;
        Self::new(format!("ERR {what} reads at most {max} MiB; request less data at a time"))
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::LoggedOut => Self::LOGGED_OUT,
            Refusal::Denied(_) => Self::NO_PERMISSION,
            Refusal::NotKnown(_) => {
                Self(format!("UNAVAILABLE {refusal}").into(), ErrorCode::Unavailable, None)
            }
            Refusal::Cluster(error) => error.into(),
        }
    }
}

impl From<undb_sdk::Error> for Failure {
    fn from(error: undb_sdk::Error) -> Self {
        let text = match error.code() {
            ErrorCode::WrongKind => return Failure::WRONG_TYPE,
            ErrorCode::NotAnInteger => return Failure::NOT_AN_INTEGER,
            ErrorCode::Overflow => return Failure::OVERFLOW,
            ErrorCode::Unauthenticated | ErrorCode::PermissionDenied => format!("NOPERM {error}"),
            ErrorCode::InvalidArgument | ErrorCode::TooLarge => format!("ERR {error}"),
            // Redis clients know this code from replicas.
            ErrorCode::NotPrimary => format!("READONLY {error}"),
            // The code first, so that a client can act on it: AMBIGUOUS, UNAVAILABLE, DISK_FULL ...
            _ => format!("{} {error}", error.code_name()),
        };
        let retry_after = match error {
            undb_sdk::Error::QuotaExceeded { retry_after, .. } => Some(retry_after),
            _ => None,
        };
        Failure(text.into(), error.code(), retry_after)
    }
}
