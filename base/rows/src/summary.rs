//! What a summary query asks for in place of rows: aggregates, or the first rows of an order.

use crate::Name;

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
