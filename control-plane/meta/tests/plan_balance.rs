//! Replicas, bytes, leaders and load become even, shards are spread, and then nothing moves.

use crate::world::run::Run;
use crate::world::seed_count;
use crate::world::weighed::Weighed;
use rand::RngExt;
use std::collections::BTreeSet;
use undb_meta::plan::{Action, Observations, View, balance_of_shard, balance_of_store, first_shards};
use undb_meta::{RollGroup, State, roll_group};
use undb_proto::v1::{self, DisruptionKind, DisruptionPhase, MoveCause, Role, StoreState, meta_command::Op};

const MIB: u64 = 1 << 20;

/// From the least to the most, in percent of the least.
fn spread(amounts: &[u64]) -> u64 {
    let (least, most) = (amounts.iter().min().expect("some"), amounts.iter().max().expect("some"));
    (most - least) * 100 / least.max(&1)
}

fn gap(amounts: &[u64]) -> u64 {
    amounts.iter().max().expect("some") - amounts.iter().min().expect("some")
}

impl Weighed {
    /// A table whose shards have 50 to 100 MiB, as after splits.
    fn filled(seed: u64, zones: &[&str], shards: u32) -> Self {
        let mut cluster = Self::new(seed, zones);
        for id in cluster.create_table("t", shards) {
            let bytes = cluster.run.random.random_range(50 * MIB..100 * MIB);
            cluster.bytes.insert(id, bytes);
        }
        cluster
    }

    fn lease(&mut self, store_id: u64, ttl_ms: u64) -> v1::DisruptionLease {
        let op = v1::AcquireDisruption {
            kind: DisruptionKind::Restart as i32,
            stores: vec![store_id],
            holder: "roll".into(),
            ttl_ms,
            max_duration_ms: 3_600_000,
            decision: self.decision(&[store_id]),
        };
        self.run.apply(Op::AcquireDisruption(op)).disruption_lease.expect("granted")
    }

    fn decision(&self, _stores: &[u64]) -> Option<v1::GateDecision> {
        Some(v1::GateDecision {
            revision: self.run.state.revision(),
            at_ms: self.run.now_ms,
            ..Default::default()
        })
    }

    fn release(&mut self, lease: &v1::DisruptionLease) {
        let v1::DisruptionLease { lease_id, token, .. } = *lease;
        let phase = DisruptionPhase::CatchingUp as i32;
        self.run.apply(Op::RenewDisruption(v1::RenewDisruption {
            lease_id,
            token,
            ttl_ms: 5_000,
            phase,
            ..Default::default()
        }));
        let (proven_up, decision) = (lease.stores.clone(), self.decision(&lease.stores));
        self.run.apply(Op::ReleaseDisruption(v1::ReleaseDisruption { lease_id, token, proven_up, decision }));
    }

    /// Shards with two replicas that restart together.
    fn crowded(&self) -> usize {
        let groups = |id: &u64| {
            self.stores_of(*id).into_iter().map(|s| roll_group(&self.run.state, s)).collect::<BTreeSet<_>>()
        };
        self.shards().iter().filter(|id| groups(id).len() < 3).count()
    }

    fn assert_quiet(&mut self, seed: u64) {
        assert_eq!(self.moved_in(400), 0, "seed {seed}: {:?}", self.moves.last());
        self.run.assert_settled(seed);
    }

    fn view(&self) -> View<'_> {
        View::new(&self.run.state, &self.run.seen, &self.run.settings, self.run.now())
    }
}

#[test]
fn a_dozen_shards_on_three_stores_are_even_on_five_within_a_minute() {
    for seed in 0..seed_count(3, 12) {
        let zones = if seed % 2 == 0 { [""; 5] } else { ["a", "b", "c", "d", "e"] };
        let mut cluster = Weighed::filled(seed, &zones[..3], 12);
        cluster.run.settings.leader_cooldown_ms = 1000;
        zones[3..].iter().for_each(|zone| _ = cluster.add_store(zone));
        cluster.settle(75);
        assert!(spread(&cluster.bytes_by_store()) <= 15, "seed {seed}: {:?}", cluster.bytes_by_store());
        assert!(cluster.moves.len() <= 22, "seed {seed}: 14 are needed, {} were made", cluster.moves.len());
        cluster.settle(30);
        cluster.assert_quiet(seed);
    }
}

