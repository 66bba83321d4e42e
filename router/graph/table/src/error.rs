//! What an error of the SDK means to who reads or writes a graph.

use undb_graph_model::Error;
use undb_sdk::{ErrorCode, Kind};

pub(crate) fn from_sdk(error: undb_sdk::Error) -> Error {
    let text = error.to_string();
    match (error.code(), error.kind()) {
        (_, Kind::Unknown) => Error::Ambiguous(text),
        (ErrorCode::TableNotFound, _) => Error::NotFound(text),
        (ErrorCode::Unauthenticated | ErrorCode::PermissionDenied, _) => Error::Denied(text),
        // The SDK asks a busy store again until its time is over.
        (ErrorCode::ServerBusy | ErrorCode::QuotaExceeded | ErrorCode::DeadlineExceeded, _) => {
            Error::Busy(text)
        }
        (ErrorCode::Corruption, _) => Error::Damaged(text),
        (ErrorCode::DiskFull | ErrorCode::TooOld, _) => Error::Unavailable(text),
        (_, Kind::Reject) => Error::Invalid(text),
        _ => Error::Unavailable(text),
    }
}

pub(crate) fn damaged(what: &str) -> Error {
    Error::Damaged(format!(
        "the table has {what} that no graph writes; only graph tools may write to it: restore it from a backup"
    ))
}
