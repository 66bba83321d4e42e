//! What a graph knows of itself. It all has one hash key, so it changes in atomic batches.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use undb_graph_model::{Error, Name, Result};
use undb_sdk::{Key, Span};
use undb_types::graph_catalog::{HASH, MAGIC, SORT};

use crate::error::damaged;

const FORMAT: u8 = 1;
/// Format 1 followed by the IDs of the unique indexes. Formats 1 and 2 are only read.
const FORMAT_UNIQUE: u8 = 2;
/// Format 2 followed by whether all intents are settled. It keeps out the builds that would commit through intents.
const FORMAT_TRANSACTIONS: u8 = 3;

/// The kind of the record at [`lock_key`] once its commit is decided.
pub(crate) const STAGED: u32 = undb_types::graph_catalog::STAGED_KIND;

/// How the writers of a graph commit. It only advances.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Protocol {
    Intents,
    /// No further intent can commit, but earlier ones may be unfinished.
    Settling,
    #[default]
    Transactions,
}

/// Its record is what makes a table a graph.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Catalog {
    /// Random: tells this graph from an earlier one in a table of the same name.
    pub graph: u64,
    pub last_index: u32,
    pub indexes: Vec<Index>,
    /// So many records of [`spread_key`] there are, each with the home of a spread vertex.
    pub spread_len: u64,
    #[serde(skip)]
    pub protocol: Protocol,
}

/// Of a property of the vertices with a label.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Index {
    /// Never used again.
    pub id: u32,
    pub name: Name,
    pub label: Name,
    pub property: Name,
    pub state: IndexState,
    /// The index enforces a uniqueness constraint of the same name.
    #[serde(skip)]
    pub is_unique: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IndexState {
    /// Writers keep it, but older vertices may be missing.
    Building,
    Ready,
    /// Its entries are being removed.
    Dropping,
}

impl Catalog {
    pub fn encode(&self) -> Bytes {
        let unique: Vec<u32> = self.indexes.iter().filter(|it| it.is_unique).map(|it| it.id).collect();
        let body = postcard::to_vec(&(self, unique, self.protocol == Protocol::Transactions));
        [MAGIC, &[FORMAT_TRANSACTIONS], &body.expect("a vector takes any length")].concat().into()
    }

    fn with_unique(mut self, unique: &[u32]) -> Self {
        self.indexes.iter_mut().for_each(|index| index.is_unique = unique.contains(&index.id));
        self
    }

    pub fn decode(value: &[u8]) -> Result<Self> {
        match value.strip_prefix(MAGIC) {
            Some([FORMAT, body @ ..]) => {
                let catalog: Self = postcard::from_bytes(body).map_err(|_| damaged("a catalog"))?;
                Ok(Self { protocol: Protocol::Intents, ..catalog })
            }
            Some([FORMAT_UNIQUE, body @ ..]) => {
                let (catalog, unique): (Self, Vec<u32>) =
                    postcard::from_bytes(body).map_err(|_| damaged("a catalog"))?;
                Ok(Self { protocol: Protocol::Intents, ..catalog.with_unique(&unique) })
            }
            Some([FORMAT_TRANSACTIONS, body @ ..]) => {
                let (catalog, unique, is_settled): (Self, Vec<u32>, bool) =
                    postcard::from_bytes(body).map_err(|_| damaged("a catalog"))?;
                let protocol = if is_settled { Protocol::Transactions } else { Protocol::Settling };
                Ok(Self { protocol, ..catalog.with_unique(&unique) })
            }
            Some([format, ..]) => Err(Error::Invalid(format!(
                "the graph has format {format}, but this build supports formats up to {FORMAT_TRANSACTIONS}; use a \
                 newer build"
            ))),
            _ => Err(Error::Invalid("the table holds data that is not a graph; name an empty table".into())),
        }
    }
}

pub(crate) fn catalog_key() -> Key {
    Key::new(HASH, SORT)
}

pub(crate) fn spread_key(number: u64) -> Key {
    Key::new(HASH, [&[1][..], &number.to_be_bytes()[..]].concat())
}

pub(crate) fn spread_span(numbers: std::ops::Range<u64>) -> Span {
    Span::SortBetween(
        Bytes::from_static(HASH),
        spread_key(numbers.start).sort,
        Some(spread_key(numbers.end).sort),
    )
}

/// A decimal number: the ids below it have been given out.
pub(crate) fn ids_key() -> Key {
    Key::new(HASH, vec![2])
}

/// How far an index is built: the number of a span of its label, then the cursor of a scan in that.
pub(crate) fn backfill_key(index: &Index) -> Key {
    Key::new(HASH, [&[3][..], &index.id.to_be_bytes()[..]].concat())
}

/// Is written and deleted in one batch, to see whether the table lets records expire.
pub(crate) fn probe_key() -> Key {
    Key::new(HASH, vec![4])
}

/// The lock of the whole graph. Its value is its holder's random token, followed by the time of the decision once it is
/// [`STAGED`]. Both are big-endian numbers of 8 bytes.
pub(crate) fn lock_key() -> Key {
    Key::new(HASH, undb_types::graph_catalog::LOCK_SORT)
}

/// One piece of the encoded `Intent` of a staged commit.
pub(crate) fn staged_key(number: u8) -> Key {
    Key::new(HASH, vec![6, number])
}
