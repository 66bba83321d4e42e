//! Why a request fails, in the codes of both protocols. Drivers repeat a transaction after a `TransientError` by
//! themselves, so only what has written nothing may be one.

use undb_cypher::Kind;
use undb_graph_model::{Error, Limit, SchemaFault};
use undb_sdk::ErrorCode;

/// A message may repeat what a client has said, and waits outside the room until that client takes it.
const MESSAGE_BYTES_MAX: usize = 2 << 10;

pub type Result<T, E = Failure> = std::result::Result<T, E>;

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    pub code: Code,
    pub message: String,
}

/// Neo4j's status code, the status of HTTP, and the word of UNDB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Code {
    pub neo4j: &'static str,
    pub status: u16,
    pub name: &'static str,
}

const fn code(neo4j: &'static str, status: u16, name: &'static str) -> Code {
    Code { neo4j, status, name }
}

const fn invalid(neo4j: &'static str) -> Code {
    code(neo4j, 400, "INVALID_ARGUMENT")
}

impl Code {
    pub const REQUEST: Code = invalid("Neo.ClientError.Request.Invalid");
    pub const ARGUMENT: Code = invalid("Neo.ClientError.Statement.ArgumentError");
    pub const READ_ONLY: Code = invalid("Neo.ClientError.Statement.AccessMode");
    pub const SCHEMA_AND_DATA: Code = invalid("Neo.ClientError.Transaction.ForbiddenDueToTransactionType");
    pub const INDEX_EXISTS: Code = invalid("Neo.ClientError.Schema.EquivalentSchemaRuleAlreadyExists");
    pub const NO_INDEX: Code = invalid("Neo.ClientError.Schema.IndexNotFound");
    pub const CONSTRAINT_EXISTS: Code = invalid("Neo.ClientError.Schema.ConstraintAlreadyExists");
    pub const NO_CONSTRAINT: Code = invalid("Neo.DatabaseError.Schema.ConstraintDropFailed");
    pub const VIOLATION: Code = invalid("Neo.ClientError.Schema.ConstraintValidationFailed");
    pub const NO_ELEMENT: Code = invalid("Neo.ClientError.Statement.EntityNotFound");
    pub const PROCEDURE_TIMED_OUT: Code =
        code("Neo.ClientError.Procedure.ProcedureTimedOut", 422, "BUDGET_SPENT");
    pub const CONFLICT: Code = code("Neo.TransientError.Transaction.Outdated", 409, "CONFLICT");
    pub const TOO_LARGE: Code = code("Neo.ClientError.Request.Invalid", 413, "TOO_LARGE");
    pub const UNAUTHENTICATED: Code = code("Neo.ClientError.Security.Unauthorized", 401, "UNAUTHENTICATED");
    pub const DENIED: Code = code("Neo.ClientError.Security.Forbidden", 403, "PERMISSION_DENIED");
    pub const ELSEWHERE: Code = code("Neo.ClientError.Security.Forbidden", 421, "PERMISSION_DENIED");
    pub const NO_TABLE: Code = code("Neo.ClientError.Database.DatabaseNotFound", 404, "TABLE_NOT_FOUND");
    pub const SPENT: Code = code("Neo.ClientError.Statement.BudgetSpent", 422, "BUDGET_SPENT");
    pub const TIMED_OUT: Code = code("Neo.ClientError.Transaction.TransactionTimedOut", 422, "BUDGET_SPENT");
    pub const BUSY: Code = code("Neo.TransientError.Request.NoThreadsAvailable", 429, "SERVER_BUSY");
    pub const UNAVAILABLE: Code = code("Neo.TransientError.General.DatabaseUnavailable", 503, "UNAVAILABLE");
    pub const AMBIGUOUS: Code =
        code("Neo.DatabaseError.Transaction.TransactionCommitFailed", 504, "AMBIGUOUS");
    pub const INTERNAL: Code = code("Neo.DatabaseError.General.UnknownError", 500, "INTERNAL");

    pub fn says(self, message: impl ToString) -> Failure {
        let mut message = message.to_string();
        if message.len() > MESSAGE_BYTES_MAX {
            let half = MESSAGE_BYTES_MAX / 2;
            let near =
                |at: usize| (0..=at).rev().find(|at| message.is_char_boundary(*at)).unwrap_or_default();
            message = format!("{} ... {}", &message[..near(half)], &message[near(message.len() - half)..]);
        }
        Failure { code: self, message }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let code = match error {
            Error::Invalid(_) => Code::ARGUMENT,
            Error::NotFound(_) => Code::NO_TABLE,
            Error::Denied(_) => Code::DENIED,
            Error::Spent(Limit::Time) => Code::TIMED_OUT,
            Error::Spent(_) => Code::SPENT,
            Error::Busy(_) => Code::BUSY,
            Error::Unavailable(_) => Code::UNAVAILABLE,
            Error::Ambiguous(_) => Code::AMBIGUOUS,
            Error::Damaged(_) => Code::INTERNAL,
            Error::Conflict(_) => Code::CONFLICT,
            Error::Schema(fault, _) => match fault {
                SchemaFault::Violation => Code::VIOLATION,
                SchemaFault::DuplicatesExist => invalid("Neo.DatabaseError.Schema.ConstraintCreationFailed"),
                SchemaFault::EquivalentExists => Code::INDEX_EXISTS,
                SchemaFault::ConstraintExists => Code::CONSTRAINT_EXISTS,
                SchemaFault::IndexExists => invalid("Neo.ClientError.Schema.IndexAlreadyExists"),
                SchemaFault::ConstraintNameTaken => {
                    invalid("Neo.ClientError.Schema.ConstraintWithNameAlreadyExists")
                }
                SchemaFault::IndexNameTaken => invalid("Neo.ClientError.Schema.IndexWithNameAlreadyExists"),
                SchemaFault::OwnedByConstraint => invalid("Neo.DatabaseError.Schema.IndexDropFailed"),
            },
        };
        code.says(error)
    }
}

