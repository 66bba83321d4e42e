//! Which shards and tables the next plan looks at (`scope` says what a rule may count on).
//!
//! ```text
//! state, observations --differ from the copies of the last plan--+
//! a store's standing changed: its shards ------------------------+--> changed --+
//! a time that a rule asked for has come -------------------------+              +--> one plan, of bounded size
//! a task or a wait named it, or it is half made ----------------------> open ---+
//! a few a second, one after the other, in case a rule forgot to ask --> sweep --+
//! ```
//! With 1,000 stores and 100,000 shards a plan in a quiet cluster visits each store a few times and 64 shards a second.
//! After the loss of a zone it visits 2,000 shards, those with the fewest live copies first, and says that there is more.

use super::balance::TableScan;
use super::scope::{Due, Scope};
use super::traffic::Traffic;
use super::{Lost, Now, Observations, Plan, Settings, Subject, View, plan_within};
use crate::State;
use crate::apply::replicas;
use crate::state::shard_of;
use std::collections::{BTreeMap, BTreeSet};
use undb_proto::v1::{self, Role};

/// Of one plan.
const CHANGED_MAX: usize = 1500;
/// So many of the most urgent, and as many others in turn: the first may wait for what never comes.
const OPEN_MAX: usize = 250;
const SWEEP_EVERY_MS: u64 = 1000;
const SWEEP_SHARDS: usize = 64;
const SWEEP_TABLES: usize = 16;

/// What is kept from one plan to the next. Losing it costs one look at everything.
#[derive(Debug, Default)]
pub struct Agenda {
    state: State,
    observations: Observations,
    standings: BTreeMap<u64, Standing>,
    traffic: Traffic,
    changed: Queue,
    open: Queue,
    /// The open shard whose turn is next.
    open_next: u64,
    tables: BTreeSet<u64>,
    turns: BTreeMap<&'static str, (u64, bool)>,
    table_scan: TableScan,
    times: BTreeSet<(u64, Due)>,
    time_of: BTreeMap<Due, u64>,
    sweep: Sweep,
    looked_at: usize,
    /// What concerns no table is left to the holder of the control lease.
    is_beside_holder: bool,
}

/// All that rules about shards ask of a store, which time alone can change.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Standing {
    state: i32,
    lease_phase: Option<(u64, i32)>,
    lost: Option<Lost>,
    /// While it is fresh: whether it has reported, and whether it is stopping.
    said: Option<(bool, bool)>,
    is_disconnected: bool,
    takes_more: bool,
    takes_leaders: bool,
    /// The stores to which its link is broken or was lately, and whether it is now.
    link_faults: Vec<(u64, bool)>,
    refuses_copies: bool,
}

/// Shards, those with the fewest live voters first, and of these who came first: those that change all the time must not
/// keep the others out.
#[derive(Debug, Default)]
struct Queue {
    order: BTreeSet<((usize, u64), u64)>,
    /// The rank with the number of its coming, and the table of each.
    places: BTreeMap<u64, ((usize, u64), u64)>,
    came: u64,
    count_by_table: BTreeMap<u64, usize>,
}

/// Of shards with as many live voters, what is begun is finished first: it holds the budgets that the others wait for.
#[derive(Clone, Copy)]
enum Need {
    Work,
    Waits,
}

#[derive(Debug, Default)]
struct Sweep {
    at_ms: u64,
    shard_next: u64,
    table_next: u64,
}

impl Agenda {
    /// Of a worker that does not hold the control lease. Its partitions are those of its observations.
    pub fn beside_holder() -> Self {
        Self { is_beside_holder: true, ..Self::default() }
    }

    /// What should be done about what has changed or is due. `state` and `observations` are the same as last time, changed
    /// in place or copied; others cost a look at everything.
    pub fn plan(
        &mut self,
        state: &State,
        observations: &Observations,
        settings: &Settings,
        now: Now,
    ) -> Plan {
        let view = View::new(state, observations, settings, now);
        self.note_changes(&view);
        debug_assert_eq!(self.traffic, Traffic::count(&view));
        self.note_times(&view);
        let scope = self.take_scope(&view);
        let (mut plan, scope) =
            plan_within(View::new(state, observations, settings, now), scope, &self.traffic);
        // IMPORTANT: rules that go through records of the state come past shards of other workers, and see no replica of them.
        plan.tasks.retain(|task| match due_of(&view, task.action.subject()) {
            Some(Due::Shard(id)) => view.is_ours(id),
            Some(Due::Table(id)) => observations.is_ours(id),
            _ => matches!(task.action.subject(), Subject::Replica(_)) || !self.is_beside_holder,
        });
        self.keep(&view, &plan, scope);
        (self.state, self.observations) = (state.clone(), observations.clone());
        plan
    }

