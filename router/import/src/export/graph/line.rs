//! A line of an exported graph, and its JSON. Values have the forms of the graph proxy's HTTP API.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value as Json, json};
use undb_graph_model::{Edge, EdgeId, Error, Fields, Name, Value, Vertex, VertexId};
use undb_temporal::{Kind, Temporal};
use undb_terminal::bytes_text::{from_base64, to_base64};

/// The content of a line.
#[derive(Clone, Debug, PartialEq)]
pub enum Line {
    Index {
        name: Name,
        label: Name,
        property: Name,
        is_unique: bool,
    },
    Vertex(Vertex),
    Edge(Edge),
    /// The last line of a complete file.
    End,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase", deny_unknown_fields)]
enum Written {
    Index {
        name: String,
        label: String,
        property: String,
        unique: bool,
    },
    Vertex {
        id: Json,
        labels: Vec<String>,
        properties: Map<String, Json>,
    },
    Edge {
        from: Json,
        #[serde(rename = "type")]
        edge_type: String,
        rank: i64,
        to: Json,
        properties: Map<String, Json>,
    },
    End {},
}

impl Line {
    /// Returns the JSON, without a line feed.
    pub fn encode(&self) -> Result<String, Error> {
        let written = match self {
            Self::Index { name, label, property, is_unique } => Written::Index {
                name: name.to_string(),
                label: label.to_string(),
                property: property.to_string(),
                unique: *is_unique,
            },
            Self::Vertex(Vertex { id, labels, properties }) => Written::Vertex {
                id: id_json(id),
                labels: labels.iter().map(ToString::to_string).collect(),
                properties: fields_json(properties)?,
            },
            Self::Edge(Edge { id, properties }) => Written::Edge {
                from: id_json(&id.from),
                edge_type: id.edge_type.to_string(),
                rank: id.rank,
                to: id_json(&id.to),
                properties: fields_json(properties)?,
            },
            Self::End => Written::End {},
        };
        serde_json::to_string(&written).map_err(|error| Error::Invalid(error.to_string()))
    }

