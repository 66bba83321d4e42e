//! The real planner changes members while the real gate lets stores stop. Orders come late, and one worker plans on
//! metadata that it has stopped hearing of. No store fails by itself, so whatever is down was allowed to be.

use crate::world;
use crate::world::run::Run;
use crate::world::seed_count;
use rand::RngExt;
use rand::seq::IteratorRandom;
use std::collections::{BTreeMap, BTreeSet};
use undb_meta::State;
use undb_meta::gate::{self, Decision, Inquiry, Question, Step};
use undb_meta::plan::{Action, Task, plan};
use undb_proto::v1::{self, DisruptionKind, DisruptionPhase as Phase, Role, meta_command::Op};

struct Cluster {
    run: Run,
    /// What the worker that is cut off knows.
    stale: State,
    /// Changes of members that are on their way.
    orders: Vec<Task>,
    counts: BTreeMap<&'static str, usize>,
}

impl Cluster {
    fn new(seed: u64, shards: u32) -> Self {
        let mut run = Run::new(seed);
        (0..6).for_each(|_| _ = run.add_store());
        run.create_table("t", shards);
        run.settle(10);
        Cluster { stale: run.state.clone(), run, orders: Vec::new(), counts: BTreeMap::new() }
    }

    fn chance(&mut self, percent: u32) -> bool {
        self.run.random.random_ratio(percent, 100)
    }

    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    fn a_person_wants_something(&mut self) {
        let run = &mut self.run;
        let [from_store_id, to_store_id] =
            [(); 2].map(|()| *run.world.stores.keys().choose(&mut run.random).expect("some"));
        let shard_id = *run.world.groups.keys().choose(&mut run.random).expect("some");
        match run.random.random_range(0..100) {
            ..3 => self.change_factor(),
            3..20 => _ = run.try_apply(Op::StartMove(v1::StartMove { shard_id, from_store_id, to_store_id })),
            _ => {}
        }
    }

    /// From 3 to 5, or back.
    fn change_factor(&mut self) {
        let table = self.run.state.live_table("t").expect("there").clone();
        let (expected_revision, replication) = (table.revision, 8 - table.replication);
        let table = Some(v1::TableRecord { replication, ..table });
        let _not_now = self.run.try_apply(Op::MoveTable(v1::MoveTable {
            table,
            expected_revision,
            ..Default::default()
        }));
    }

    fn workers_plan(&mut self) {
        if self.chance(10) {
            self.stale = self.run.state.clone();
        }
        let is_change = |task: &Task| matches!(task.action, Action::ChangeMembers { .. });
        let is_on = |record: &v1::ShardRecord, store_id| {
            record.shard.iter().flat_map(|s| &s.replicas).any(|r| r.store_id == store_id)
        };
        let run = &mut self.run;
        self.orders
            .extend(plan(&self.stale, &run.seen, &run.settings, run.now()).into_iter().filter(is_change));
        for task in plan(&run.state, &run.seen, &run.settings, run.now()) {
            match &task.action {
                Action::ChangeMembers { .. } => self.orders.push(task),
                // A move whose copy a higher factor has taken. Metadata refuses it, and the same plan ends the move.
                Action::PlaceReplicas { record, stores, .. } if is_on(record, stores[0]) => {}
                // What a table says of itself may be overtaken by its migration, and is of no concern here.
                Action::SetTable { .. } => {}
                _ => run.execute(task),
            }
        }
        self.orders.dedup();
    }

    fn orders_arrive(&mut self) {
        for order in std::mem::take(&mut self.orders) {
            if !self.chance(15) {
                self.orders.push(order);
                continue;
            }
            let before = self.voters();
            self.run.execute(order);
            if self.voters() != before {
                self.count("cut over");
            }
        }
    }

    /// The stores of each group's voters.
    fn voters(&self) -> Vec<BTreeSet<u64>> {
        let voters = |group: &world::Group| {
            group.shard.replicas.iter().filter(|r| r.role() == Role::Voter).map(|r| r.store_id).collect()
        };
        self.run.world.groups.values().map(voters).collect()
    }

    fn ask(&self, question: &Question) -> Option<v1::GateDecision> {
        let (run, settings) = (&self.run, gate::Settings::default());
        let mut inquiry = Inquiry::new(question, run.now_ms - 250);
        for (calls, at_ms) in
            [Inquiry::first_calls, Inquiry::second_calls].into_iter().zip([run.now_ms - 250, run.now_ms])
        {
            for call in calls(&inquiry, &run.state).iter().filter(|call| run.world.stores[&call.store_id].up)
            {
                let replicas = run.world.reports(call.store_id);
                let answer = v1::ListReplicasResponse { replicas, ..Default::default() };
                inquiry.note(&run.state, &settings, call, at_ms, &answer);
            }
        }
        match gate::decide(&run.state, inquiry.observations(), &settings, run.now(), question) {
            Decision::Granted(decision) => Some(decision),
            Decision::Denied(_) => None,
        }
    }

    fn somebody_asks_for_a_lease(&mut self) {
        let count = self.run.random.random_range(1..=2);
        let stores = self.run.world.stores.keys().copied().sample(&mut self.run.random, count);
        self.acquire(stores);
    }

