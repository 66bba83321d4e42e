//! Tells whether a group has failed only for lack of disk space or file descriptors, so that it can be opened again later.
//!
//! By default, openraft reduces a storage error to its text. [`StorageCause`] classifies the error before that happens.

use openraft::errors::ErrorSource;
use openraft::impls::BoxedErrorSource;
use serde::{Deserialize, Serialize};
use std::error::Error;

/// What openraft keeps of an error of the log or the state machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{text}")]
pub struct StorageCause {
    text: BoxedErrorSource,
    is_shortage: bool,
}

impl ErrorSource for StorageCause {
    fn from_error<E: Error + 'static>(error: &E) -> Self {
        Self { text: BoxedErrorSource::from_error(error), is_shortage: is_shortage(error) }
    }

    fn from_string(message: impl ToString) -> Self {
        Self { text: BoxedErrorSource::from_string(message), is_shortage: false }
    }
}

/// Returns true if an I/O error, or an error of openraft, was caused by a shortage.
pub(crate) fn is_shortage(error: &(dyn Error + 'static)) -> bool {
    let mut causes = std::iter::successors(Some(error), |&cause| cause.source());
    undb_vfs::is_shortage(error)
        || causes.any(|cause| cause.downcast_ref::<StorageCause>().is_some_and(|kept| kept.is_shortage))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::Kinds;
    use openraft::errors::Fatal;
    use openraft::{ErrorSubject, ErrorVerb, StorageError};
    use std::io;
    use undb_log::LogError;

    fn stops_for_shortage(error: io::Error) -> bool {
        let error = StorageError::<Kinds>::from_io_error(ErrorSubject::Logs, ErrorVerb::Read, error);
        is_shortage(&Fatal::StorageError(error))
    }

    #[test]
    fn a_shortage_is_known_by_its_type_and_not_by_its_text() {
        let of_log = |errno: rustix::io::Errno| {
            let source = io::Error::from(errno).into();
            io::Error::from(LogError::Io { action: "open", path: "segment".into(), source })
        };
        assert!(stops_for_shortage(of_log(rustix::io::Errno::MFILE)));
        assert!(stops_for_shortage(of_log(rustix::io::Errno::DQUOT)));
        assert!(stops_for_shortage(LogError::DiskFull { dir: "log".into() }.into()));
        assert!(!stops_for_shortage(of_log(rustix::io::Errno::IO)));
        assert!(!stops_for_shortage(io::Error::other("/mnt/disk full/log is corrupt")));
    }
}
