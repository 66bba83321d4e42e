//! Why an import has stopped. An error of the cluster keeps its type, so that the caller can classify and explain it.

use std::fmt::Display;
use std::path::Path;
use undb_sdk::{ErrorCode, Kind};

/// What the steps of an import return.
pub type Outcome<T = ()> = Result<T, Failure>;

/// A cause, with the text that says where it arose and how far the import had come.
#[derive(Debug, thiserror::Error)]
#[error("{before}{cause}{after}")]
pub struct Failure {
    pub before: String,
    pub cause: Box<Cause>,
    pub after: String,
}

/// What went wrong.
#[derive(Debug, thiserror::Error)]
pub enum Cause {
    /// The importer itself has found the problem.
    #[error("{1}")]
    Import(FailureKind, String),
    #[error(transparent)]
    Table(#[from] undb_sdk::Error),
    #[error(transparent)]
    Redis(#[from] undb_redis::ImportError),
    #[error(transparent)]
    Graph(#[from] undb_graph_model::Error),
    /// The certificates for a Redis server cannot be used.
    #[error(transparent)]
    Tls(#[from] undb_runtime::RuntimeError),
}

/// The class of a problem that the importer has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// The options contradict each other or the input.
    Usage,
    /// The cluster or the Redis server does not respond now. The same import may succeed later.
    Unavailable,
    /// The Redis server refuses the user.
    Denied,
    /// The table or the Redis database does not exist.
    NotFound,
    /// The input is refused, and will be refused again.
    Invalid,
    /// This release cannot read the input.
    Unsupported,
    /// Only some of the input was imported.
    Partial,
    /// A file cannot be read or written.
    Local,
    /// The importer has a bug.
    Internal,
    /// A signal has stopped the import.
    Interrupted,
}

impl<E: Into<Cause>> From<E> for Failure {
    fn from(error: E) -> Self {
        Self { before: String::new(), cause: Box::new(error.into()), after: String::new() }
    }
}

impl Failure {
    pub(crate) fn new(kind: FailureKind, message: impl Display) -> Self {
        Cause::Import(kind, message.to_string()).into()
    }

    pub(crate) fn usage(message: impl Display) -> Self {
        Self::new(FailureKind::Usage, message)
    }

    pub(crate) fn invalid(message: impl Display) -> Self {
        Self::new(FailureKind::Invalid, message)
    }

    pub(crate) fn local(message: impl Display) -> Self {
        Self::new(FailureKind::Local, message)
    }

    pub(crate) fn internal(message: impl Display) -> Self {
        Self::new(FailureKind::Internal, message)
    }

    /// Reports a file that cannot be read or written.
    pub(crate) fn file(path: &Path, error: &std::io::Error) -> Self {
        Self::local(format!("{}: {error}", crate::reader::bytes::name(path)))
    }

    /// Puts a place or a step before the message.
    pub fn at(self, place: impl Display) -> Self {
        Self { before: format!("{place}: {}", self.before), ..self }
    }

    /// Adds, in parentheses, the state in which the import has left the table.
    pub fn with_state(self, state: impl Display) -> Self {
        Self { after: format!("{} ({state})", self.after), ..self }
    }

    /// Returns the class of the problem, if the importer itself has found it.
    pub(crate) fn kind(&self) -> Option<FailureKind> {
        if let Cause::Import(kind, _) = *self.cause { Some(kind) } else { None }
    }

    /// Returns true if the importer or the table has refused the rows themselves.
    pub(crate) fn refuses_rows(&self) -> bool {
        use ErrorCode::{NotFound, NotSupported, PermissionDenied, TableNotFound, Unauthenticated};
        let Cause::Table(error) = &*self.cause else { return self.kind() == Some(FailureKind::Invalid) };
        error.kind() == Kind::Reject
            && !matches!(
                error.code(),
                Unauthenticated | PermissionDenied | TableNotFound | NotFound | NotSupported
            )
    }
}
