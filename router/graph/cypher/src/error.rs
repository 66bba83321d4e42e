//! Why a query gave no answer, in the classes of openCypher's compatibility kit (the TCK).

use std::fmt::Display;

use open_cypher::Span;

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("{text}")]
pub struct Error {
    pub kind: Kind,
    /// As the TCK names it: `UndefinedVariable`.
    pub detail: &'static str,
    pub text: String,
    /// Of the byte in the query where the trouble begins.
    pub offset: Option<usize>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Kind {
    Syntax,
    Semantic,
    ParameterMissing,
    Type,
    Argument,
    Arithmetic,
    EntityNotFound,
    ConstraintVerification,
    Procedure,
    /// It is Cypher, but not built here.
    Unsupported,
    Graph(undb_graph_model::Error),
}

impl Error {
    pub fn new(kind: Kind, detail: &'static str, text: impl Into<String>) -> Self {
        Error { kind, detail, text: text.into(), offset: None }
    }

    pub fn syntax(detail: &'static str, text: impl Into<String>) -> Self {
        Error::new(Kind::Syntax, detail, text)
    }

    pub fn wrong_type(text: impl Into<String>) -> Self {
        Error::new(Kind::Type, "InvalidArgumentType", text)
    }

    pub fn unsupported(what: impl Display) -> Self {
        let text = format!("{what} is not supported; docs/reference/cypher.md lists what is supported");
        Error::new(Kind::Unsupported, "Unsupported", text)
    }

    /// A position that it has stays: that one is from further within.
    pub fn at(mut self, span: Span) -> Self {
        self.offset.get_or_insert(span.start);
        self
    }

    /// Puts line and column into the text.
    pub fn located(mut self, query: &str) -> Self {
        if let Some(before) = self.offset.and_then(|offset| query.get(..offset)) {
            let line = before.matches('\n').count() + 1;
            let column = before.chars().rev().take_while(|letter| *letter != '\n').count() + 1;
            self.text += &format!(" (line {line}, column {column})");
        }
        self
    }
}

impl From<undb_graph_model::Error> for Error {
    fn from(error: undb_graph_model::Error) -> Self {
        let text = error.to_string();
        Error::new(Kind::Graph(error), "Graph", text)
    }
}
