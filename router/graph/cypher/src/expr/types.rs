//! What is known of a value before the query runs. Every type has null among its values.

use crate::value::Value;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Type {
    Any,
    Null,
    Bool,
    Int,
    Float,
    Number,
    Text,
    Bytes,
    /// A date, a time or a duration.
    Temporal,
    Map,
    Vertex,
    Edge,
    Path,
    List(Item),
}

/// What is known of the items of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Item {
    Any,
    Bool,
    Int,
    Float,
    Number,
    Text,
    Map,
    Vertex,
    Edge,
    Path,
    List,
}

const ITEMS: [(Item, Type); 10] = [
    (Item::Bool, Type::Bool),
    (Item::Int, Type::Int),
    (Item::Float, Type::Float),
    (Item::Number, Type::Number),
    (Item::Text, Type::Text),
    (Item::Map, Type::Map),
    (Item::Vertex, Type::Vertex),
    (Item::Edge, Type::Edge),
    (Item::Path, Type::Path),
    (Item::List, Type::LIST),
];

impl Type {
    pub const LIST: Type = Type::List(Item::Any);

    /// It does not look into a list.
    pub fn of(value: &Value) -> Type {
        match value {
            Value::Null => Type::Null,
            Value::Bool(_) => Type::Bool,
            Value::Int(_) => Type::Int,
            Value::Float(_) => Type::Float,
            Value::Text(_) => Type::Text,
            Value::Bytes(_) => Type::Bytes,
            Value::Temporal(_) => Type::Temporal,
            Value::List(_) => Type::LIST,
            Value::Map(_) => Type::Map,
            Value::Vertex(_) => Type::Vertex,
            Value::Edge(_) => Type::Edge,
            Value::Path(_) => Type::Path,
        }
    }

    pub fn item(self) -> Type {
        ITEMS.iter().find(|(item, _)| self == Type::List(*item)).map_or(Type::Any, |(_, of)| *of)
    }

    pub fn list(self) -> Type {
        let plain = if let Type::List(_) = self { Type::LIST } else { self };
        Type::List(ITEMS.iter().find(|(_, of)| *of == plain).map_or(Item::Any, |(item, _)| *item))
    }

    /// False only if it is sure not to be.
    pub fn may_be(self, other: Type) -> bool {
        match (self, other) {
            (Type::Any | Type::Null, _) | (_, Type::Any | Type::Null) | (Type::List(_), Type::List(_)) => {
                true
            }
            (Type::Number, _) | (_, Type::Number) => self.is_number() && other.is_number(),
            _ => self == other,
        }
    }

    /// Of a value that has one of these types.
    pub fn common(types: impl IntoIterator<Item = Type>) -> Type {
        types.into_iter().fold(Type::Null, |common, of| match (common, of) {
            (Type::Null, only) | (only, Type::Null) => only,
            _ if common == of => of,
            _ if common.is_number() && of.is_number() => Type::Number,
            (Type::List(_), Type::List(_)) => Type::LIST,
            _ => Type::Any,
        })
    }

    pub fn is_number(self) -> bool {
        matches!(self, Type::Int | Type::Float | Type::Number)
    }

    /// For messages, in the words of Cypher.
    pub fn name(self) -> &'static str {
        match self {
            Type::Any => "any value",
            Type::Null => "null",
            Type::Bool => "a boolean",
            Type::Int => "an integer",
            Type::Float => "a float",
            Type::Number => "a number",
            Type::Text => "a string",
            Type::Bytes => "bytes",
            Type::Temporal => "a temporal value",
            Type::Map => "a map",
            Type::Vertex => "a node",
            Type::Edge => "a relationship",
            Type::Path => "a path",
            Type::List(_) => "a list",
        }
    }

    /// What to say if it is sure to be none of the types that `taker` takes.
    pub(super) fn misfit(self, wanted: &[Type], taker: impl std::fmt::Display) -> Option<String> {
        if wanted.iter().any(|wanted| self.may_be(*wanted)) {
            return None;
        }
        let wanted: Vec<_> = wanted.iter().map(|wanted| wanted.name()).collect();
        Some(format!("{taker} takes {}, not {}", wanted.join(" or "), self.name()))
    }
}
