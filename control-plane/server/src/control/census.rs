//! What `undb status` says of tables and replicas, kept from one call to the next: the operator asks for every eviction and every
//! look at a StoreCluster. A call costs the tables in which something has changed, a look at each store, and a sum over tables.
//!
//! ## Invariant
//! After `update` it is what a new one would be. So an entry may depend only on what `changes` watches: records, reports, nodes,
//! and the condition of each fresh store; never on the time.

use super::clocks::ShardClocks;
use super::describe::{Health, health};
use super::health::placement::{self, FailureDomain, Nodes};
use super::health::shards::Damage;
use super::restoring;
use super::usage::Usage;
use std::collections::{BTreeMap, BTreeSet};
use undb_meta::State;
use undb_meta::plan::{Observations, View};
use undb_proto::v1::{self, TableState};

#[derive(Default)]
pub(super) struct Census {
    /// Copies, of the last call.
    state: State,
    observations: Observations,
    /// Each fresh store, whether its disk is stalled, and the stores that it cannot reach.
    fresh: BTreeSet<(u64, bool, Vec<u64>)>,
    nodes: Nodes,
    /// The stores whose node has changed since the last update.
    moved: BTreeSet<u64>,
    /// Those of users that are not deleted, by id.
    pub tables: BTreeMap<u64, Counted>,
    /// System tables are kept apart, because they count neither as tables nor towards the cluster's health.
    pub system_tables: BTreeMap<u64, Counted>,
    /// By shard; most have none.
    pub replica_problems: BTreeMap<u64, Vec<String>>,
}

/// One table.
#[derive(Debug, PartialEq)]
pub(super) struct Counted {
    pub class: String,
    /// The other classes whose stores still hold it while it moves.
    pub classes_left: BTreeSet<String>,
    pub health: Health,
    pub damage: Damage,
    pub clocks: ShardClocks,
    /// The zones and nodes that hold a majority of one of its shards.
    pub majorities: BTreeSet<FailureDomain>,
    pub notes: Vec<String>,
    pub usage: v1::TableUsage,
}

impl Census {
    pub fn nodes(&self) -> &Nodes {
        &self.nodes
    }

    /// Takes the nodes that stores have reported. A store that is not named keeps its last node.
    pub fn set_nodes<'a>(&mut self, nodes: impl Iterator<Item = (u64, &'a str)>) {
        for (id, node) in nodes {
            if self.nodes.get(&id).is_none_or(|known| known != node) {
                self.nodes.insert(id, node.to_owned());
                self.moved.insert(id);
            }
        }
    }

    /// Gives the number of tables that it has looked at.
    pub fn update(&mut self, view: &View<'_>) -> usize {
        let era = |state: &State| (state.cluster().incarnation, state.cluster().level);
        if era(view.state) != era(&self.state) {
            *self = Self { nodes: std::mem::take(&mut self.nodes), ..Self::default() };
        }
        let (shards, tables) = self.changes(view);
        for id in shards {
            match replica_problems(view, id) {
                none if none.is_empty() => self.replica_problems.remove(&id),
                problems => self.replica_problems.insert(id, problems),
            };
        }
        for id in &tables {
            self.tables.remove(id);
            self.system_tables.remove(id);
            if let Some(table) =
                view.state.table(*id).filter(|table| table.state() != TableState::TableDeleted)
            {
                let counted = Counted::of(view, table, &self.nodes);
                let kind = if counted.usage.is_system { &mut self.system_tables } else { &mut self.tables };
                kind.insert(*id, counted);
            }
        }
        (self.state, self.observations) = (view.state.clone(), view.observations.clone());
        tables.len()
    }

    /// Shards and tables.
    fn changes(&mut self, view: &View<'_>) -> (BTreeSet<u64>, BTreeSet<u64>) {
        let changed = view.state.changed_since(&self.state);
        let condition =
            |id| (id, view.disk_trouble(id) == v1::DiskTrouble::Stalled, view.unreachable_from(id).collect());
        let fresh: BTreeSet<_> = view
            .state
            .stores()
            .map(|store| store.store_id)
            .filter(|id| view.is_fresh(*id))
            .map(condition)
            .collect();
        let mut shards = BTreeSet::from_iter(view.observations.shards_changed_since(&self.observations));
        shards.extend(changed.shards);
        for id in fresh
            .symmetric_difference(&self.fresh)
            .map(|(id, ..)| id)
            .chain(&changed.stores)
            .chain(&self.moved)
        {
            let listed = view.state.shards_on(*id).map(|record| &record.shard);
            let reports = view.observations.store(*id).into_iter().flat_map(|seen| seen.replicas.values());
            shards.extend(listed.chain(reports.map(|r| &r.shard)).flatten().map(|shard| shard.shard_id));
        }
        self.fresh = fresh;
        self.moved.clear();
        let records = shards.iter().filter_map(|id| view.state.shard(*id).or_else(|| self.state.shard(*id)));
        let of_shards = records.filter_map(|record| Some(record.shard.as_ref()?.table_id));
        let of_tenants = view.state.default_quotas_changed_since(&self.state);
        let tables = of_shards.chain(changed.tables).chain(of_tenants).collect();
        // A tombstone can end a problem, and is no record.
        shards.extend(self.replica_problems.keys());
        (shards, tables)
    }
}