    /// Parses what [`Line::encode`] returns.
    pub fn decode(text: &[u8]) -> Result<Self, String> {
        let written = serde_json::from_slice(text)
            .map_err(|error| format!("not a line of `undb export graph`: {:.200}", error.to_string()))?;
        Ok(match written {
            Written::Index { name, label, property, unique } => Self::Index {
                name: name.into(),
                label: label.into(),
                property: property.into(),
                is_unique: unique,
            },
            Written::Vertex { id, labels, properties } => Self::Vertex(Vertex {
                id: vertex_id(&id)?,
                labels: labels.into_iter().map(Name::from).collect(),
                properties: fields(properties)?,
            }),
            Written::Edge { from, edge_type, rank, to, properties } => Self::Edge(Edge {
                id: EdgeId {
                    from: vertex_id(&from)?,
                    edge_type: edge_type.into(),
                    rank,
                    to: vertex_id(&to)?,
                },
                properties: fields(properties)?,
            }),
            Written::End {} => Self::End,
        })
    }
}

fn id_json(id: &VertexId) -> Json {
    match id {
        VertexId::Int(number) => json!(number),
        VertexId::Text(text) => json!(&**text),
    }
}

fn vertex_id(json: &Json) -> Result<VertexId, String> {
    let id =
        json.as_i64().map(VertexId::Int).or_else(|| json.as_str().map(|text| VertexId::Text(text.into())));
    id.ok_or_else(|| "a vertex ID must be a 64-bit integer or a string".into())
}

fn fields_json(fields: &Fields) -> Result<Map<String, Json>, Error> {
    fields.iter().map(|(name, value)| Ok((name.to_string(), value_json(value)?))).collect()
}

fn fields(object: Map<String, Json>) -> Result<Fields, String> {
    let field = |(name, json): (String, Json)| {
        let value = value(&json).map_err(|why| format!("property `{name:.100}`: {why}"))?;
        Ok((name.into(), value))
    };
    object.into_iter().map(field).collect()
}

fn value_json(value: &Value) -> Result<Json, Error> {
    Ok(match value {
        Value::Null => Json::Null,
        Value::Bool(truth) => json!(truth),
        Value::Int(number) => json!(number),
        Value::Float(number) if number.is_finite() => json!(number),
        Value::Float(number) => {
            json!({"$type": "float", "value": number.to_string().replace("inf", "Infinity")})
        }
        Value::Text(text) => json!(&**text),
        Value::Bytes(bytes) => json!({"$base64": to_base64(bytes)}),
        Value::List(items) => Json::Array(items.iter().map(value_json).collect::<Result<_, _>>()?),
        Value::Temporal(bytes) => {
            let temporal = Temporal::decode(bytes).map_err(|error| Error::Damaged(error.to_string()))?;
            json!({"$type": temporal.kind().name(), "value": temporal.to_string()})
        }
    })
}

fn value(json: &Json) -> Result<Value, String> {
    Ok(match json {
        Json::Null => Value::Null,
        Json::Bool(truth) => Value::Bool(*truth),
        Json::Number(number) => match (number.as_i64(), number.as_f64().filter(|_| number.is_f64())) {
            (Some(int), _) => Value::Int(int),
            (None, Some(float)) => Value::Float(float),
            (None, None) => return Err(format!("{number} is not a 64-bit integer")),
        },
        Json::String(text) => Value::Text(text.as_str().into()),
        Json::Array(items) => Value::List(items.iter().map(value).collect::<Result<_, _>>()?),
        Json::Object(object) => {
            let unknown = || "an object must have `$base64`, or a known `$type` and a `value`".to_owned();
            match (object.len(), json["$base64"].as_str(), json["$type"].as_str().zip(json["value"].as_str()))
            {
                (1, Some(text), _) => Value::Bytes(from_base64(text)?.into()),
                (2, _, Some(("float", text))) => {
                    Value::Float(text.parse().map_err(|_| format!("`{text:.40}` is not a number"))?)
                }
                (2, _, Some((name, text))) => {
                    let kind = Kind::ALL.into_iter().find(|kind| kind.name() == name).ok_or_else(unknown)?;
                    Value::Temporal(
                        Temporal::parse(kind, text).map_err(|error| error.to_string())?.encode().into(),
                    )
                }
                _ => return Err(unknown()),
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_value_keeps_its_type() {
        let temporal =
            |kind, text| Value::Temporal(Temporal::parse(kind, text).expect("valid").encode().into());
        let values = vec![
            Value::Int(i64::MIN),
            Value::Float(1.0),
            Value::Float(1e300),
            Value::Float(-0.0),
            Value::Float(f64::NAN),
            Value::Float(f64::NEG_INFINITY),
            Value::Text("".into()),
            Value::Text("NaN".into()),
            Value::Bytes(vec![0, 255].into()),
            Value::List(vec![Value::Null, Value::Bool(true)]),
            temporal(Kind::DateTime, "2021-10-31T02:30:00.000000001+01:00[Europe/Berlin]"),
            temporal(Kind::Duration, "P1M-2DT0.5S"),
        ];
        let properties: Fields =
            values.into_iter().enumerate().map(|(at, value)| (at.to_string().into(), value)).collect();
        let id = EdgeId {
            from: VertexId::Int(1),
            edge_type: "T".into(),
            rank: 1 << 52,
            to: VertexId::Text("1".into()),
        };
        let vertex = Vertex {
            id: id.to.clone(),
            labels: ["A".into(), "B".into()].into(),
            properties: properties.clone(),
        };
        for line in [Line::Vertex(vertex), Line::Edge(Edge { id, properties }), Line::End] {
            let decoded = Line::decode(line.encode().expect("encoded").as_bytes()).expect("decoded");
            // NaN is not equal to itself.
            assert_eq!(format!("{decoded:?}"), format!("{line:?}"));
        }
    }
}
