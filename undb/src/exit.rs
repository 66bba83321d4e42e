//! Exit codes that scripts rely on, and the one way in which a command fails.

use std::fmt::Display;
use undb_runtime::RuntimeError;
use undb_sdk::ErrorCode;

/// How a command ends. The numbers stay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    /// Done.
    Ok = 0,
    /// The key is not there.
    Absent = 1,
    /// The command line is wrong.
    Usage = 2,
    /// Nobody answers, or they cannot do it now: the same call may succeed later.
    Unavailable = 3,
    /// The token is missing or wrong.
    Denied = 4,
    /// A table or another object does not exist.
    NotFound = 5,
    /// What was given is refused and will be again: YAML, sizes, types, changes that are not allowed.
    Invalid = 6,
    /// The condition of a write did not hold; nothing was changed.
    Condition = 7,
    /// The write may or may not have happened.
    Ambiguous = 8,
    /// Not supported yet.
    Unsupported = 9,
    /// Some of it was done; what was not is named.
    Partial = 10,
    /// This machine stands in the way: port in use, directory in use or of another cluster, files.
    Local = 11,
    /// Data is damaged, or a check found that it does not fit together.
    Corrupt = 12,
    /// `status` and waiting commands: the cluster answers, but something is not fine.
    Unhealthy = 13,
    /// A fault of ours.
    Internal = 20,
    /// Ended by Ctrl-C.
    Interrupted = 130,
}

/// For `undb help exit-codes`.
pub const TABLE: &str = "\
0   success
1   the key does not exist (kv get, kv ttl, kv del), or the reply is nil (resp)
2   invalid command line; nothing was done
3   the cluster is unreachable, timed out or is temporarily unavailable; a retry may succeed
4   the token is missing or wrong, or permission was denied
5   the table or another object does not exist
6   the input was rejected (YAML, a size, a type, a forbidden change); a retry will fail again
7   a condition was not met (kv cas, kv put --if-..., remove store --lost); nothing was changed
8   the write may or may not have been applied; read the record before you retry
9   not supported yet
10  partial success: some rows, objects or tables failed, or an export or a query result is partial
11  local problem: a port or directory is in use, or a file cannot be read or written
12  data is corrupt, a backup is incomplete, or a verification found an inconsistency
13  the cluster is reachable but unhealthy (status), or a wait ended before the operation did
20  internal error in UNDB; please report it
130 interrupted by Ctrl-C
";

/// Why a command failed, for a person, and the code for a script.
#[derive(Debug)]
pub struct Failure {
    /// The code.
    pub exit: Exit,
    /// Printed on stderr; empty: nothing is.
    pub message: String,
}

/// What commands return.
pub type Outcome<T = Exit> = Result<T, Failure>;

impl Failure {
    pub fn new(exit: Exit, message: impl Display) -> Self {
        Self { exit, message: message.to_string() }
    }
    pub fn usage(message: impl Display) -> Self {
        Self::new(Exit::Usage, message)
    }
    pub fn invalid(message: impl Display) -> Self {
        Self::new(Exit::Invalid, message)
    }
    pub fn local(message: impl Display) -> Self {
        Self::new(Exit::Local, message)
    }
    pub fn internal(message: impl Display) -> Self {
        Self::new(Exit::Internal, message)
    }
    /// A file that cannot be read or written.
    pub fn file(path: &std::path::Path, error: &std::io::Error) -> Self {
        let name = if path.as_os_str() == "-" { "stdin".into() } else { path.display().to_string() };
        Self::local(format!("{name}: {error}"))
    }
}

/// Prints a failure and gives its code.
pub fn report(failure: Failure) -> u8 {
    if !failure.message.is_empty() {
        crate::output::note(format_args!("undb: {}", failure.message));
    }
    failure.exit as u8
}

/// The exit code of an error of the wire.
pub fn exit_of(code: ErrorCode) -> Exit {
    match code {
        ErrorCode::Ambiguous => Exit::Ambiguous,
        ErrorCode::Unauthenticated | ErrorCode::PermissionDenied => Exit::Denied,
        ErrorCode::TableNotFound | ErrorCode::NotFound => Exit::NotFound,
        ErrorCode::NotSupported => Exit::Unsupported,
        ErrorCode::DeadlineExceeded | ErrorCode::SnapshotExpired => Exit::Unavailable,
        ErrorCode::Corruption => Exit::Corrupt,
        ErrorCode::Internal | ErrorCode::Unspecified => Exit::Internal,
        code if (code as i32) < 40 => Exit::Unavailable,
        _ => Exit::Invalid,
    }
}

/// The next step, where the error itself does not say it.
fn next_step(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::TableNotFound => {
            "; `undb get tables` lists the tables, and `undb create table NAME` or `undb apply -f FILE` creates one"
        }
        ErrorCode::Unauthenticated => "; give --token-file FILE or set UNDB_TOKEN",
        ErrorCode::Ambiguous => "; read the record before you retry",
        ErrorCode::DiskFull => "; `undb get stores` shows which store is full",
        _ => "",
    }
}

