//! Splits and merges: which begin, and the next step of one that is planned.
//!
//! ```text
//! split   too large or too busy --> begin --> every store prepares --> the leader splits --> finish
//! merge   small and quiet ------->  begin --> the left leader has the right one frozen, and takes its records --> finish
//!         a store goes away, or it takes too long --> the (left) leader settles --> (the right one thaws) --> give up
//! ```
//! The version that the leader reports says whether it is over, and the range how. Nothing is given up on a timeout
//! alone: an order may still be on its way.
//!
//! Nothing goes back and forth: shards merge far below where they split, an hour after their last change, and never across
//! a key that a person has chosen.
//!
//! Costs a look at each shard that is due; for one that may merge, a search among the shards of its table.
//!
//! By default, cluster control merges a shard of at most 8 MiB into a left neighbour of at most 64 MiB, if both are old and
//! get at most 100 requests per second.

use super::{Action, Due, LeaderView, Planner, View};
use crate::apply::{is_reshaping, keys_of};
use crate::splits;
use crate::state::{epoch_of, range_of, shard_of};
use bytes::Bytes;
use undb_proto::v1::reshape_request::Step as Order;
use undb_proto::v1::reshape_shard::Step;
use undb_proto::v1::{self, TableState};
use undb_types::{MERGE_BYTES_MAX, merge_bytes};

/// What is planned for longer is given up. The right shard of a merge serves nothing meanwhile.
const SPLIT_MS_MAX: u64 = 60_000;
const MERGE_MS_MAX: u64 = 15_000;
/// Splits and merges that one plan begins.
const BEGUN_MAX: usize = 8;
/// A record counts for so many bytes at least: writes wait while a split copies the expiries of those that change hands, and that
/// must take less than the shortest election (`e2e/run split-pause`).
const RECORD_BYTES_MIN: u64 = 512;
/// Between the bounds in [`Sizes`], a shard may fill one part in this many of the smallest disk that holds it.
const SHARDS_PER_DISK_MIN: u64 = 64;
/// While its StoreCluster has stores to spare, a table's first splits by load wait only until it is this old, and then half as long.
const FIRST_SPLIT_AFTER_MS: u64 = 30_000;
const FIRST_SHARDS_MAX: usize = 16;
/// A leader with this many waiting requests is saturated. The first shards of a table share the number.
const QUEUE_LEN_MIN: usize = 16;
/// The left shard of a merge is written anew, and its writes wait for that.
pub const MERGE_LEFT_BYTES_MAX: u64 = 4 * MERGE_BYTES_MAX;

/// When shards split and merge by themselves; see the configuration of cluster control.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sizes {
    /// The size limit of a shard on large disks. 0 disables splits by size and by records.
    pub split_bytes: u64,
    /// The size limit on small disks. The limit on records and the thresholds for merges derive from this bound, so they
    /// do not depend on where a shard is.
    pub split_bytes_min: u64,
    pub split_requests_per_s: u64,
    pub split_load_after_ms: u64,
    pub merge_after_ms: u64,
}

impl Default for Sizes {
    fn default() -> Self {
        Self {
            split_bytes: 4 << 30,
            split_bytes_min: 512 << 20,
            split_requests_per_s: 10_000,
            split_load_after_ms: 300_000,
            merge_after_ms: 3_600_000,
        }
    }
}

impl Sizes {
    fn is_busy(&self, report: &v1::ReplicaReport) -> bool {
        self.split_requests_per_s > 0 && requests_per_s(report) > self.split_requests_per_s
    }
}

