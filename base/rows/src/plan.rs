//! What is asked of the records of a range. In this order: layout, filter, limit or sample, distinct, wanted.

use bytes::Bytes;

use crate::{Filter, Name};

/// The default gives every key, whatever its bytes are.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    pub layout: Layout,
    pub filter: Option<Filter>,
    pub wanted: Wanted,
    /// With this seed the rows within the limit of a range are drawn at random, instead of the first.
    pub sample: Option<u64>,
    /// Of the rows that have the same bytes in these, in all ranges of all plans, only one is given. Empty: all are.
    pub distinct: Vec<Source>,
}

/// How a record decodes into a row. Its value is [`crate::Fields`], if the plan names a field at all.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Layout {
    /// Sort keys begin so. Records of another kind are passed over.
    pub kind: Bytes,
    /// The first [`crate::Column`]s behind that; what follows is not looked at. A filter sees them by these names, rather
    /// than a field of the same name; an empty name it does not see.
    pub columns: Vec<Name>,
    /// A record whose sort key is only `kind` says something about those behind it. It is given whole, whatever the plan
    /// says, and does not count against a limit.
    pub has_head: bool,
}

/// What a row has beside its key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Wanted {
    #[default]
    Keys,
    Fields(Vec<Name>),
    /// As it is stored.
    Value,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    /// By its place in [`Layout::columns`].
    Column(usize),
    Field(Name),
}
