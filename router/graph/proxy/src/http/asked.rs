//! The JSON of a request, field by field. One that nobody takes is refused: overlooked, it would change the answer.

use crate::error::{Code, Failure, Result};
use base64::Engine;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value as Json};
use undb_cypher::{Parameters, Value};
use undb_graph_model::{Compare, Fields, Filter, Name, VertexId};
use undb_temporal::{Kind, Temporal};

/// The one field of an object that stands for bytes.
pub const BYTES: &str = "$base64";
/// The two fields of an object that stands for a date, a time or a duration.
pub const TEMPORAL_TYPE: &str = "$type";
pub const TEMPORAL_TEXT: &str = "value";

pub type Object = Map<String, Json>;

pub struct Asked {
    fields: Object,
    known: Vec<&'static str>,
}

pub fn wrong(message: impl ToString) -> Failure {
    Code::ARGUMENT.says(message)
}

impl Asked {
    pub fn parse(bytes: &[u8]) -> Result<Self> {
        serde_json::from_slice(bytes)
            .map(Self::new)
            .map_err(|error| wrong(format!("the body is not a JSON object: {error}")))
    }

    pub fn new(fields: Object) -> Self {
        Self { fields, known: Vec::new() }
    }

    pub fn take<T: DeserializeOwned>(&mut self, name: &'static str) -> Result<Option<T>> {
        self.known.push(name);
        let value = self.fields.remove(name).filter(|value| !value.is_null());
        value.map(serde_json::from_value).transpose().map_err(|error| wrong(format!("{name}: {error}")))
    }

    pub fn need<T: DeserializeOwned>(&mut self, name: &'static str) -> Result<T> {
        self.take(name)?.ok_or_else(|| wrong(format!("the field {name:?} is missing")))
    }

    pub fn id(&mut self, name: &'static str) -> Result<VertexId> {
        id(name, &self.need(name)?)
    }

    /// One, or a list.
    pub fn ids(&mut self, name: &'static str) -> Result<Vec<VertexId>> {
        match self.need(name)? {
            Json::Array(all) => all.iter().map(|one| id(name, one)).collect(),
            one => Ok(vec![id(name, &one)?]),
        }
    }

    pub fn properties(&mut self) -> Result<Fields> {
        let given = parameters(self.take("properties")?.unwrap_or_default())?;
        let present = given.into_iter().filter(|(_, value)| !value.is_null());
        present.map(|(name, value)| Ok((name, value.to_property()?))).collect()
    }

    /// `{"name": "Ada", "born": {">=": 1800, "<": 1900}}`: all of it must hold.
    pub fn filter(&mut self) -> Result<Option<Filter>> {
        let mut parts = Vec::new();
        for (name, wanted) in self.take::<Object>("where")?.unwrap_or_default() {
            let name = Name::from(name);
            match wanted {
                Json::Object(tests) if !tests.contains_key(BYTES) && temporal(&tests).is_none() => {
                    for (how, right) in tests {
                        parts.push(comparison(&name, &how, right)?);
                    }
                }
                right => parts.push(comparison(&name, "=", right)?),
            }
        }
        Ok((!parts.is_empty()).then_some(Filter::All(parts)))
    }

    pub fn finish(self) -> Result<()> {
        let Some(name) = self.fields.keys().next() else { return Ok(()) };
        Err(wrong(format!("there is no field {name:?} here, only {}", self.known.join(", "))))
    }
}

pub fn id(field: &str, json: &Json) -> Result<VertexId> {
    let id =
        json.as_i64().map(VertexId::Int).or_else(|| json.as_str().map(|text| VertexId::Text(text.into())));
    id.ok_or_else(|| wrong(format!("{field}: a vertex id must be a whole number or a string")))
}

fn comparison(name: &Name, how: &str, right: Json) -> Result<Filter> {
    let compare = match how {
        "=" if right.is_null() => return Ok(Filter::IsNull(name.clone())),
        "<>" => return Ok(Filter::Not(Box::new(comparison(name, "=", right)?))),
        "=" => Compare::Equal,
        "<" => Compare::Less,
        "<=" => Compare::LessOrEqual,
        ">" => Compare::Greater,
        ">=" => Compare::GreaterOrEqual,
        "starts_with" => Compare::StartsWith,
        _ => return Err(wrong(format!("where: {how:?} is not one of =, <>, <, <=, >, >=, starts_with"))),
    };
    Ok(Filter::Compare(name.clone(), compare, value(right)?.to_property()?))
}

pub fn parameters(given: Object) -> Result<Parameters> {
    given.into_iter().map(|(name, json)| Ok((name.into(), value(json)?))).collect()
}

/// Recognizes `{"$type": "date", "value": "2015-07-21"}`.
fn temporal(entries: &Object) -> Option<(Kind, &str)> {
    let name = entries.get(TEMPORAL_TYPE).filter(|_| entries.len() == 2)?.as_str()?;
    Some((Kind::ALL.into_iter().find(|kind| kind.name() == name)?, entries.get(TEMPORAL_TEXT)?.as_str()?))
}

/// As deep as the parser allows.
fn value(json: Json) -> Result<Value> {
    Ok(match json {
        Json::Null => Value::Null,
        Json::Bool(truth) => Value::Bool(truth),
        Json::Number(number) => match (number.as_i64(), number.as_f64().filter(|_| number.is_f64())) {
            (Some(int), _) => Value::Int(int),
            (None, Some(float)) => Value::Float(float),
            (None, None) => return Err(wrong(format!("{number} is too large for an integer of 64 bits"))),
        },
        Json::String(text) => Value::Text(text.into()),
        Json::Array(items) => Value::list(items.into_iter().map(value).collect::<Result<_>>()?)?,
        Json::Object(entries) => {
            if let Some((kind, text)) = temporal(&entries) {
                return Temporal::parse(kind, text).map(Value::temporal).map_err(wrong);
            }
            match entries.get(BYTES).and_then(Json::as_str).filter(|_| entries.len() == 1) {
                Some(text) => {
                    let bytes = base64::engine::general_purpose::STANDARD.decode(text);
                    Value::Bytes(bytes.map_err(|error| wrong(format!("{BYTES}: {error}")))?.into())
                }
                None => Value::map(parameters(entries)?)?,
            }
        }
    })
}