#[test]
fn a_new_store_gets_its_share_of_large_shards_of_empty_ones_and_of_leaders_and_nothing_moves_twice() {
    let mut cluster = Weighed::filled(1, &[""; 3], 20);
    cluster.create_table("empty", 40);
    let new = cluster.add_store("");
    cluster.settle(5);
    assert!(!cluster.moves.is_empty(), "at once");
    cluster.settle(400);
    assert!(spread(&cluster.bytes_by_store()) <= 10, "{:?}", cluster.bytes_by_store());
    assert!(gap(&cluster.held(|_| 1)) <= 3 && gap(&cluster.led(|_| 1)) <= 2, "{:?}", cluster.held(|_| 1));
    assert!(cluster.moves.iter().all(|m| m.from_store_id != new), "{:?}", cluster.moves);
    cluster.assert_quiet(1);
}

#[test]
fn balance_ends_whatever_step_control_dies_at() {
    for seed in 0..seed_count(1, 4) {
        let mut cluster = Weighed::filled(seed, &[""; 3], 16);
        cluster.add_store("");
        for _ in 0..60 {
            let seconds = cluster.run.random.random_range(1..5);
            cluster.settle(seconds);
            (cluster.run.seen, cluster.agenda) = (Observations::new(cluster.run.now_ms), Default::default());
        }
        cluster.settle(400);
        assert!(spread(&cluster.bytes_by_store()) <= 12, "seed {seed}: {:?}", cluster.bytes_by_store());
        cluster.assert_quiet(seed);
    }
}

#[test]
fn a_table_of_one_copy_is_balanced_too() {
    let mut cluster = Weighed::new(2, &[""]);
    let first_id = cluster.run.apply(Op::AllocateIds(v1::AllocateIds { count: 7 })).first_id;
    let table = v1::TableRecord {
        table_id: first_id,
        name: "one".into(),
        replication: 1,
        store_cluster: undb_meta::DEFAULT_NAME.into(),
        options: Some(v1::TableOptions::default()),
        ..Default::default()
    };
    let shards = first_shards(first_id, first_id + 1, &undb_types::hash_split_points(6));
    cluster.run.apply(Op::CreateTable(v1::CreateTable { table: Some(table), shards }));
    cluster.settle(10);
    cluster.add_store("");
    cluster.settle(60);
    assert_eq!((cluster.held(|_| 1), cluster.moves.len()), (vec![3, 3], 3));
    assert_eq!(cluster.run.world.violations, [""; 0]);
}

#[test]
fn a_disk_twice_as_large_gets_twice_the_bytes_and_a_nearly_full_one_none() {
    let mut cluster = Weighed::filled(3, &[""; 6], 40);
    let (large, full) = (cluster.add_store(""), cluster.add_store(""));
    cluster.capacity = cluster.stores().into_iter().map(|id| (id, 10_000 * MIB)).collect();
    cluster.capacity.extend([(large, 20_000 * MIB), (full, 50 * MIB)]);
    cluster.settle(500);
    let bytes = cluster.bytes_by_store();
    assert!(bytes[6] > bytes[0] * 3 / 2 && bytes[7] == 0, "{bytes:?}");
    cluster.assert_quiet(3);
}