    /// True when changes were left for the next plan.
    pub fn has_more(&self) -> bool {
        !self.changed.places.is_empty()
    }

    /// Shards that something is wanted of.
    pub fn open_count(&self) -> usize {
        self.open.places.len()
    }

    /// Shards that the last plan has looked at.
    pub fn looked_at(&self) -> usize {
        self.looked_at
    }

    fn note_changes(&mut self, view: &View<'_>) {
        let changed = view.state.changed_since(&self.state);
        let mut shards = view.observations.shards_changed_since(&self.observations);
        shards.extend(changed.shards.iter().chain(&changed.replica_moves));
        for table_id in changed.tables.iter().filter(|id| view.observations.is_ours(**id)) {
            shards.extend(view.state.shards_of_table(*table_id).map(|r| shard_of(r).shard_id));
        }
        // Balance has not looked at what changed meanwhile. What other rules have held is open.
        if view.state.mode() == v1::Mode::Lively && self.state.mode() != v1::Mode::Lively {
            shards.extend(view.state.shards.keys());
        }
        let mut has_news = !changed.tables.is_empty() || !changed.stores.is_empty();
        self.tables.extend(changed.tables);
        for store in view.state.stores() {
            let (id, standing) = (store.store_id, Standing::of(view, store));
            if self.standings.get(&id) != Some(&standing) {
                self.standings.insert(id, standing);
                shards.extend(view.state.shards_on(id).map(|r| shard_of(r).shard_id));
                let reports = view.observations.store(id).into_iter().flat_map(|seen| seen.replicas.values());
                shards.extend(reports.filter_map(|r| Some(r.shard.as_ref()?.shard_id)));
                has_news = true;
            }
        }
        if has_news || !shards.is_empty() {
            self.wake_rules();
        }
        shards.sort_unstable();
        shards.dedup();
        for id in shards {
            self.traffic.note(view, id);
            self.changed.put(view, id);
        }
    }

    fn wake_rules(&mut self) {
        self.turns.values_mut().for_each(|(_, has_news)| *has_news = true);
    }

    fn note_times(&mut self, view: &View<'_>) {
        while let Some((_, due)) = self.times.first().copied().filter(|(at, _)| *at <= view.now.monotonic_ms)
        {
            self.times.pop_first();
            self.time_of.remove(&due);
            match due {
                Due::Shard(id) => self.changed.put(view, id),
                Due::Table(id) => drop(self.tables.insert(id)),
                Due::WholeTable(id) => {
                    self.tables.insert(id);
                    view.state.shards_of_table(id).for_each(|r| self.changed.put(view, shard_of(r).shard_id));
                }
                Due::Rule(rule) => self.turns.entry(rule).or_default().1 = true,
            }
        }
    }

    fn take_scope(&mut self, view: &View<'_>) -> Scope {
        let mut shards: BTreeSet<u64> =
            self.changed.first(CHANGED_MAX).chain(self.open.first(OPEN_MAX)).collect();
        let later = self.open.places.range(self.open_next..).chain(self.open.places.range(..self.open_next));
        for (id, _) in later.take(OPEN_MAX) {
            shards.insert(*id);
            self.open_next = id.saturating_add(1);
        }
        let mut tables = std::mem::take(&mut self.tables);
        self.sweep.add(view, &mut shards, &mut tables);
        shards.retain(|id| view.is_ours(*id));
        tables.retain(|id| view.observations.is_ours(*id));
        for id in &shards {
            self.changed.remove(*id);
            self.open.remove(*id);
            tables.extend(view.state.shard(*id).map(|record| shard_of(record).table_id));
        }
        let is_left =
            |id: &&u64| [&self.changed, &self.open].iter().any(|q| q.count_by_table.contains_key(id));
        let in_part = tables.iter().filter(is_left).copied().collect();
        self.looked_at = shards.len();
        let (turns, table_scan) = (std::mem::take(&mut self.turns), self.table_scan);
        Scope { shards, tables, in_part, turns, table_scan, ..Scope::default() }
    }