impl View<'_> {
    /// Returns true if the shard of this leader is large or busy enough to be split.
    pub fn exceeds_split_limits(&self, report: &v1::ReplicaReport) -> bool {
        self.is_large(report) || self.settings.sizes.is_busy(report)
    }

    fn is_large(&self, report: &v1::ReplicaReport) -> bool {
        let sizes = &self.settings.sizes;
        let has_many_records = report.live_keys.saturating_mul(RECORD_BYTES_MIN) > sizes.split_bytes_min;
        let has_many_bytes = report.shard.as_ref().is_some_and(|s| report.live_bytes > self.split_bytes(s));
        sizes.split_bytes > 0 && (has_many_records || has_many_bytes)
    }

    /// Returns the size above which a shard is split. Only its own stores count: large shards are never merged again, so
    /// one small store must not make every shard of its StoreCluster split.
    fn split_bytes(&self, shard: &v1::Shard) -> u64 {
        let sizes = &self.settings.sizes;
        let stores = shard.replicas.iter().filter_map(|r| self.observations.store(r.store_id));
        let smallest = stores.map(|seen| seen.stats.capacity_bytes).filter(|bytes| *bytes > 0).min();
        let by_disk = smallest.map_or(u64::MAX, |bytes| bytes / SHARDS_PER_DISK_MIN);
        by_disk.max(sizes.split_bytes_min).min(sizes.split_bytes)
    }
}

fn requests_per_s(report: &v1::ReplicaReport) -> u64 {
    report.load.as_ref().map_or(0, |load| load.reads_per_s.saturating_add(load.writes_per_s))
}

pub(super) fn version_of(record: &v1::ShardRecord) -> u64 {
    epoch_of(shard_of(record)).version
}

impl<'a> Planner<'a> {
    /// Begins what is due.
    pub(super) fn reshapes(&mut self) {
        let mut begun = 0;
        for record in self.due_shards() {
            let id = shard_of(record).shard_id;
            let Some(leader) = self.view.leader(id) else { continue };
            if begun == BEGUN_MAX {
                self.again(Due::Shard(id), 0);
            } else if self.begin_split(record, &leader, self.view.is_large(leader.report))
                || self.begin_merge(record, &leader)
            {
                begun += 1;
            }
        }
    }

    /// All its replicas are there and keep up, and nothing else is done to it.
    fn may_reshape(&self, record: &v1::ShardRecord, leader: &LeaderView<'_>) -> bool {
        let (state, shard) = (self.view.state, shard_of(record));
        let is_well =
            |r: &v1::Replica| self.view.is_fresh(r.store_id) && self.caught_up(leader, r.replica_id);
        state.table(shard.table_id).is_some_and(|table| table.state() != TableState::TableDeleted)
            && !record.bootstrapping
            && !super::migrate::is_moving(&self.view, record)
            && self.is_at_rest(shard)
            && shard.replicas.iter().all(is_well)
    }

    /// True when its last change, or the beginning of its table, is so long ago. Else it is looked at again then.
    fn has_rested(&self, record: &v1::ShardRecord, rest_ms: u64) -> bool {
        let shard = shard_of(record);
        let created_ms = self.view.state.table(shard.table_id).map_or(0, |table| table.created_at_ms);
        let left_ms =
            record.shaped_at_ms.max(created_ms).saturating_add(rest_ms).saturating_sub(self.view.now.wall_ms);
        if left_ms > 0 {
            self.again(Due::Shard(shard.shard_id), left_ms);
        }
        left_ms == 0
    }

    /// Begins to split a shard that is too large for the destination of its table's move. Returns false if it cannot.
    pub(super) fn split_to_fit(&mut self, record: &v1::ShardRecord) -> bool {
        let may_split = self.view.settings.sizes.split_bytes > 0;
        let leader = self.view.leader(shard_of(record).shard_id).filter(|_| may_split);
        leader.is_some_and(|leader| self.begin_split(record, &leader, true))
    }

    /// Returns how long a shard must have rested before its load splits it, or `None` if its load does not ask for that.
    fn rest_for_load(&self, record: &v1::ShardRecord, report: &v1::ReplicaReport) -> Option<u64> {
        let (state, sizes) = (self.view.state, &self.view.settings.sizes);
        let queue_len = report.load.as_ref().map_or(0, |load| load.queue_len as usize);
        let is_busy = sizes.is_busy(report);
        if sizes.split_requests_per_s == 0 || (!is_busy && queue_len < 2) {
            return None;
        }
        let table = state.table(shard_of(record).table_id)?;
        let is_usable = |store: &&v1::StoreRecord| {
            store.store_cluster == table.store_cluster
                && store.state() == v1::StoreState::StoreUp
                && self.view.is_fresh(store.store_id)
        };
        let shards = self.view.table_shards(table.table_id).len();
        // If every store has a replica of every shard, a split spreads no writes, and makes transactions cost more.
        let can_spread =
            state.stores().filter(is_usable).nth(shards.max(table.replication as usize)).is_some();
        if can_spread && shards < FIRST_SHARDS_MAX && (is_busy || queue_len * shards >= QUEUE_LEN_MIN) {
            return Some(sizes.split_load_after_ms.min(FIRST_SPLIT_AFTER_MS / shards.min(2) as u64));
        }
        (is_busy || (can_spread && queue_len >= QUEUE_LEN_MIN)).then_some(sizes.split_load_after_ms)
    }