impl Counted {
    fn of(view: &View<'_>, table: &v1::TableRecord, nodes: &Nodes) -> Self {
        let (health, usage) = (health(view, table), Usage::of(view, table));
        // No problem: a roll need not wait for a restore.
        let restoring =
            restoring::backup_of(table).map(|id| format!("table {}: {}", table.name, restoring::words(&id)));
        Self {
            class: table.store_cluster.clone(),
            classes_left: classes_left(view, table),
            damage: Damage::of(view, table, &health),
            clocks: ShardClocks::of(view, table.table_id),
            majorities: placement::majorities(view, table, nodes),
            notes: restoring.into_iter().chain(usage.notes(view, table)).collect(),
            usage: usage.into_row(view, table, &health),
            health,
        }
    }
}

fn classes_left(view: &View<'_>, table: &v1::TableRecord) -> BTreeSet<String> {
    let shards = undb_meta::migration::under_way(table).map(|_| view.table_shards(table.table_id));
    let replicas =
        shards.into_iter().flatten().flat_map(|record| &record.shard).flat_map(|shard| &shard.replicas);
    let classes =
        replicas.filter_map(|replica| view.state.store(replica.store_id)).map(|store| &store.store_cluster);
    classes.filter(|class| **class != table.store_cluster).cloned().collect()
}