#[test]
fn no_store_sends_or_receives_more_than_its_budget_also_when_two_workers_decide_at_once() {
    let mut cluster = Weighed::filled(4, &[""; 3], 30);
    let new = cluster.add_store("");
    let mut most = 0;
    for _ in 0..30 {
        cluster.second();
        most = most.max(cluster.run.state.replica_moves().count());
    }
    assert_eq!(most, 2);
    while cluster.run.state.replica_moves().count() < 2 {
        cluster.second();
    }
    let is_free =
        |id: &u64| !cluster.stores_of(*id).contains(&new) && cluster.run.state.replica_move(*id).is_none();
    let shard_id = cluster.shards().into_iter().find(is_free).expect("one is");
    let shard_revision = cluster.run.state.shard(shard_id).expect("there").revision;
    let third = v1::Balance { shard_id, shard_revision, ..cluster.moves[0] };
    let refused = cluster.run.try_apply(Op::Balance(third)).expect_err("the other worker was first");
    assert!(refused.message.contains(&format!("2 are moving to store {new}")), "{refused}");
}

#[test]
fn a_new_store_of_one_zone_takes_only_from_that_zone() {
    let mut cluster = Weighed::filled(5, &["a", "b", "c"], 20);
    let first = cluster.stores()[0];
    cluster.add_store("a");
    cluster.settle(200);
    assert!(cluster.moves.iter().all(|m| m.from_store_id == first) && cluster.crowded() == 0);
    let bytes = cluster.bytes_by_store();
    assert!(spread(&[bytes[0], bytes[3]]) <= 15, "{bytes:?}");
    cluster.assert_quiet(5);
}

#[test]
fn shards_that_were_made_while_a_zone_was_away_are_spread_when_it_is_back() {
    let mut cluster = Weighed::new(6, &["a", "a", "b", "b", "c"]);
    let away = cluster.stores()[4];
    cluster.run.store(away).up = false;
    cluster.settle(25);
    cluster.create_table("t", 10);
    assert_eq!(cluster.crowded(), 10);
    cluster.run.store(away).up = true;
    cluster.settle(200);
    assert_eq!(cluster.crowded(), 0);
    assert_eq!(cluster.moves[0].why.expect("said").cause(), MoveCause::Zone);
    cluster.assert_quiet(6);
}

#[test]
fn without_zones_there_are_ten_roll_groups_and_no_shard_has_two_replicas_in_one() {
    let mut cluster = Weighed::filled(7, &[""; 14], 40);
    let groups = |cluster: &Weighed| -> Vec<RollGroup> {
        cluster.stores().iter().map(|id| roll_group(&cluster.run.state, *id)).collect()
    };
    let before = groups(&cluster);
    assert_eq!(before.iter().collect::<BTreeSet<_>>().len(), 10);
    let (drained, lost) = (cluster.stores()[1], cluster.stores()[5]);
    cluster.run.set(drained, StoreState::StoreDraining);
    cluster.run.store(lost).up = false;
    (0..3).for_each(|_| _ = cluster.add_store(""));
    for _ in 0..50 {
        cluster.settle(5);
        let is_whole = |id: &u64| cluster.stores_of(*id).len() == 3;
        assert!(!cluster.shards().iter().all(is_whole) || cluster.crowded() == 0);
    }
    assert_eq!(cluster.crowded(), 0);
    cluster.run.set(drained, StoreState::StoreRemoved);
    assert_eq!(groups(&cluster)[..14], before, "no store changes its group");
}

/// As the version before leaves it.
fn without_level(state: &State) -> State {
    let mut image = state.image();
    image.cluster = image.cluster.map(|cluster| v1::ClusterRecord { level: 0, level_coming: 0, ..cluster });
    State::from_image(image).expect("whole")
}

