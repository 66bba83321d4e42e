//! Collects the lost values of a file into the groups that a replay writes or skips together. It does no I/O.

use super::saved::LostValue;
use std::collections::{HashMap, HashSet};
use undb_link::{NO_GROUP, UNKNOWN_GROUP};
use undb_types::{TRANSACTION_BYTES_MAX, TRANSACTION_RECORDS_MAX};

/// Values that are valid only together.
pub(super) struct Group {
    /// Each key occurs once.
    pub values: Vec<LostValue>,
    /// This is only one value of a group that exceeds a transaction.
    pub is_too_large: bool,
}

#[derive(Clone, Copy, Default)]
struct Size {
    values: usize,
    records: usize,
    bytes: usize,
}

/// It sees the file twice: first with `count`, and then with `add`.
#[derive(Default)]
pub(super) struct Groups {
    sizes: HashMap<u64, Size>,
    /// The size of all values that may have been written with others.
    total: Size,
    /// The last writes of the values that an older release has saved without a group.
    ungrouped: HashSet<u64>,
    has_shared_version: bool,
    open: HashMap<u64, Vec<LostValue>>,
}

impl Size {
    fn add(&mut self, lost: &LostValue) {
        self.values += 1;
        self.records += 1 + lost.value.parts.len();
        self.bytes += lost.bytes();
    }
}

impl Group {
    pub fn of_one(lost: LostValue) -> Self {
        Self { values: vec![lost], is_too_large: false }
    }
}

impl Groups {
    pub fn count(&mut self, lost: &LostValue) {
        if lost.group == Some(NO_GROUP) {
            return;
        }
        self.total.add(lost);
        match lost.group {
            Some(id) => self.sizes.entry(id).or_default().add(lost),
            None => self.has_shared_version |= !self.ungrouped.insert(lost.seen.last_write()),
        }
    }

    /// Returns true if the groups are unknown, so that all values that may have been written with others are one group.
    pub fn is_one(&self) -> bool {
        let is_mixed = !self.sizes.is_empty() && !self.ungrouped.is_empty();
        self.sizes.contains_key(&UNKNOWN_GROUP) || self.has_shared_version || is_mixed
    }

    /// Returns true for a file of an older release that shows no transaction. Its values are independent, as they were then.
    pub fn is_assumed_independent(&self) -> bool {
        !self.is_one() && self.ungrouped.len() > 1
    }

    /// Returns a group once it has all its values.
    pub fn add(&mut self, lost: LostValue) -> Option<Group> {
        if lost.group == Some(NO_GROUP) {
            return Some(Group::of_one(lost));
        }
        let known = lost.group.and_then(|id| Some((id, *self.sizes.get(&id)?)));
        let known = if self.is_one() { Some((UNKNOWN_GROUP, self.total)) } else { known };
        let Some((id, size)) = known.filter(|(_, size)| size.values > 1) else {
            return Some(Group::of_one(lost));
        };
        if size.bytes > TRANSACTION_BYTES_MAX || size.records > TRANSACTION_RECORDS_MAX {
            return Some(Group { is_too_large: true, ..Group::of_one(lost) });
        }
        let open = self.open.entry(id).or_default();
        open.push(lost);
        if open.len() < size.values {
            return None;
        }
        // A repair that is run again can save a value once more.
        let (mut values, mut keys) = (self.open.remove(&id)?, HashSet::new());
        values.reverse();
        values.retain(|lost| keys.insert(lost.value.key.clone()));
        values.reverse();
        Some(Group { values, is_too_large: false })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_redis::StoredValue;

    /// Each value has a key, the version of its last write, and a group. Returns the keys of each group.
    fn grouped(file: &[(&'static str, u64, Option<u64>)]) -> Vec<String> {
        let lost = |&(key, version, group): &(&'static str, u64, Option<u64>)| LostValue {
            value: StoredValue { key: key.into(), top: None, parts: Vec::new() },
            seen: serde_json::from_str(&format!(r#"{{"0": {version}}}"#)).expect("versions"),
            group,
            is_graph: false,
        };
        let mut groups = Groups::default();
        file.iter().for_each(|line| groups.count(&lost(line)));
        let name = |lost: &LostValue| String::from_utf8_lossy(&lost.value.key.hash).into_owned();
        let found = file.iter().filter_map(|line| groups.add(lost(line)));
        found.map(|group| group.values.iter().map(name).collect()).collect()
    }

    #[test]
    fn values_are_independent_only_if_the_repair_knew_that() {
        let [a, b, c] = [("a", 1, Some(5)), ("b", 2, Some(6)), ("c", 3, Some(5))];
        let [x, y] = ["x", "y"].map(|key| (key, 1, Some(NO_GROUP)));
        assert_eq!(grouped(&[a, x, y, ("c", 3, Some(UNKNOWN_GROUP))]), ["x", "y", "ac"]);
        assert_eq!(grouped(&[a, b, c, c]), ["b", "ac"]);
        assert_eq!(grouped(&[a, b, ("c", 3, Some(UNKNOWN_GROUP))]), ["abc"]);
    }

    #[test]
    fn a_file_of_an_older_release_is_one_group_if_it_shows_a_transaction() {
        assert_eq!(grouped(&[("a", 1, None), ("b", 2, None), ("c", 3, None)]), ["a", "b", "c"]);
        assert_eq!(grouped(&[("a", 1, None), ("b", 2, None), ("c", 2, None)]), ["abc"]);
        assert_eq!(grouped(&[("a", 1, None), ("b", 2, Some(2))]), ["ab"]);
    }
}
