//! What can go wrong, by what the caller does about it.

/// Why something was not done.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The cluster has refused, or has not answered for as long as it was tried.
    #[error(transparent)]
    Cluster(#[from] undb_sdk::Error),
    /// The directory or the object store has. The same call may succeed later.
    #[error("{place}: {why}")]
    Storage {
        /// As it was given.
        place: String,
        /// In its own words.
        why: String,
    },
    /// Something of a backup is missing, or is not what it was.
    #[error("{0}")]
    Damaged(String),
    /// Written by a later version.
    #[error("{path} has format version {found}, but this build reads up to {known}; use a newer undb")]
    Newer {
        /// Within the place.
        path: String,
        /// Its version.
        found: u32,
        /// Ours.
        known: u32,
    },
    /// It is encrypted with a key that was not given. Nothing is wrong with it.
    #[error("backup {id} is encrypted with key {key_id}: {next}")]
    Locked {
        /// Of the backup.
        id: String,
        /// As `undb key show` names it.
        key_id: String,
        /// What to do.
        next: String,
    },
    /// There is no such backup, or it has no such table.
    #[error("{0}")]
    NotFound(String),
    /// It was cut off, or still runs.
    #[error(
        "backup {id} is incomplete: it was interrupted, or is still running. Continue it with `undb backup \
         create LOCATION --resume {id}`"
    )]
    Unfinished {
        /// Of the backup.
        id: String,
    },
    /// The table that was to be restored has other records.
    #[error("table {table} {why}")]
    Occupied {
        /// Its name in the cluster.
        table: String,
        /// With the next step.
        why: &'static str,
    },
    /// Records from encrypted stores would be written to a location without a key.
    #[error(
        "table {table} is on encrypted stores, but its backup would not be encrypted; create a key with `undb key new FILE` and \
         pass --encryption-key-file FILE, or pass --allow-unencrypted (on Kubernetes, set to.encryption or allowUnencrypted)"
    )]
    Unencrypted {
        /// Its name in the cluster.
        table: String,
    },
    /// The restored tables would not be one consistent cut.
    #[error(
        "the restored data would not be a consistent cut, and could have a part of a transaction ({why}); choose another backup \
         or time, or accept that with --allow-inconsistent (spec.allowInconsistent in a Restore)"
    )]
    Inconsistent {
        /// The reason, which names one of the affected tables.
        why: String,
    },
    /// What was asked for cannot be, and will be refused again.
    #[error("{0}")]
    Invalid(String),
}

impl Error {
    /// Returns an error about the cluster that may pass, and is therefore retried.
    pub(crate) fn unavailable(message: String) -> Self {
        undb_sdk::Error::Unavailable { code: undb_sdk::ErrorCode::Unavailable, message }.into()
    }

    /// Returns an error about a table's state that is not retried.
    pub(crate) fn conflict(message: String) -> Self {
        undb_sdk::Error::Rejected { code: undb_sdk::ErrorCode::Conflict, message }.into()
    }

    /// Damage, with where it was met said before it.
    pub(crate) fn within(self, whole: &str) -> Self {
        match self {
            Error::Damaged(what) => Error::Damaged(format!("{whole}: {what}")),
            other => other,
        }
    }
}