/// Replicas that do not serve, and those that nobody knows: never deleted because a record is missing.
fn replica_problems(view: &View<'_>, shard_id: u64) -> Vec<String> {
    let is_unknown = view.state.shard(shard_id).is_none() && !view.state.is_purged(shard_id);
    let mut problems = Vec::new();
    for (store_id, report) in view.observations.reports_of(shard_id).filter(|(id, _)| view.is_fresh(*id)) {
        let replica = format!("store {store_id}: replica {}", report.replica_id);
        if !report.fault.is_empty() {
            problems.push(format!("{replica} of shard {shard_id} does not serve: {}", report.fault));
        }
        if report.has_diverged {
            problems.push(format!(
                "{replica} of shard {shard_id} has acknowledged writes that the other replicas have lost; keep its \
                 disk, and see docs/operate/runbooks/restored-volume.md"
            ));
        }
        if report.is_outvoted || report.has_differing_checksums {
            let others = if report.is_outvoted { "all other replicas" } else { "another replica" };
            problems.push(format!(
                "{replica} of shard {shard_id} has different records than {others}; see \"Replicas differ\" in \
                 docs/operate/troubleshooting.md"
            ));
        }
        // The heir of a split gets its record when that is over.
        if is_unknown && !report.is_unborn {
            let has_table =
                report.shard.as_ref().is_some_and(|shard| view.state.table(shard.table_id).is_some());
            let or_delete = format!(", or delete it with `undb delete shard {shard_id} --now`");
            problems.push(format!(
                "{replica} belongs to shard {shard_id}, which is not in the metadata; it is kept, and you \
                 can examine it with `undb inspect`{}",
                if has_table { or_delete.as_str() } else { "" }
            ));
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{RngExt, SeedableRng};
    use undb_meta::plan::{Now, Settings};

    const TABLES: u64 = 40;

    /// Table `n` has shard `100 + n`, with one replica on store `1 + n % 4`.
    fn shard(table_id: u64) -> v1::Shard {
        let replica = v1::Replica {
            replica_id: 200 + table_id,
            store_id: 1 + table_id % 4,
            role: v1::Role::Voter as i32,
        };
        v1::Shard { shard_id: 100 + table_id, table_id, replicas: vec![replica], ..Default::default() }
    }

    fn table(table_id: u64, state: TableState) -> v1::TableRecord {
        let name = format!("t{table_id}");
        v1::TableRecord { table_id, name, replication: 1, state: state as i32, ..Default::default() }
    }

    fn leader(table_id: u64) -> v1::ReplicaReport {
        let (shard, replica_id) = (Some(shard(table_id)), 200 + table_id);
        v1::ReplicaReport { shard, replica_id, is_leader: true, ..Default::default() }
    }

    fn cluster() -> (State, Observations) {
        let record = |id| v1::ShardRecord { shard: Some(shard(id)), ..Default::default() };
        let store =
            |store_id: u64| v1::StoreRecord { store_id, uuid: store_id.to_string(), ..Default::default() };
        let image = v1::MetaImage {
            format_version: 1,
            tables: (1..=TABLES).map(|id| table(id, TableState::TableReady)).collect(),
            shards: (1..=TABLES).map(record).collect(),
            stores: (1..=4).map(store).collect(),
            ..Default::default()
        };
        let mut seen = Observations::new(0);
        (1..=4).for_each(|store_id| beat(&mut seen, store_id, 0));
        (State::from_image(image).expect("whole"), seen)
    }

    fn beat(seen: &mut Observations, store_id: u64, now_ms: u64) {
        let reports = (1..=TABLES).filter(|id| 1 + id % 4 == store_id).map(leader).collect();
        seen.note_report(store_id, now_ms, Settings::default().disconnected_ms, reports);
    }

    fn update(census: &mut Census, state: &State, seen: &Observations, now_ms: u64) -> usize {
        census.update(&View::new(
            state,
            seen,
            &Settings::default(),
            Now { monotonic_ms: now_ms, wall_ms: now_ms },
        ))
    }

    #[test]
    fn a_status_looks_at_the_tables_in_which_something_has_changed_and_at_no_other() {
        let ((state, mut seen), mut census) = (cluster(), Census::default());
        assert_eq!(update(&mut census, &state, &seen, 0), TABLES as usize);
        (1..=4).for_each(|store_id| beat(&mut seen, store_id, 1000));
        assert_eq!(update(&mut census, &state, &seen, 1000), 0);
        seen.note_shard(1, 104, 1000, vec![v1::ReplicaReport { is_leader: false, ..leader(4) }]);
        assert_eq!(update(&mut census, &state, &seen, 1000), 1);
        assert_eq!(census.tables.values().filter(|table| table.damage.fault.is_some()).count(), 1);
    }

    #[test]
    fn a_census_that_was_kept_says_what_a_new_one_says() {
        let ((mut state, mut seen), mut kept) = (cluster(), Census::default());
        let mut rng = rand::rngs::StdRng::seed_from_u64(1);
        for now_ms in (0..500).map(|step| step * 700) {
            let id = rng.random_range(1..=TABLES + 2);
            let (store_id, shard_id) = (1 + id % 4, 100 + id);
            match rng.random_range(0..6) {
                0 => seen.note_shard(
                    store_id,
                    shard_id,
                    now_ms,
                    vec![v1::ReplicaReport { fault: "rot".into(), ..leader(id) }],
                ),
                1 => seen.note_shard(store_id, shard_id, now_ms, Vec::new()),
                2 => {
                    let to = [TableState::TableReady, TableState::TableDeleted][rng.random_range(0..2)];
                    state.absorb(
                        now_ms + 1,
                        v1::MetaChange { tables: vec![table(id, to)], ..Default::default() },
                    );
                }
                _ => beat(&mut seen, store_id, now_ms),
            }
            let mut new = Census::default();
            for census in [&mut kept, &mut new] {
                update(census, &state, &seen, now_ms);
            }
            assert_eq!(
                (&kept.tables, &kept.replica_problems),
                (&new.tables, &new.replica_problems),
                "at {now_ms}"
            );
        }
    }
}