#[test]
fn roll_groups_are_given_and_mended_when_a_cluster_of_the_first_release_is_raised() {
    let mut run = Run::new(8);
    run.state = without_level(&run.state);
    let mut cluster = Weighed::of(run, &[""; 13]);
    cluster.create_table("t", 13);
    // Numbers that are 10 apart make one group.
    let stores = cluster.stores();
    let is_on = |id: &u64, store| cluster.stores_of(*id).contains(store);
    let shard_id = cluster
        .shards()
        .into_iter()
        .find(|id| is_on(id, &stores[0]) && !is_on(id, &stores[10]))
        .expect("one");
    let from_store_id = cluster.stores_of(shard_id).into_iter().find(|id| *id != stores[0]).expect("three");
    cluster.run.apply(Op::StartMove(v1::StartMove { shard_id, from_store_id, to_store_id: stores[10] }));
    cluster.add_store("");
    assert!(
        cluster.run.state.stores().all(|store| store.roll_group == 0)
            && cluster.run.state.image().format_version == 1
    );
    let raise =
        |stores: Vec<u64>| Op::RaiseLevel(v1::RaiseLevel { level: undb_types::LEVEL, stores, kept: true });
    assert!(cluster.run.try_apply(raise(stores)).is_err(), "a store has come that was not asked");
    cluster.run.apply(raise(cluster.stores()));
    assert_eq!(cluster.run.state.image().format_version, 6, "older builds refuse it");
    cluster.settle(400);
    assert!(cluster.crowded() == 0 && gap(&cluster.held(|_| 1)) <= 1, "{:?}", cluster.held(|_| 1));
}

#[test]
fn the_shard_with_fewest_copies_is_repaired_first_and_a_drain_waits() {
    let mut cluster = Weighed::new(9, &[""; 4]);
    cluster.run.settings.balance_moves_per_store_max = 0;
    cluster.create_table("t", 12);
    cluster.run.settings.moves_per_store_max = 1;
    let stores = cluster.stores();
    // Its store has lost the replica of the last shard only; the drain wants all others moved.
    let is_on = |id: &u64| {
        cluster.stores_of(*id).contains(&stores[0]) && !cluster.stores_of(*id).contains(&stores[3])
    };
    let hurt = cluster.shards().into_iter().rfind(is_on).expect("one");
    let follower = cluster
        .stores_of(hurt)
        .into_iter()
        .find(|id| *id != cluster.leader_of(hurt) && *id != stores[0])
        .expect("one");
    cluster.run.store(follower).replicas.retain(|_, shard_id| *shard_id != hurt);
    cluster.run.set(stores[0], StoreState::StoreDraining);
    cluster.second();
    let placed = cluster.plan.tasks.iter().find_map(|task| match &task.action {
        Action::PlaceReplicas { record, stores: to, .. } if to[0] == stores[3] => record.shard.as_ref(),
        _ => None,
    });
    assert_eq!(placed.map(|shard| shard.shard_id), Some(hurt));
}

#[test]
fn a_lease_ends_the_moves_of_its_shards_and_none_begins_until_it_is_over() {
    let mut cluster = Weighed::filled(10, &[""; 3], 20);
    cluster.add_store("");
    cluster.settle(2);
    assert!(cluster.run.state.shards_with_learner().count() > 0);
    let lease = cluster.lease(cluster.stores()[0], 600_000);
    let begun = cluster.moves.len();
    cluster.settle(3);
    assert_eq!(
        (cluster.run.state.replica_moves().count(), cluster.run.state.shards_with_learner().count()),
        (0, 0)
    );
    cluster.settle(100);
    assert_eq!(cluster.moves.len(), begun);
    let said =
        balance_of_store(&cluster.view(), cluster.run.state.store(cluster.stores()[3]).expect("there"))
            .join("\n");
    assert!(said.contains("no replicas are being rebalanced now: disruption lease"), "{said}");
    let shard_revision = cluster.run.state.shard(cluster.moves[0].shard_id).expect("there").revision;
    let late = cluster.run.try_apply(Op::Balance(v1::Balance { shard_revision, ..cluster.moves[0] }));
    assert!(late.expect_err("decided just before").message.contains("is paused during disruption lease"));
    cluster.release(&lease);
    cluster.settle(300);
    assert!(spread(&cluster.bytes_by_store()) <= 10, "{:?}", cluster.bytes_by_store());
}

#[test]
fn a_move_to_a_store_that_dies_is_given_up() {
    let mut cluster = Weighed::filled(11, &[""; 3], 8);
    let new = cluster.add_store("");
    cluster.settle(2);
    cluster.run.store(new).up = false;
    cluster.settle(30);
    assert_eq!((cluster.moves.len(), cluster.run.state.replica_moves().count()), (2, 0));
    cluster.run.assert_settled(11);
}