impl From<undb_cypher::Error> for Failure {
    fn from(error: undb_cypher::Error) -> Self {
        let code = match &error.kind {
            Kind::Graph(error) => return error.clone().into(),
            Kind::Syntax => invalid("Neo.ClientError.Statement.SyntaxError"),
            Kind::Semantic => invalid("Neo.ClientError.Statement.SemanticError"),
            Kind::ParameterMissing => invalid("Neo.ClientError.Statement.ParameterMissing"),
            Kind::Type => invalid("Neo.ClientError.Statement.TypeError"),
            Kind::Argument => Code::ARGUMENT,
            Kind::Arithmetic => invalid("Neo.ClientError.Statement.ArithmeticError"),
            Kind::EntityNotFound => Code::NO_ELEMENT,
            Kind::ConstraintVerification => Code::VIOLATION,
            Kind::Procedure if error.detail == "ProcedureNotFound" => {
                invalid("Neo.ClientError.Procedure.ProcedureNotFound")
            }
            Kind::Procedure => invalid("Neo.ClientError.Procedure.ProcedureCallFailed"),
            Kind::Unsupported => {
                code("Neo.ClientError.Statement.UnsupportedOperationError", 400, "NOT_SUPPORTED")
            }
        };
        code.says(error)
    }
}

/// Of finding a table or a user; neither writes.
impl From<undb_sdk::Error> for Failure {
    fn from(error: undb_sdk::Error) -> Self {
        match (error.code(), error.kind()) {
            (ErrorCode::TableNotFound, _) => Code::NO_TABLE
                .says(format!("{error}; a graph is a hash table, which you create with `undb apply`")),
            (ErrorCode::Unauthenticated | ErrorCode::PermissionDenied, _) => Code::DENIED.says(error),
            (_, undb_sdk::Kind::Reject) => Code::ARGUMENT.says(error),
            (_, undb_sdk::Kind::Fatal) => Code::INTERNAL.says(error),
            _ => Code::UNAVAILABLE.says(error),
        }
    }
}

impl From<undb_front::Refusal> for Failure {
    fn from(refusal: undb_front::Refusal) -> Self {
        match refusal {
            undb_front::Refusal::LoggedOut => Code::UNAUTHENTICATED.says(refusal),
            undb_front::Refusal::Denied(_) => Code::DENIED.says(refusal),
            undb_front::Refusal::NotKnown(_) => Code::UNAVAILABLE.says(refusal),
            undb_front::Refusal::Cluster(error) => error.into(),
        }
    }
}

impl From<undb_sdk::groups::Refusal> for Failure {
    fn from(refusal: undb_sdk::groups::Refusal) -> Self {
        refusal.limit.map_or(Code::ELSEWHERE, |_| Code::BUSY).says(refusal.message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_procedure_has_the_code_of_neo4j() {
        let error = undb_cypher::prepare("CALL apoc.meta.data()").expect_err("there is no such procedure");
        assert_eq!(Failure::from(error).code.neo4j, "Neo.ClientError.Procedure.ProcedureNotFound");
    }

    #[test]
    fn an_exhausted_budget_names_its_setting() {
        let message = Failure::from(Error::Spent(Limit::Time)).message;
        assert!(
            ["budget of time;", "`time_ms`", "[budget]"].iter().all(|part| message.contains(part)),
            "{message}"
        );
    }

    #[test]
    fn drivers_repeat_only_what_has_written_nothing_and_may_work_next_time() {
        let is_repeated =
            |error| Failure::from(undb_cypher::Error::from(error)).code.neo4j.contains(".TransientError.");
        assert!(is_repeated(Error::Busy(String::new())) && is_repeated(Error::Unavailable(String::new())));
        assert!(is_repeated(Error::Conflict(String::new())));
        for error in [Error::Ambiguous(String::new()), Error::Spent(Limit::Time), Error::Spent(Limit::Bytes)]
        {
            assert!(!is_repeated(error.clone()), "{error:?}");
        }
    }
}
