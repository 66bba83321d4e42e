//! What a summary query asks for in place of rows: aggregates, or the first rows of an order.

use bytes::Bytes;

use crate::error::{Error, Result};
use crate::{Filter, Layout, Name, Plan, Wanted};

/// The most aggregates, or sort fields, of one summary.
pub const SUMMARY_FIELDS_MAX: usize = 16;
/// The largest [`Top::len`].
pub const TOP_LEN_MAX: u32 = 10_000;
/// The most bytes that a summary keeps of rows, minimums and maximums.
pub const SUMMARY_BYTES_MAX: usize = 4 << 20;

/// One value that is computed from many rows. A name means a field, or a named column as in a filter. Rows that lack the
/// field are skipped.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Aggregate {
    /// The number of rows.
    Count,
    /// The number of rows that have the field.
    CountOf(Name),
    Sum(Name),
    Min(Name),
    Max(Name),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SortField {
    pub name: Name,
    pub is_descending: bool,
}

/// The first `len` rows in an order. Rows that tie are ordered by their keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Top {
    pub by: Vec<SortField>,
    pub len: u32,
}

/// The rows that a summary covers. The default selects every record.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Selection {
    /// It must have no head.
    pub layout: Layout,
    pub filter: Option<Filter>,
    /// Only hash keys that begin with these bytes have rows.
    pub hash_prefix: Bytes,
    pub sibling: Option<Sibling>,
}

/// A row is selected only if its hash key also has this record, and the record's fields pass the filter.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Sibling {
    /// The whole sort key. It must sort before [`Layout::kind`].
    pub sort: Bytes,
    pub filter: Option<Filter>,
}

/// What a summary computes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Goal {
    Aggregates(Vec<Aggregate>),
    /// With what is wanted of each row.
    Top(Top, Wanted),
}

/// A selection and a goal that are within the limits.
#[derive(Clone, Debug, PartialEq)]
pub struct Summary {
    pub(crate) rows: Plan,
    /// The kind of its layout is the sibling's sort key.
    pub(crate) sibling: Option<Plan>,
    pub(crate) hash_prefix: Bytes,
    pub(crate) goal: Goal,
}

impl Summary {
    pub fn new(selection: Selection, goal: Goal) -> Result<Self> {
        let Selection { layout, filter, hash_prefix, sibling } = selection;
        if layout.has_head {
            return Err(Error::Malformed("the layout of a summary cannot have a head"));
        }
        if sibling.as_ref().is_some_and(|sibling| sibling.sort >= layout.kind) {
            return Err(Error::Malformed("the sort key of a sibling must sort before the kind of the rows"));
        }
        let (fields, len, wanted) = match &goal {
            Goal::Aggregates(aggregates) => (aggregates.len(), 0, Wanted::Keys),
            Goal::Top(top, wanted) => (top.by.len(), top.len, wanted.clone()),
        };
        if fields > SUMMARY_FIELDS_MAX {
            return Err(Error::TooLarge("a summary has more than 16 aggregates or sort fields"));
        }
        if len > TOP_LEN_MAX {
            return Err(Error::TooLarge("a summary asks for more than 10,000 top rows"));
        }
        let sibling = sibling.map(|Sibling { sort, filter }| Plan {
            layout: Layout { kind: sort, ..Layout::default() },
            filter,
            ..Plan::default()
        });
        Ok(Self { rows: Plan { layout, filter, wanted, ..Plan::default() }, sibling, hash_prefix, goal })
    }

    pub fn hash_prefix(&self) -> &[u8] {
        &self.hash_prefix
    }
}

impl Goal {
    /// The name that each aggregate or sort field reads.
    pub(crate) fn names(&self) -> Vec<Option<&str>> {
        match self {
            Goal::Aggregates(aggregates) => aggregates.iter().map(Aggregate::name).collect(),
            Goal::Top(top, _) => top.by.iter().map(|field| Some(&*field.name)).collect(),
        }
    }
}

impl Aggregate {
    pub(crate) fn name(&self) -> Option<&str> {
        match self {
            Self::Count => None,
            Self::CountOf(name) | Self::Sum(name) | Self::Min(name) | Self::Max(name) => Some(name),
        }
    }
}