    fn begin_split(&mut self, record: &v1::ShardRecord, leader: &LeaderView<'_>, is_large: bool) -> bool {
        let (report, shard) = (leader.report, shard_of(record));
        let (id, load) = (shard.shard_id, requests_per_s(report));
        let is_inside = |key: &&Bytes| key[..] > *range_of(record).0 && keys_of(shard).contains(key);
        let median = report.load.as_ref().map(|load| &load.median_key).filter(is_inside);
        let median = median.filter(|_| {
            self.rest_for_load(record, report).is_some_and(|rest_ms| self.has_rested(record, rest_ms))
        });
        if (!is_large && median.is_none()) || is_reshaping(record) {
            return false;
        }
        let why = match median {
            Some(_) => format!("shard {id} serves {load} requests per second"),
            None => format!("shard {id} has {} MiB in {} records", report.live_bytes >> 20, report.live_keys),
        };
        let obstacle = match median {
            _ if self.view.state.table(shard.table_id).is_some_and(splits::are_blocked) => {
                "automatic splits of its table are blocked; `undb describe table` shows why"
            }
            _ if self.has_sled(record) => {
                "the sled engine would block writes while it copies the shard; move the table, or split the \
                 shard manually"
            }
            None if report.is_unsplittable => "all its records have the same hash key",
            _ if !self.may_reshape(record, leader) => {
                "the split waits until all its replicas are available and none is moving"
            }
            Some(key) => {
                self.step(record, Step::BeginSplit(key.clone()), why);
                return true;
            }
            None => {
                self.order(leader.store_id, id, version_of(record), Order::FindMiddle(v1::Empty {}), why);
                return true;
            }
        };
        self.wait(id, 0, format!("{why} and is not split: {obstacle}"));
        false
    }

    fn has_sled(&self, record: &v1::ShardRecord) -> bool {
        let shard = shard_of(record);
        let options = |r: &v1::Replica| self.view.state.replica_options(shard.shard_id, r.store_id);
        shard.replicas.iter().filter_map(options).any(|options| options.engine == "sled")
    }

    /// Of a shard into its left neighbour.
    fn begin_merge(&mut self, right: &'a v1::ShardRecord, leader: &LeaderView<'_>) -> bool {
        let sizes = &self.view.settings.sizes;
        let is_small_and_quiet = |report: &v1::ReplicaReport, bytes_max: u64| {
            let quarter = if sizes.split_bytes == 0 { u64::MAX } else { sizes.split_bytes_min / 4 };
            merge_bytes(report.live_keys, report.live_bytes) <= bytes_max.min(quarter)
                && report.live_keys.saturating_mul(RECORD_BYTES_MIN) <= quarter
                && requests_per_s(report) <= (sizes.split_requests_per_s / 100).max(10)
        };
        let is_wanted = right.is_mergeable
            && sizes.merge_after_ms > 0
            && is_small_and_quiet(leader.report, MERGE_BYTES_MAX / 2);
        if !is_wanted || !self.has_rested(right, sizes.merge_after_ms) {
            return false;
        }
        // Its neighbour may shrink without a word from this one.
        let id = shard_of(right).shard_id;
        self.again(Due::Shard(id), sizes.merge_after_ms);
        let Some(left) = self.left_of(right) else { return false };
        let is_ready = self.view.leader(shard_of(left).shard_id).is_some_and(|left_leader| {
            is_small_and_quiet(left_leader.report, MERGE_LEFT_BYTES_MAX)
                && self.may_reshape(left, &left_leader)
        });
        if !is_ready || !self.has_rested(left, sizes.merge_after_ms) || !self.may_reshape(right, leader) {
            return false;
        }
        self.step(
            left,
            Step::BeginMerge(id),
            format!("shards {} and {id} are small and idle", shard_of(left).shard_id),
        );
        true
    }