    fn acquire(&mut self, stores: Vec<u64>) {
        let (kind, step) = (DisruptionKind::Restart, Step::Acquire);
        let decision = self.ask(&Question { kind, stores: stores.iter().copied().collect(), step });
        if decision.is_none() {
            return;
        }
        if self.run.world.groups.values().any(|group| {
            let replicas = &group.shard.replicas;
            replicas.iter().any(|r| r.role() == Role::Learner)
                && replicas.iter().any(|r| stores.contains(&r.store_id))
        }) {
            self.count("lease in the middle of a move");
        }
        let (kind, holder) = (kind as i32, self.run.now_ms.to_string());
        let op = v1::AcquireDisruption {
            kind,
            stores,
            holder,
            ttl_ms: 600_000,
            max_duration_ms: 600_000,
            decision,
        };
        self.run.apply(Op::AcquireDisruption(op));
    }

    fn holders_act(&mut self) {
        for lease in self.run.state.disruption_leases().cloned().collect::<Vec<_>>() {
            let (lease_id, token) = (lease.lease_id, lease.token);
            let (phase, decision) = match lease.phase() {
                Phase::Draining => match self.ask(&Question::stop(&lease)) {
                    // A cut-over behind the grant may have put a quorum on its stores: it never gets its yes, and the
                    // operator gives it back.
                    None if self.run.now_ms > lease.granted_at_ms + 20_000 => {
                        self.run.apply(Op::ReleaseDisruption(v1::ReleaseDisruption {
                            lease_id,
                            token,
                            ..Default::default()
                        }));
                        continue;
                    }
                    None => continue,
                    decision => (Phase::SafeToStop, decision),
                },
                Phase::SafeToStop if self.chance(30) => (Phase::Stopped, None),
                Phase::Stopped if self.chance(50) => (Phase::CatchingUp, None),
                Phase::CatchingUp => {
                    let (proven_up, decision) =
                        (lease.stores, Some(gate::granted(&self.run.state, self.run.now())));
                    self.run.apply(Op::ReleaseDisruption(v1::ReleaseDisruption {
                        lease_id,
                        token,
                        proven_up,
                        decision,
                    }));
                    continue;
                }
                _ => continue,
            };
            lease.stores.iter().for_each(|id| self.run.store(*id).up = phase != Phase::Stopped);
            let op = v1::RenewDisruption { lease_id, token, ttl_ms: 600_000, phase: phase as i32, decision };
            self.run.apply(Op::RenewDisruption(op));
            if phase == Phase::SafeToStop {
                self.count("stopped");
            }
        }
    }

    fn assert_quorums(&self, seed: u64) {
        let may_stop =
            |lease: &&v1::DisruptionLease| matches!(lease.phase(), Phase::SafeToStop | Phase::Stopped);
        let leases = self.run.state.disruption_leases().filter(may_stop);
        let gone: BTreeSet<u64> = leases.flat_map(|lease| lease.stores.clone()).collect();
        for voters in self.voters() {
            let left = voters.difference(&gone).count();
            assert!(left > voters.len() / 2, "seed {seed}: voters on {voters:?}, and {gone:?} may stop");
        }
    }
}

/// More of them: `UNDB_GATE_WORLDS=2000`.
#[test]
fn no_change_of_members_however_late_takes_the_quorum_that_a_lease_counts_on() {
    let mut counts = BTreeMap::new();
    for seed in
        0..std::env::var("UNDB_GATE_WORLDS").ok().and_then(|n| n.parse().ok()).unwrap_or(seed_count(10, 40))
    {
        let mut cluster = Cluster { counts, ..Cluster::new(seed, 2) };
        for _ in 0..300 {
            cluster.run.hear();
            cluster.a_person_wants_something();
            cluster.workers_plan();
            cluster.orders_arrive();
            cluster.holders_act();
            if cluster.chance(20) {
                cluster.somebody_asks_for_a_lease();
            }
            cluster.assert_quorums(seed);
        }
        let calm_ms = cluster.run.now_ms;
        for _ in 0..60 {
            cluster.run.hear();
            cluster.workers_plan();
            std::mem::take(&mut cluster.orders).into_iter().for_each(|order| cluster.run.execute(order));
            cluster.holders_act();
        }
        let state = &cluster.run.state;
        assert_eq!(
            (
                state.replica_moves().find(|moved| moved.started_at_ms <= calm_ms),
                state.disruption_leases().next()
            ),
            (None, None),
            "seed {seed}: all ends"
        );
        counts = cluster.counts;
    }
    let all = ["cut over", "lease in the middle of a move", "stopped"];
    assert!(
        all.iter().all(|what| counts.get(what).is_some_and(|count| *count > seed_count(2, 10) as _)),
        "{counts:?}"
    );
}

#[test]
fn of_five_voters_that_are_about_to_be_three_one_may_stop_and_not_two() {
    for (asked, granted) in [(1, 1), (2, 0)] {
        let mut cluster = Cluster::new(1, 1);
        cluster.change_factor();
        cluster.run.settle(30);
        assert_eq!(cluster.voters()[0].len(), 5);
        cluster.change_factor();
        for _ in 0..10 {
            cluster.run.hear();
            cluster.workers_plan();
        }
        let order = cluster.orders.pop().expect("the cut-over is on its way");
        let Action::ChangeMembers { store_id: leading, replicas, .. } = &order.action else {
            panic!("{order:?}")
        };
        cluster.acquire(replicas.iter().map(|r| r.store_id).filter(|id| id != leading).take(asked).collect());
        cluster.run.hear();
        cluster.holders_act();
        cluster.run.execute(order);
        assert_eq!(cluster.voters()[0].len(), 3);
        cluster.assert_quorums(1);
        assert_eq!(cluster.counts.get("stopped").copied().unwrap_or(0), granted);
    }
}