    /// Whoever does a task may fail or leave it out, so its subject is looked at until no plan names it.
    fn keep(&mut self, view: &View<'_>, plan: &Plan, scope: Scope) {
        (self.turns, self.table_scan) = (scope.turns, scope.table_scan);
        let mut again = scope.again.into_inner();
        let half_made = scope.shards.iter().filter(|id| view.state.shard(**id).is_some_and(is_half_made));
        half_made
            .chain(plan.waits.iter().map(|w| &w.shard_id))
            .for_each(|id| self.open.put_as(view, *id, Need::Waits));
        again.extend(plan.tasks.iter().filter_map(|task| Some((due_of(view, task.action.subject())?, 0))));
        if !plan.tasks.is_empty() {
            self.wake_rules();
        }
        for (due, after_ms) in again {
            match due {
                Due::Shard(id) if after_ms == 0 => self.open.put(view, id),
                _ => self.set_time(due, view.now.monotonic_ms.saturating_add(after_ms)),
            }
        }
    }

    /// The earliest counts: then the rule asks again for what it still wants.
    fn set_time(&mut self, due: Due, at_ms: u64) {
        if self.time_of.get(&due).is_some_and(|known_ms| *known_ms <= at_ms) {
            return;
        }
        if let Some(later_ms) = self.time_of.insert(due, at_ms) {
            self.times.remove(&(later_ms, due));
        }
        self.times.insert((at_ms, due));
    }
}

fn due_of(view: &View<'_>, subject: Subject) -> Option<Due> {
    match subject {
        Subject::Shard(id) | Subject::Move(id) => Some(Due::Shard(id)),
        Subject::Replica(id) => view.state.shard_of_replica(id).map(Due::Shard),
        Subject::Table(id) => Some(Due::Table(id)),
        // The others are of rules that run in every plan.
        _ => None,
    }
}

fn is_half_made(record: &v1::ShardRecord) -> bool {
    record.bootstrapping || replicas(record).iter().any(|r| r.role() == Role::Learner)
}

impl Standing {
    fn of(view: &View<'_>, store: &v1::StoreRecord) -> Self {
        let id = store.store_id;
        let faults = view.fresh(id).into_iter().flat_map(|seen| &seen.link_faults);
        Self {
            state: store.state,
            lease_phase: view.lease(id).map(|lease| (lease.lease_id, lease.phase)),
            lost: view.lost(id),
            said: view.fresh(id).map(|seen| (seen.reported, seen.stopping)),
            is_disconnected: view.silent_ms(id) >= view.settings.disconnected_ms,
            takes_more: view.takes_more(id),
            takes_leaders: view.takes_leaders(id),
            link_faults: faults.map(|(to, fault)| (*to, fault.is_current)).collect(),
            refuses_copies: view.refuses_copies(id),
        }
    }
}

impl Queue {
    fn put(&mut self, view: &View<'_>, id: u64) {
        self.put_as(view, id, Need::Work);
    }

    fn put_as(&mut self, view: &View<'_>, id: u64, need: Need) {
        self.came += 1;
        let came = self.places.get(&id).map_or(self.came, |((_, came), _)| *came);
        self.remove(id);
        if !view.is_ours(id) {
            return;
        }
        // Nothing can be done for a shard without a leader until it has one, and then it has changed.
        let rank = |record| {
            if view.leader(id).is_some() { 2 * view.live_voters(record) + need as usize } else { usize::MAX }
        };
        let (rank, table_id) =
            view.state.shard(id).map_or((usize::MAX, 0), |r| (rank(r), shard_of(r).table_id));
        self.order.insert(((rank, came), id));
        self.places.insert(id, ((rank, came), table_id));
        *self.count_by_table.entry(table_id).or_default() += 1;
    }

    fn remove(&mut self, id: u64) {
        let Some((rank, table_id)) = self.places.remove(&id) else { return };
        self.order.remove(&(rank, id));
        match self.count_by_table.get_mut(&table_id) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.count_by_table.remove(&table_id)),
        }
    }

    fn first(&self, count: usize) -> impl Iterator<Item = u64> + '_ {
        self.order.iter().take(count).map(|(_, id)| *id)
    }
}

impl Sweep {
    fn add(&mut self, view: &View<'_>, shards: &mut BTreeSet<u64>, tables: &mut BTreeSet<u64>) {
        if view.now.monotonic_ms < self.at_ms {
            return;
        }
        self.at_ms = view.now.monotonic_ms.saturating_add(SWEEP_EVERY_MS);
        shards.extend(next_of(&view.state.shards, &mut self.shard_next, SWEEP_SHARDS));
        tables.extend(next_of(&view.state.tables, &mut self.table_next, SWEEP_TABLES));
    }
}

/// So many ids from `next` on, round the end.
fn next_of<V>(map: &crate::IdMap<V>, next: &mut u64, count: usize) -> Vec<u64> {
    let ids: Vec<u64> = map.iter_from(*next).chain(map.iter()).take(count).map(|(id, _)| *id).collect();
    *next = ids.last().map_or(0, |id| id.saturating_add(1));
    ids
}