    /// The next step of what is planned for a shard. Nothing else is done to it meanwhile.
    pub(super) fn go_on_reshaping(&mut self, record: &'a v1::ShardRecord) {
        let (state, id) = (self.view.state, shard_of(record).shard_id);
        if let Some(heir) = record.split.as_ref().and_then(|split| split.heir.as_ref()) {
            self.wait(id, 0, format!("it is being split; the right half will be shard {}", heir.shard_id));
            self.go_on_splitting(record, heir);
        } else if let Some(merge) = record.merge {
            self.wait(
                id,
                0,
                format!("shard {} is being merged into shard {}", merge.right_id, merge.left_id),
            );
            if let Some(right) = state.shard(merge.right_id).filter(|_| id == merge.left_id) {
                self.go_on_merging(record, right);
            }
        }
    }

    /// Why what is planned for a shard must not hold it up any longer.
    fn obstacle(&self, record: &v1::ShardRecord, ms_max: u64) -> Option<String> {
        let view = &self.view;
        let is_away = |r: &&v1::Replica| {
            view.silent_ms(r.store_id) > view.settings.fresh_ms()
                || view.lease(r.store_id).is_some()
                || view.lost_replica(r).is_some_and(|why| !why.is_planned())
        };
        let away = shard_of(record)
            .replicas
            .iter()
            .find(is_away)
            .map(|r| format!("store {} does not serve it", r.store_id));
        away.or_else(|| {
            (view.now.wall_ms > record.shaped_at_ms.saturating_add(ms_max)).then(|| "it timed out".into())
        })
    }

    fn go_on_splitting(&mut self, record: &v1::ShardRecord, heir: &v1::Shard) {
        let (id, version) = (shard_of(record).shard_id, version_of(record));
        let Some((leader, actual)) = self.view.leader(id).and_then(|l| Some((l, l.shard()?))) else {
            // IMPORTANT: not given up, which destroys the heir. It may live; if not, its record goes as that of its parent does.
            if self.has_ended(record) {
                self.step(record, Step::Finish(v1::Empty {}), format!("shard {id} has been merged since"));
            }
            return;
        };
        if epoch_of(actual).version > version {
            return match keys_of(actual).contains(&keys_of(heir).start) {
                true => self.step(record, Step::GiveUp(v1::Empty {}), format!("shard {id} is not split")),
                false => self.step(record, Step::Finish(v1::Empty {}), format!("shard {id} has been split")),
            };
        }
        let has_others = epoch_of(actual).conf > epoch_of(shard_of(record)).conf;
        let table = self.view.state.table(shard_of(record).table_id);
        let is_blocked = table.is_some_and(|table| splits::must_abort_split(table, record));
        let obstacle = self
            .obstacle(record, SPLIT_MS_MAX)
            .or(has_others.then(|| "its members have changed".into()))
            .or(is_blocked.then(|| "automatic splits of its table are blocked".into()));
        if let Some(why) = obstacle {
            let reason = format!("the split of shard {id} is aborted: {why}");
            return self.order(leader.store_id, id, version + 1, Order::Settle(v1::Empty {}), reason);
        }
        let is_prepared =
            |r: &&v1::Replica| self.view.report(r.store_id, r.replica_id).is_some_and(|r| r.is_unborn);
        let waiting: Vec<u64> =
            heir.replicas.iter().filter(|r| !is_prepared(r)).map(|r| r.store_id).collect();
        if waiting.is_empty() {
            self.order(
                leader.store_id,
                id,
                version,
                Order::Split(heir.clone()),
                "every replica is prepared for the split",
            );
        }
        for store_id in waiting {
            self.order(
                store_id,
                id,
                version,
                Order::Prepare(heir.clone()),
                format!("shard {id} is to be split"),
            );
        }
    }