/// Returns true if a message already names a flag, a command, or a disk that is not a store's. Servers put such advice only in
/// the text. This decides whether a hint is added, and never an exit code.
fn has_own_advice(code: ErrorCode, message: &str) -> bool {
    (code == ErrorCode::DiskFull && message.contains("metadata"))
        || message.contains("-file")
        || message.contains("undb ")
}

impl From<undb_sdk::Error> for Failure {
    fn from(error: undb_sdk::Error) -> Self {
        let code = error.code();
        let message = error.to_string();
        let next = match &error {
            _ if has_own_advice(code, &message) => "",
            undb_sdk::Error::Unreachable { .. } => {
                "; check --endpoint. To start a local cluster, run `undb dev` and use the address that \
                 it prints as `api`"
            }
            undb_sdk::Error::TableNotFound { table } if table == "default" => {
                "; a new cluster creates it automatically once enough stores have joined. `undb status` \
                 shows the stores"
            }
            _ => next_step(code),
        };
        Self::new(exit_of(code), format!("{message}{next}"))
    }
}

impl From<undb_redis::ImportError> for Failure {
    fn from(error: undb_redis::ImportError) -> Self {
        Self::new(exit_of(error.code), error.message)
    }
}

impl From<undb_graph_model::Error> for Failure {
    fn from(error: undb_graph_model::Error) -> Self {
        use undb_graph_model::Error;
        let exit = match error {
            Error::Busy(_) | Error::Conflict(_) | Error::Unavailable(_) | Error::Spent(_) => {
                Exit::Unavailable
            }
            Error::Ambiguous(_) => Exit::Ambiguous,
            Error::Invalid(_) | Error::Schema(..) => Exit::Invalid,
            Error::NotFound(_) => Exit::NotFound,
            Error::Denied(_) => Exit::Denied,
            Error::Damaged(_) => Exit::Corrupt,
        };
        Self::new(exit, error)
    }
}

impl From<RuntimeError> for Failure {
    fn from(error: RuntimeError) -> Self {
        let error = match error {
            RuntimeError::Config { path, line, column, message } => {
                // Only a regular file can be read a second time.
                let text = path.is_file().then(|| std::fs::read_to_string(&path).ok()).flatten();
                let hint = text.and_then(|text| undb_spec::paste_hint(&text, 1));
                let causes: Vec<_> = [undb_spec::toml_cause(&message)].into_iter().chain(hint).collect();
                RuntimeError::Config { path, line, column, message: causes.join("; ") }
            }
            RuntimeError::Read { what, path, source } if source.kind() == std::io::ErrorKind::InvalidData => {
                let cause = "is not UTF-8 text (it may be UTF-16); save it as UTF-8";
                return Self::invalid(format!("{what} {} {cause}", path.display()));
            }
            other => other,
        };
        let exit = match &error {
            RuntimeError::Config { .. }
            | RuntimeError::Tls { .. }
            | RuntimeError::OneToken { .. }
            | RuntimeError::NoCertificate { .. } => Exit::Invalid,
            RuntimeError::Address { .. } | RuntimeError::Filter { .. } => Exit::Usage,
            _ => Exit::Local,
        };
        Self::new(exit, error)
    }
}

impl From<undb_spec::SpecError> for Failure {
    fn from(error: undb_spec::SpecError) -> Self {
        Self::invalid(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_exit_code_is_documented() {
        for exit in [
            Exit::Ok,
            Exit::Absent,
            Exit::Usage,
            Exit::Unavailable,
            Exit::Denied,
            Exit::NotFound,
            Exit::Invalid,
            Exit::Condition,
            Exit::Ambiguous,
            Exit::Unsupported,
            Exit::Partial,
            Exit::Local,
            Exit::Corrupt,
            Exit::Unhealthy,
            Exit::Internal,
            Exit::Interrupted,
        ] {
            let code = format!("{:<4}", exit as u8);
            assert!(TABLE.lines().any(|line| line.starts_with(&code)), "{exit:?}");
        }
    }

    #[test]
    fn nobody_is_told_to_create_the_default_table() {
        let message =
            |name: &str| Failure::from(undb_sdk::Error::TableNotFound { table: name.into() }).message;
        assert!(message("default").contains("automatically") && !message("default").contains("undb apply"));
        assert!(message("orders").contains("undb apply"));
    }

    #[test]
    fn wire_codes_map_to_their_documented_exit() {
        for (code, exit) in [
            (ErrorCode::ServerBusy, Exit::Unavailable),
            (ErrorCode::NotLeader, Exit::Unavailable),
            (ErrorCode::Ambiguous, Exit::Ambiguous),
            (ErrorCode::TooLarge, Exit::Invalid),
            (ErrorCode::Unauthenticated, Exit::Denied),
            (ErrorCode::NotSupported, Exit::Unsupported),
        ] {
            assert_eq!(exit_of(code), exit, "{code:?}");
        }
    }
}
