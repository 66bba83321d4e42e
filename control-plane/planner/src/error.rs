//! The errors of this crate.

/// A request that cannot be planned.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// No spec, store or table names this StoreCluster.
    #[error(
        "cannot retire StoreCluster {0:?}: it does not exist; list the names with `undb get storeclusters`"
    )]
    UnknownStoreCluster(String),
}