#[test]
fn what_a_person_has_moved_stays_for_minutes_and_explain_says_why_things_move() {
    let mut cluster = Weighed::new(12, &[""; 4]);
    let shard_id = cluster.create_table("t", 1)[0];
    cluster.bytes.insert(shard_id, 100 * MIB);
    let from_store_id = cluster.stores_of(shard_id)[0];
    let to_store_id =
        cluster.stores().into_iter().find(|id| !cluster.stores_of(shard_id).contains(id)).expect("four");
    cluster.run.apply(Op::StartMove(v1::StartMove { shard_id, from_store_id, to_store_id }));
    cluster.settle(20);
    let said = |cluster: &Weighed, id| {
        balance_of_shard(&cluster.view(), cluster.run.state.shard(id).expect("there")).join("\n")
    };
    assert!(
        said(&cluster, shard_id).contains(&format!("on store {to_store_id} is new, and stays")),
        "{}",
        said(&cluster, shard_id)
    );
    let mut cluster = Weighed::filled(12, &[""; 3], 8);
    let new = cluster.add_store("");
    cluster.settle(2);
    let moving = said(&cluster, cluster.moves[0].shard_id);
    assert!(
        moving.contains("it moves because store")
            && moving.contains(&format!("MiB, store {new} holds 0 KiB")),
        "{moving}"
    );
}

#[test]
fn leaders_leave_a_store_that_reads_make_hot_and_one_hot_shard_gets_a_store_of_its_own() {
    let mut cluster = Weighed::new(13, &[""; 3]);
    let shards = cluster.create_table("t", 12);
    let first = cluster.stores()[0];
    cluster.load =
        shards.iter().filter(|id| cluster.leader_of(**id) == first).map(|id| (*id, 3000)).collect();
    cluster.load.pop_last();
    cluster.settle(100);
    assert_eq!((cluster.load_by_store(), cluster.led(|_| 1)), (vec![3000; 3], vec![4; 3]));
    cluster.load = shards.iter().map(|id| (*id, 500)).collect();
    cluster.load.insert(shards[0], 20_000);
    let home = cluster.leader_of(shards[0]);
    cluster.settle(200);
    assert_eq!(cluster.leader_of(shards[0]), home, "it would only be hot elsewhere");
    assert_eq!(cluster.load_by_store().into_iter().max(), Some(20_000));
    cluster.assert_quiet(13);
}

#[test]
fn hot_shards_that_share_their_stores_get_followers_where_their_leaders_can_go() {
    let mut cluster = Weighed::new(14, &[""; 6]);
    let shards = cluster.create_table("t", 12);
    let crowd = cluster.stores_of(shards[0]).into_iter().collect::<BTreeSet<_>>();
    let is_there = |id: &&u64| cluster.stores_of(**id).into_iter().collect::<BTreeSet<_>>() == crowd;
    cluster.load = shards.iter().filter(is_there).map(|id| (*id, 5000)).collect();
    assert_eq!(cluster.load.len(), 6);
    cluster.settle(600);
    assert_eq!(cluster.load_by_store(), [5000; 6]);
    cluster.assert_quiet(14);
}

/// Scenario 14, pingcap/tidb-operator#4483.
#[test]
fn a_store_whose_roll_was_abandoned_gets_its_leaders_back_and_holds_up_no_balance_meanwhile() {
    let mut cluster = Weighed::filled(15, &[""; 6], 24);
    let lease = cluster.lease(cluster.stores()[0], 5_000);
    cluster.add_store("");
    cluster.settle(100);
    assert!(
        cluster.led(|_| 1)[0] == 0 && !cluster.moves.is_empty(),
        "its holder is gone, and it has expired"
    );
    cluster.release(&lease);
    cluster.settle(500);
    assert!(gap(&cluster.led(|_| 1)) <= 2, "{:?}", cluster.led(|_| 1));
    cluster.assert_quiet(15);
}

