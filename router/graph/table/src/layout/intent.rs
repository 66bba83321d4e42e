//! The record of a commit that is under way. All lie in [`SLOTS`] hash keys, so finding them costs the same in any table.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use undb_graph_model::Result;
use undb_sdk::{Key, Span};

use super::CLAIM;
use crate::error::damaged;

const SLOTS: u8 = 32;
const HASH: u8 = b't';

/// The kinds of the record, so that its state is known without its value.
pub(crate) const OPEN: u32 = 1;
pub(crate) const COMMITTED: u32 = 2;

/// Of one attempt of a commit. The smaller one goes first; the times decide nothing else but who waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct IntentId {
    /// When the first attempt began: a commit that has to try again does not lose its turn.
    pub first_ms: u64,
    pub began_ms: u64,
    pub random: u64,
}

/// While it is open, no unit has an effect.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Intent {
    pub units: Vec<Unit>,
    pub stale: Vec<Stale>,
}

/// What is written in one batch with the removal of one claim.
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

pub(crate) fn intent_spans() -> Vec<Span> {
    (0..SLOTS).map(|slot| Span::Within(vec![HASH, slot].into(), Bytes::new())).collect()
}

/// The claims on the records of `hash` whose sort keys begin with `prefix`.
pub(crate) fn claims_span(hash: Bytes, prefix: &[u8]) -> Span {
    Span::Within(hash, [&[CLAIM][..], prefix].concat().into())
}

impl IntentId {
    pub fn key(self) -> Key {
        Key::new(vec![HASH, self.random as u8 % SLOTS], self.encode())
    }

    pub fn encode(self) -> Bytes {
        [self.first_ms, self.began_ms, self.random].map(u64::to_be_bytes).concat().into()
    }

    pub fn decode(bytes: &[u8]) -> Result<Self> {
        let (&[first, began, random], &[]) = bytes.as_chunks::<8>() else {
            return Err(damaged("the id of an intent"));
        };
        let [first_ms, began_ms, random] = [first, began, random].map(u64::from_be_bytes);
        Ok(Self { first_ms, began_ms, random })
    }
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

    /// The record that a key from a [`claims_span`] claims.
    pub fn of_claim(claim: Key) -> Self {
        Self { hash: claim.hash, sort: claim.sort.slice(1..), effect: Effect::Nothing }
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
