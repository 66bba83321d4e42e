//! Finds the tree that owns a key now. A record names the tree that it was written for, but a split may since have given its key
//! to an heir. The trees that come of one content share a *space* of keys, in which their ranges do not overlap.

use crate::tree::separated::IndexTree;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use undb_types::GroupId;

pub(super) type Trees = BTreeMap<GroupId, Arc<IndexTree>>;

/// The possible owners of keys, as of one moment. A later split makes an answer wrong, which the exact counts reveal.
pub(super) struct Owners {
    /// The space of each tree of the store that has one.
    space_of: BTreeMap<GroupId, u64>,
    /// The candidates in each space, by their first keys.
    spaces: BTreeMap<u64, Vec<(Bytes, GroupId)>>,
}

impl Owners {
    /// Looks for owners among `candidates`, which are some of `all` trees.
    pub fn among(candidates: &Trees, all: &Trees) -> Owners {
        let mut owners = Owners { space_of: BTreeMap::new(), spaces: BTreeMap::new() };
        for (group, tree) in all {
            let Some((space, range)) = tree.shared_range() else { continue };
            owners.space_of.insert(*group, space);
            if candidates.contains_key(group) && !range.is_empty() {
                owners.spaces.entry(space).or_default().push((range.start, *group));
            }
        }
        owners.spaces.values_mut().for_each(|starts| starts.sort_unstable());
        owners
    }

    /// The only tree that may own a key that was written for `writer`, unless `writer` has been dropped or replaced since.
    pub fn of(&self, writer: GroupId, key: &[u8]) -> Option<GroupId> {
        match self.space_of.get(&writer) {
            Some(space) => owner_in(self.spaces.get(space)?, key),
            None => Some(writer),
        }
    }

    /// For each space, the only candidate that may own a key.
    pub fn in_each_space(&self, key: &[u8]) -> impl Iterator<Item = GroupId> {
        self.spaces.values().filter_map(move |starts| owner_in(starts, key))
    }
}

fn owner_in(starts: &[(Bytes, GroupId)], key: &[u8]) -> Option<GroupId> {
    starts[..starts.partition_point(|(start, _)| &start[..] <= key)].last().map(|(_, group)| *group)
}
