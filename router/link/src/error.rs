//! The errors of links.

use tonic::{Code, Status};
use undb_runtime::RuntimeError;
use undb_sdk::ErrorCode;

/// Why something was not done.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// This site's cluster has refused, or has not answered.
    #[error(transparent)]
    Cluster(#[from] undb_sdk::Error),
    /// A port or a file cannot be used.
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    /// Another site has not answered.
    #[error("{0}")]
    Unreachable(String),
    /// The request or the configuration is wrong, at this site or another.
    #[error("{0}")]
    Invalid(String),
    /// Changes are missing, so only a repair can continue.
    #[error("{0}")]
    Broken(String),
    /// The records that a repair would replace cannot be saved.
    #[error("cannot save the records that differ: {0}")]
    Save(#[source] std::io::Error),
}

/// For an answer to another site.
impl From<Error> for Status {
    fn from(error: Error) -> Self {
        let code = match &error {
            Error::Cluster(error) if error.code() == ErrorCode::CursorExpired => Code::OutOfRange,
            Error::Invalid(_) => Code::FailedPrecondition,
            _ => Code::Aborted,
        };
        Status::new(code, error.to_string())
    }
}
