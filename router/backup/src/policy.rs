//! Which backups are kept. Pure, and without the time of day: a schedule that has stopped loses nothing.
//!
//! ## What a prune keeps
//!
//! - A backup is kept if any option keeps it, and the newest backup is always kept. Unfinished backups and backups dated in
//!   the future are neither counted nor pruned.
//! - A backup that is not a consistent cut never displaces a cut: the options also apply to the cuts alone. If no new backup
//!   is a cut, the last cuts, and the changes that were saved after them, stay until you delete them.
//! - Only periods that have a backup count, so a stopped schedule loses nothing.
//! - The options apply separately to each series of backups: those of one cluster and one selection of tables. Partial
//!   backups that lack the same tables form their own series. The last partial backup stays until you delete it. Partial
//!   backups, and backups without tables, never displace complete backups.
//! - A cluster that was rebuilt with the same `cluster_id` begins new series, and so does a metadata rebuild that has to
//!   recover tables from the stores. The last backups from before stay until you delete them.
//! - If a table was deleted and recreated, the last backup with its old records is kept while the new table is empty.
//! - A prune deletes nothing while a kept backup has missing files or unreadable file lists. It does not check the data, so
//!   run `verify` first.
//! - A prune can run concurrently with backups and other prunes.

use crate::format::Head;
use std::collections::{BTreeMap, BTreeSet};

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
/// 1970 began on a Thursday.
const SINCE_MONDAY_MS: u64 = 3 * DAY_MS;

/// A backup stays if any rule keeps it, and the newest always does. Backups of other tables, or of another cluster, are counted
/// apart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// So many of the newest.
    pub last: usize,
    /// The last of each of so many hours that have one.
    pub hourly: usize,
    /// The same for days, in UTC.
    pub daily: usize,
    /// The same for weeks, from Monday.
    pub weekly: usize,
}

impl Policy {
    /// The ids of those that it does not keep. The caller gives whole backups only.
    pub fn unwanted<'a>(&self, heads: impl IntoIterator<Item = &'a Head>) -> BTreeSet<String> {
        let mut series: BTreeMap<(&str, Vec<&str>), Vec<&Head>> = BTreeMap::new();
        for head in heads {
            let tables = head.tables.iter().filter(|_| !head.is_of_all).map(|table| table.name.as_str());
            series.entry((head.cluster_id.as_str(), tables.collect())).or_default().push(head);
        }
        series.into_values().flat_map(|heads| self.unwanted_of(heads)).collect()
    }

    fn unwanted_of(&self, mut heads: Vec<&Head>) -> Vec<String> {
        heads.sort_by(|a, b| (b.begun_ms, &b.id).cmp(&(a.begun_ms, &a.id)));
        let mut kept: BTreeSet<usize> = (0..heads.len()).take(self.last.max(1)).collect();
        for (count, period_ms) in [(self.hourly, HOUR_MS), (self.daily, DAY_MS), (self.weekly, 7 * DAY_MS)] {
            let period = |at: usize| heads[at].begun_ms.saturating_add(SINCE_MONDAY_MS) / period_ms;
            kept.extend((0..heads.len()).filter(|&at| at == 0 || period(at) != period(at - 1)).take(count));
        }
        heads
            .iter()
            .enumerate()
            .filter(|(at, _)| !kept.contains(at))
            .map(|(_, head)| head.id.clone())
            .collect()
    }
}