/// tikv/pd#9562. The lease only takes its leaders away, as the store itself would.
#[test]
fn a_store_that_says_its_disk_is_slow_gets_no_leaders_back_until_that_is_over() {
    let mut cluster = Weighed::filled(15, &[""; 3], 12);
    let lease = cluster.lease(cluster.stores()[0], 5_000);
    cluster.slow = cluster.stores()[..1].to_vec();
    cluster.settle(20);
    cluster.release(&lease);
    cluster.settle(300);
    assert_eq!(cluster.led(|_| 1)[0], 0);
    cluster.slow.clear();
    cluster.settle(300);
    assert!(gap(&cluster.led(|_| 1)) <= 2, "{:?}", cluster.led(|_| 1));
}

/// Scenario 16, yugabyte/yugabyte-db#21135.
#[test]
fn one_of_three_stores_is_drained_and_neither_drain_nor_balance_removes_a_replica() {
    let mut cluster = Weighed::filled(16, &[""; 3], 6);
    cluster.run.set(cluster.stores()[0], StoreState::StoreDraining);
    cluster.settle(200);
    assert_eq!((cluster.held(|_| 1), cluster.led(|_| 1)), (vec![6; 3], vec![0, 3, 3]));
    let condition = &cluster.run.state.live_table("t").expect("there").condition;
    assert!(condition.contains("has no other store"), "{condition}");
}

/// Scenario 17, yugabyte/yugabyte-db#10357.
#[test]
fn three_thousand_leaders_leave_a_drained_store_in_seconds() {
    let mut cluster = Weighed::new(17, &[""; 3]);
    let stores = cluster.stores();
    cluster.run.create_table("t", 3000);
    let mut ids = cluster.run.apply(Op::AllocateIds(v1::AllocateIds { count: 9000 })).first_id..;
    let mut shards: Vec<v1::ShardRecord> = cluster.run.state.shards().cloned().collect();
    for record in &mut shards {
        let shard = record.shard.as_mut().expect("whole");
        let voter = |(store_id, replica_id): (&u64, u64)| v1::Replica {
            replica_id,
            store_id: *store_id,
            role: Role::Voter as i32,
        };
        shard.replicas = stores.iter().zip(ids.by_ref()).map(voter).collect();
        shard
            .replicas
            .iter()
            .for_each(|r| _ = cluster.run.world.create_replica(r.store_id, shard, r.replica_id, true));
        record.bootstrapping = false;
    }
    cluster.run.apply(Op::PutShards(v1::PutShards { shards }));
    cluster.run.world.tick();
    assert_eq!(cluster.led(|_| 1), [3000, 0, 0]);
    cluster.run.set(stores[0], StoreState::StoreDraining);
    // One plan a second; control makes the next at once.
    cluster.settle(5);
    let led = cluster.led(|_| 1);
    assert!(led[0] == 0 && spread(&led[1..]) <= 5, "{led:?}");
}

/// Scenario 19, cockroachdb/cockroach#93540.
#[test]
fn nothing_moves_after_five_minutes_of_noisy_late_reports_and_a_store_that_comes_and_goes() {
    for seed in 0..seed_count(1, 4) {
        let mut cluster = Weighed::filled(seed, &[""; 5], 25);
        (cluster.noise_percent, cluster.delay_s) = (10, 30);
        cluster.run.settings.suspect_ms = 60_000;
        cluster.load =
            cluster.shards().into_iter().zip(1..).map(|(id, rank)| (id, 200 + 6000 / rank)).collect();
        let flapping = cluster.stores()[4];
        // Also for too short a time to count as disconnected.
        let away_s = if seed % 2 == 0 { 20 } else { 10 };
        let mut minutes = Vec::new();
        for _ in 0..12 {
            cluster.run.store(flapping).up = false;
            let moved = cluster.moved_in(away_s);
            cluster.run.store(flapping).up = true;
            minutes.push(moved + cluster.moved_in(60 - away_s));
        }
        assert!(minutes[..5].iter().sum::<usize>() > 0 && minutes[5..] == [0; 7], "seed {seed}: {minutes:?}");
        assert_eq!(cluster.led(|_| 1)[4], 0, "seed {seed}");
    }
}
