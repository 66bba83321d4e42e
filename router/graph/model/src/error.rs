//! Why a read or a write of a graph gave no result. Each text says what, where and what to do.

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum Error {
    /// The request is wrong, and would be wrong again.
    #[error("{0}")]
    Invalid(String),
    /// There is no such table.
    #[error("{0}")]
    NotFound(String),
    #[error("{0}")]
    Denied(String),
    /// The query has used up one of its budgets. What it has found until then is true, but not all.
    #[error(
        "the query has used up its budget of {limit}; ask for less, or raise `{setting}` in the request's budget \
         or in the [budget] section of the graph proxy's configuration",
        limit = .0,
        setting = .0.setting()
    )]
    Spent(Limit),
    /// Too much at once. Nothing was written; try again, more slowly.
    #[error("{0}")]
    Busy(String),
    /// Nothing was written; try again.
    #[error("{0}")]
    Unavailable(String),
    /// Not known: all of the write will be there, or none of it.
    #[error("{0}")]
    Ambiguous(String),
    /// The table has a record that is not what a graph writes.
    #[error("{0}")]
    Damaged(String),
    /// A concurrent transaction changed something that this transaction read or changed. Nothing was written.
    #[error("{0}")]
    Conflict(String),
    /// A constraint, or the rules for creating and dropping one, refused the request. Nothing was written.
    #[error("{1}")]
    Schema(SchemaFault, String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SchemaFault {
    /// The commit would give two vertices the same value of a unique property.
    Violation,
    /// The constraint cannot be created, because existing vertices violate it.
    DuplicatesExist,
    /// A constraint with the same name, label and property exists.
    EquivalentExists,
    /// A constraint with another name exists for the label and property.
    ConstraintExists,
    /// An index without a constraint exists for the label and property.
    IndexExists,
    ConstraintNameTaken,
    IndexNameTaken,
    /// The index belongs to a constraint, and can be dropped only with it.
    OwnedByConstraint,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Limit {
    #[error("edges")]
    Edges,
    #[error("bytes")]
    Bytes,
    #[error("time")]
    Time,
}

impl Limit {
    /// The name of the setting that raises this limit.
    pub fn setting(self) -> &'static str {
        match self {
            Limit::Edges => "edges",
            Limit::Bytes => "bytes",
            Limit::Time => "time_ms",
        }
    }
}
