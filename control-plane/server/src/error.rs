//! Why a server does not start, or what a call to another role ended with.

use std::path::PathBuf;
use undb_proto::v1;

/// An error of a role. Each message that a person sees ends with a next step.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// From the shell around every process.
    #[error(transparent)]
    Runtime(#[from] undb_runtime::RuntimeError),
    /// The configuration holds a value that cannot work.
    #[error("{field}: {problem}")]
    Config { field: &'static str, problem: String },
    /// The directory belongs to another cluster or another member.
    #[error("directory {} belongs to {found}, not to {wanted}; give this member its own directory", dir.display())]
    OtherDirectory { dir: PathBuf, found: String, wanted: String },
    /// Something else is in it, or a member that has lost its identity.
    #[error("{} holds other files ({name}) and no identity.json; give this member an empty directory", dir.display())]
    OtherFiles { dir: PathBuf, name: String },
    /// The key file is not the one that this member needs.
    #[error(transparent)]
    WrongKey(#[from] undb_keys::WrongKey),
    /// Another process uses the directory.
    #[error("directory {} is in use ({holder}); stop that process or choose another directory", dir.display())]
    DirectoryInUse { dir: PathBuf, holder: String },
    /// Written by a newer build.
    #[error("{} has format version {found}, this build reads up to {supported}; start the build that wrote it, or a newer one", path.display())]
    NewerFormat { path: PathBuf, found: u32, supported: u32 },
    /// A file that should be readable is not what it should be.
    #[error("{} is corrupted: {problem}; move the directory away and let the member catch up from the \
             other members", path.display())]
    Damaged { path: PathBuf, problem: String },
    /// The disk.
    #[error("{what} in {}: {source}; check the path, its permissions and the space left", path.display())]
    Io { what: &'static str, path: PathBuf, source: std::io::Error },
    /// The log.
    #[error("{0}")]
    Log(String),
    /// The Raft group.
    #[error("the metadata group: {0}")]
    Raft(#[from] undb_raft::RaftError),
}

/// A call that another role refused, or that reached nobody.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum CallError {
    /// The callee's own answer.
    #[error("{}", .0.message)]
    Refused(v1::Error),
    /// Nobody answered in time; the call may have been done.
    #[error("{0}")]
    Unavailable(String),
}

impl CallError {
    /// The code to act on.
    pub fn code(&self) -> v1::ErrorCode {
        match self {
            Self::Refused(error) => error.code(),
            Self::Unavailable(_) => v1::ErrorCode::Unavailable,
        }
    }
}

impl From<CallError> for v1::Error {
    fn from(error: CallError) -> Self {
        match error {
            // This process has lost its lease. Its caller must try again: a store would take FENCED for its own removal.
            CallError::Refused(error)
                if error.code() == v1::ErrorCode::Fenced && error.rule() == v1::Rule::OldOrder =>
            {
                undb_proto::wire_error(v1::ErrorCode::Unavailable, error.message)
            }
            CallError::Refused(error) => error,
            CallError::Unavailable(message) => undb_proto::wire_error(v1::ErrorCode::Unavailable, message),
        }
    }
}

/// Refuses a request while the cluster's level is too low for this build. A process that has not read metadata yet refuses nothing.
pub(crate) fn require_serving(state: &undb_meta::State) -> Result<(), v1::Error> {
    let cluster = state.cluster();
    if state.is_serving() || cluster.cluster_id.is_empty() {
        return Ok(());
    }
    let message = format!(
        "the cluster is at level {}, but this version serves only from level {}; stop every process and start it \
         with this version. `undb status` lists what holds the level back",
        cluster.level,
        undb_types::MIN_SERVING_LEVEL
    );
    Err(v1::Error { retry_after_ms: 100, ..undb_proto::wire_error(v1::ErrorCode::Unavailable, message) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use v1::meta_command::Op;

    #[test]
    fn a_caller_is_not_told_that_it_is_fenced_because_control_is() {
        let mut state = undb_meta::State::default();
        let mut apply =
            |op| state.apply(v1::MetaCommand { op: Some(op), control_lease: 7, ..Default::default() });
        apply(Op::InitCluster(v1::InitCluster { cluster_id: "one".into() })).expect("accepted");
        let outdated =
            v1::Error::from(apply(Op::RegisterStore(Default::default())).expect_err("the lease is outdated"));
        assert_eq!(outdated.code(), v1::ErrorCode::Fenced);
        assert_eq!(v1::Error::from(CallError::Refused(outdated)).code(), v1::ErrorCode::Unavailable);
        let removed = undb_proto::wire_error(v1::ErrorCode::Fenced, "store 3 was permanently removed");
        assert_eq!(v1::Error::from(CallError::Refused(removed.clone())), removed);
    }
}
