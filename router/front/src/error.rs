//! Why a client is not served, and why a proxy does not start.

/// Each protocol has its own words for these.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    #[error("the token is wrong, revoked or expired")]
    LoggedOut,
    /// The user has a ticket for the table that does not open this.
    #[error("{0}")]
    Denied(&'static str),
    #[error("this user's permissions cannot be checked now: {0}")]
    NotKnown(String),
    #[error(transparent)]
    Cluster(#[from] undb_sdk::Error),
}

/// Why a proxy does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A port, a file or a setting.
    #[error(transparent)]
    Runtime(#[from] undb_runtime::RuntimeError),
    /// The cluster refuses us.
    #[error(transparent)]
    Cluster(#[from] undb_sdk::Error),
    /// Told to end before the cluster was found.
    #[error("shut down before the cluster was reached")]
    Ended,
}
