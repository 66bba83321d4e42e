//! The stored writes of a commit that is under way: a staged commit, or an intent of formats 1 and 2 (`write/intents.rs`).

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use undb_graph_model::Result;
use undb_sdk::{Key, Span};

use super::CLAIM;
use crate::error::damaged;

const SLOTS: u8 = 32;
const HASH: u8 = b't';

/// The kind of a committed intent. Any other intent is open.
pub(crate) const COMMITTED: u32 = 2;

/// While it is open, no unit has an effect.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Intent {
    pub units: Vec<Unit>,
    pub stale: Vec<Stale>,
}

/// The change of one vertex, or of one half of an edge.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Unit {
    pub hash: Bytes,
    /// Of a half of an edge, or of the labels of a vertex.
    pub sort: Bytes,
    pub effect: Effect,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Effect {
    Nothing,
    PutHalf(Bytes),
    DeleteHalf,
    PutVertex { labels: Bytes, properties: Bytes },
    DeleteVertex,
}

/// An entry of an index that is to go, unless somebody has written it again.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Stale {
    pub hash: Bytes,
    pub sort: Bytes,
    pub version: u64,
}

/// All intents are in these hash keys. The sort key of an intent is the value of its claims.
pub(crate) fn intent_spans() -> Vec<Span> {
    (0..SLOTS).map(|slot| Span::Within(vec![HASH, slot].into(), Bytes::new())).collect()
}

impl Intent {
    pub fn encode(&self) -> Bytes {
        postcard::to_vec(self).expect("a vector takes any length").into()
    }

    pub fn decode(value: &[u8]) -> Result<Self> {
        postcard::from_bytes(value).map_err(|_| damaged("an intent"))
    }
}

impl Unit {
    pub fn new(key: Key, effect: Effect) -> Self {
        Self { hash: key.hash, sort: key.sort, effect }
    }

    pub fn key(&self) -> Key {
        Key::new(self.hash.clone(), self.sort.clone())
    }

    /// Claims sort behind all edges: what is left of deleted ones is not in the way of a reader.
    pub fn claim_key(&self) -> Key {
        Key::new(self.hash.clone(), [&[CLAIM][..], &self.sort[..]].concat())
    }
}

impl Stale {
    pub fn key(&self) -> Key {
        Key::new(self.hash.clone(), self.sort.clone())
    }
}
