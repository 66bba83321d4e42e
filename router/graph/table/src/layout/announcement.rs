//! The vertex changes of a commit, appended to its open intent so that other commits can tell whether they affect a read.
//!
//! An announcement is optional, and builds that do not know it ignore the bytes that follow an intent.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use undb_graph_model::{Name, Result, Value, VertexChange, VertexId};

use super::intent::Intent;
use super::{decode_properties, encode_properties, home, vertex_of};
use crate::error::damaged;

const FORMAT: u8 = 1;
/// An announcement that would make the open intent larger than this is left out.
const INTENT_BYTES_MAX: usize = 64 << 10;

#[derive(Serialize, Deserialize)]
enum Change {
    Put { labels: Vec<Name>, properties: Bytes },
    Update { labels: BTreeMap<Name, bool>, properties: Bytes, removed: Vec<Name> },
    Delete,
}

/// Returns the encoded `intent` followed by the changes, or unchanged if the result would be large.
pub(crate) fn append(intent: Bytes, vertices: &BTreeMap<VertexId, VertexChange>) -> Result<Bytes> {
    if vertices.is_empty() || intent.len() > INTENT_BYTES_MAX {
        return Ok(intent);
    }
    let mut value = [&intent[..], &[FORMAT]].concat();
    for (id, change) in vertices {
        let change = match change {
            VertexChange::Put { labels, properties, .. } => {
                Change::Put { labels: labels.clone(), properties: encode_properties(properties)? }
            }
            VertexChange::Update { labels, properties } => {
                let removed = properties.iter().filter(|(_, value)| **value == Value::Null);
                let removed = removed.map(|(name, _)| name.clone()).collect();
                Change::Update { labels: labels.clone(), properties: encode_properties(properties)?, removed }
            }
            VertexChange::Delete => Change::Delete,
        };
        postcard::to_extend(&(home(id), change), &mut value).expect("a vector takes any length");
        if value.len() > INTENT_BYTES_MAX {
            return Ok(intent);
        }
    }
    Ok(value.into())
}

/// The changes that an intent announces. An announcement of a newer format counts as none.
pub(crate) fn decode(intent: &[u8]) -> Result<HashMap<VertexId, VertexChange>> {
    let mut changes = HashMap::new();
    if intent.len() > INTENT_BYTES_MAX {
        return Ok(changes);
    }
    let (_, rest) = postcard::take_from_bytes::<Intent>(intent).map_err(|_| damaged("an intent"))?;
    let mut rest = rest.strip_prefix(&[FORMAT]).unwrap_or_default();
    while !rest.is_empty() {
        let ((hash, change), after) =
            postcard::take_from_bytes::<(Bytes, Change)>(rest).map_err(|_| damaged("an intent"))?;
        rest = after;
        let change = match change {
            Change::Put { labels, properties } => {
                VertexChange::Put { labels, properties: decode_properties(&properties)?, is_new: false }
            }
            Change::Update { labels, properties, removed } => {
                let mut properties = decode_properties(&properties)?;
                properties.extend(removed.into_iter().map(|name| (name, Value::Null)));
                VertexChange::Update { labels, properties }
            }
            Change::Delete => VertexChange::Delete,
        };
        changes.insert(vertex_of(&hash)?, change);
    }
    Ok(changes)
}
