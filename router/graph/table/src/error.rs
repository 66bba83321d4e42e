//! What an error of the SDK means to who reads or writes a graph.

use undb_graph_model::Error;
use undb_sdk::{ErrorCode, Kind};

const UNKNOWN: &str = "the outcome is unknown; either all of it is applied or none: ";

pub(crate) fn from_sdk(error: undb_sdk::Error) -> Error {
    let text = match &error {
        undb_sdk::Error::Ambiguous { reason } => format!("{UNKNOWN}{reason}"),
        other => other.to_string(),
    };
    match (error.code(), error.kind()) {
        (_, Kind::Unknown) => Error::Ambiguous(text),
        (ErrorCode::TableNotFound, _) => Error::NotFound(text),
        (ErrorCode::Unauthenticated | ErrorCode::PermissionDenied, _) => Error::Denied(text),
        // The SDK asks a busy store again until its time is over.
        (ErrorCode::ServerBusy | ErrorCode::QuotaExceeded | ErrorCode::DeadlineExceeded, _) => {
            Error::Busy(text)
        }
        (ErrorCode::SnapshotExpired, _) => Error::Unavailable(text),
        (ErrorCode::Corruption, _) => Error::Damaged(text),
        (ErrorCode::DiskFull | ErrorCode::TooOld | ErrorCode::NotPrimary, _) => Error::Unavailable(text),
        (ErrorCode::TableFull, _) => Error::Invalid(format!(
            "{text}; a full graph accepts DROP INDEX, and transactions of up to 4 MiB that only DELETE or REMOVE"
        )),
        (_, Kind::Reject) => Error::Invalid(text),
        _ => Error::Unavailable(text),
    }
}

/// What has happened, without the doubt about one request: for who knows what became of the whole.
pub(crate) fn cause(error: &Error) -> String {
    error.to_string().trim_start_matches(UNKNOWN).to_owned()
}

/// For a write of which it does not matter to the graph whether it has happened.
pub(crate) fn unwritten(error: Error) -> Error {
    if !matches!(error, Error::Ambiguous(_)) {
        return error;
    }
    Error::Unavailable(format!(
        "a store did not answer; the graph is unchanged, try again ({})",
        cause(&error)
    ))
}

pub(crate) fn damaged(what: &str) -> Error {
    Error::Damaged(format!(
        "the table has {what} that is not valid graph data; only graph tools may write to it: restore it \
         from a backup"
    ))
}

pub(crate) fn recreated() -> Error {
    Error::Unavailable("the graph's table has been recreated; try again".into())
}
