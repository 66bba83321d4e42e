//! Why a ticket does not count.

use undb_proto::{v1, wire_error};

/// Why a ticket does not count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// Not made by this cluster's access.
    #[error("the signed access token was not issued by this cluster; log in at the cluster's access address")]
    Forged,
    /// The key is gone, or this process has not heard of it yet.
    #[error("the signed access token uses a signing key that is not known here; log in again")]
    UnknownKey,
    #[error("the signed access token has expired; log in again")]
    Expired,
    #[error("permissions have changed since the signed access token was issued; log in again")]
    Withdrawn,
}

impl Refused {
    /// True where an honest client meets it: it logs in again, waits a little and retries. That is no guess, and nothing
    /// for the audit log.
    pub fn is_stale(self) -> bool {
        self != Self::Forged
    }

    /// One word, for the label of a metric.
    pub fn word(self) -> &'static str {
        match self {
            Self::Forged => "forged",
            Self::UnknownKey => "unknown_key",
            Self::Expired => "expired",
            Self::Withdrawn => "withdrawn",
        }
    }
}

impl From<Refused> for v1::Error {
    fn from(refused: Refused) -> Self {
        let error = wire_error(v1::ErrorCode::Unauthenticated, refused.to_string());
        Self { log_in_again: refused.is_stale(), ..error }
    }
}