    fn go_on_merging(&mut self, left: &v1::ShardRecord, right: &v1::ShardRecord) {
        let (id, right_id) = (shard_of(left).shard_id, shard_of(right).shard_id);
        let Some((leader, actual)) = self.view.leader(id).and_then(|l| Some((l, l.shard()?))) else {
            if self.has_ended(left) {
                self.step(left, Step::GiveUp(v1::Empty {}), format!("shard {id} has been merged since"));
            }
            return;
        };
        let is_over = epoch_of(actual).version > version_of(left);
        if is_over && keys_of(actual).contains(range_of(right).0) {
            return self.step(
                left,
                Step::Finish(v1::Empty {}),
                format!("shard {id} has the keys of shard {right_id}"),
            );
        }
        let obstacle = self.obstacle(left, MERGE_MS_MAX).or_else(|| self.obstacle(right, MERGE_MS_MAX));
        if let Some(why) = obstacle.filter(|_| !is_over) {
            let reason = format!("the merge of shards {id} and {right_id} is aborted: {why}");
            return self.order(
                leader.store_id,
                id,
                version_of(left) + 1,
                Order::Settle(v1::Empty {}),
                reason,
            );
        }
        // The left one need not wait for a thaw, see `resume_merge`. IMPORTANT: unless it has just settled, and done
        // nothing else, metadata is from before a restore. It may have taken the right one since, and split at the same key.
        let theirs = self.view.serving_leader(right_id);
        let has_only_settled = epoch_of(actual).version == version_of(left) + 1
            && actual.range == shard_of(left).range
            && leader.has_quorum(self.view.settings.fresh_ms());
        if is_over && (theirs.is_none() || !has_only_settled) {
            return self.step(
                left,
                Step::GiveUp(v1::Empty {}),
                format!("shard {id} is not merged with shard {right_id}"),
            );
        }
        let Some(theirs) = theirs else { return };
        // Behind the version that a freeze leads to: one that is still on its way does nothing then.
        let thawed = version_of(right) + 2;
        if !is_over {
            let order =
                v1::MergeOrder { shard_id: right_id, version: version_of(right), store_id: theirs.store_id };
            self.order(
                leader.store_id,
                id,
                version_of(left),
                Order::Merge(order),
                format!("shard {right_id} is to be merged"),
            );
        } else if theirs.shard().is_some_and(|shard| epoch_of(shard).version >= thawed) {
            self.step(left, Step::GiveUp(v1::Empty {}), format!("shards {id} and {right_id} are not merged"));
        } else {
            self.order(
                theirs.store_id,
                right_id,
                thawed,
                Order::Settle(v1::Empty {}),
                "its merge is no longer possible",
            );
        }
    }

    pub(super) fn left_of(&self, right: &v1::ShardRecord) -> Option<&'a v1::ShardRecord> {
        let shards = self.view.table_shards(shard_of(right).table_id);
        shards
            .partition_point(|other| range_of(other).0 < range_of(right).0)
            .checked_sub(1)
            .map(|at| shards[at])
    }

    pub(super) fn step(&mut self, record: &v1::ShardRecord, step: Step, reason: String) {
        let (shard_id, expected_revision) = (shard_of(record).shard_id, record.revision);
        self.push(
            Action::Reshape(v1::ReshapeShard {
                shard_id,
                expected_revision,
                by_hand: false,
                step: Some(step),
            }),
            reason,
        );
    }

    fn order(&mut self, store_id: u64, shard_id: u64, version: u64, order: Order, reason: impl Into<String>) {
        let request = v1::ReshapeRequest { authority: None, shard_id, version, step: Some(order) };
        let shard = match &request.step {
            Some(Order::Prepare(heir)) => Some(heir),
            _ => self.view.leader(shard_id).and_then(|leader| leader.shard()),
        };
        let there = shard.and_then(|shard| shard.replicas.iter().find(|r| r.store_id == store_id));
        let replica_id = there.map_or(0, |replica| replica.replica_id);
        self.push(Action::OrderReshape { store_id, replica_id, request }, reason);
    }
}
