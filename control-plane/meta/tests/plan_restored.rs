//! Metadata is restored from a copy that was made in the middle of splits and merges, and the stores have gone on since.

#[path = "plan_restored/rebuilt.rs"]
mod rebuilt;

use crate::world::run::Run;
use crate::world::seed_count;
use rand::RngExt;
use rand::seq::{IndexedRandom, IteratorRandom};
use undb_meta::plan::{Action, Observations, plan, plan_and_waits};
use undb_meta::{State, is_reshaping};
use undb_proto::v1::reshape_request::Step as Order;
use undb_proto::v1::reshape_shard::Step;
use undb_proto::v1::{self, meta_command::Op};

/// Few, so that shards are split again where they were merged.
const KEYS: [&str; 3] = ["f", "m", "t"];

/// In the order of their keys.
fn shards(run: &Run) -> Vec<v1::Shard> {
    let table = run.state.live_table("t").expect("there").table_id;
    run.state.table_shards(table).iter().filter_map(|record| record.shard.clone()).collect()
}

fn begin_some_change(run: &mut Run) {
    let shards = shards(run);
    let at = run.random.random_range(0..shards.len());
    let step = match shards.get(at + 1) {
        Some(right) if run.random.random_bool(0.5) => Step::BeginMerge(right.shard_id),
        _ => Step::BeginSplit((*KEYS.choose(&mut run.random).expect("some")).into()),
    };
    begin(run, shards[at].shard_id, step);
}

fn begin(run: &mut Run, shard_id: u64, step: Step) {
    let expected_revision = run.state.shard(shard_id).expect("there").revision;
    let op = v1::ReshapeShard { shard_id, expected_revision, by_hand: true, step: Some(step) };
    let _not_now = run.try_apply(Op::ReshapeShard(op));
}

fn cluster(seed: u64) -> Run {
    let mut run = Run::new(seed);
    (0..3).for_each(|_| _ = run.add_store());
    run.create_table("t", 1);
    run.settle(10);
    run
}

fn some_store_comes_or_goes(run: &mut Run) {
    if run.random.random_bool(0.05) {
        let victim = *run.world.stores.keys().choose(&mut run.random).expect("some");
        let is_up = run.random.random_bool(0.7);
        run.world.stores.iter_mut().for_each(|(id, store)| store.up = *id != victim || is_up);
    }
}

/// A round in which some merges stop behind their freeze, and so many orders to destroy are lost.
fn bad_round(run: &mut Run, lost_percent: u32) {
    run.hear();
    for task in plan(&run.state, &run.seen, &run.settings, run.now()) {
        match &task.action {
            Action::DestroyReplica { .. } if run.random.random_ratio(lost_percent, 100) => {}
            Action::OrderReshape {
                request: v1::ReshapeRequest { step: Some(Order::Merge(order)), .. },
                ..
            } if run.random.random_bool(0.3) => {
                run.world.freeze(order);
            }
            _ => run.execute(task),
        }
    }
}

fn good_round(run: &mut Run) {
    run.hear();
    for task in plan(&run.state, &run.seen, &run.settings, run.now()) {
        match task.action {
            // Another shard of this plan may have taken its keys.
            Action::PutShard { record } => {
                _ = run.try_apply(Op::PutShards(v1::PutShards { shards: vec![record] }))
            }
            Action::Balance(op) => _ = run.try_apply(Op::Balance(op)),
            Action::PlaceReplicas { ref record, .. } if !run.state.shards().any(|now| now == record) => {}
            _ => run.execute(task),
        }
    }
}

fn restore(run: &mut Run, copy: State) {
    let (cluster, seen_revision) = (run.state.cluster().clone(), run.state.revision());
    (run.state, run.seen) = (copy, Observations::new(run.now_ms));
    let (seen_incarnation, seen_id) = (cluster.incarnation, cluster.next_id - 1);
    run.apply(Op::RaiseIncarnation(v1::RaiseIncarnation {
        seen_incarnation,
        seen_id,
        seen_revision,
        seen_control_lease: 1,
    }));
}

/// What is wrong in the end, if anything; and whether the copy was from the middle of a change.
fn outcome(seed: u64) -> (Option<String>, bool) {
    let mut run = cluster(seed);
    let go_on = |run: &mut Run, rounds_max: u32| {
        for _ in 0..run.random.random_range(1..rounds_max) {
            some_store_comes_or_goes(run);
            bad_round(run, if seed.is_multiple_of(2) { 100 } else { 20 });
            begin_some_change(run);
        }
    };
    go_on(&mut run, 25);
    let copy = run.state.clone();
    let is_midway = copy.shards().any(is_reshaping);
    go_on(&mut run, 40);
    restore(&mut run, copy);
    (wrong_after(&mut run, 20, 80, |_| true), is_midway)
}

/// What is wrong during or after so many rounds, in the first of which stores come and go. Only shards that `may_serve` count.
fn wrong_after(run: &mut Run, restless: u32, rounds: u32, may_serve: impl Fn(u64) -> bool) -> Option<String> {
    for round in 0..rounds {
        if round < restless {
            some_store_comes_or_goes(run);
        } else {
            run.world.stores.values_mut().for_each(|store| store.up = true);
        }
        good_round(run);
        if run.world.has_two_owners() {
            return Some("a key is served twice".into());
        }
    }
    let is_served = |shard: &v1::Shard| {
        let group = run.world.groups.get(&shard.shard_id).filter(|_| may_serve(shard.shard_id));
        group.is_some_and(|g| g.shard == *shard && g.leader != 0)
            && !run.world.frozen.contains(&shard.shard_id)
    };
    let unserved = shards(run).into_iter().find(|shard| !is_served(shard));
    (run.world.violations.first().cloned())
        .or(run.state.shards().any(is_reshaping).then(|| "a change is planned for ever".into()))
        .or(unserved.map(|shard| format!("shard {} is not served as metadata has it", shard.shard_id)))
}

/// More of them: `UNDB_RESTORES=20000`.
#[test]
fn metadata_from_the_middle_of_a_split_or_merge_leaves_no_key_frozen_destroyed_or_served_twice() {
    let seeds =
        std::env::var("UNDB_RESTORES").ok().and_then(|n| n.parse().ok()).unwrap_or(seed_count(40, 150));
    let (mut wrong, mut midway) = (Vec::new(), 0);
    for seed in 0..seeds {
        let (found, is_midway) = outcome(seed);
        wrong.extend(found.map(|found| format!("seed {seed}: {found}")));
        midway += u64::from(is_midway);
    }
    assert!(wrong.is_empty(), "{} of {seeds}: {wrong:#?}", wrong.len());
    assert!(midway > seeds / 2, "{midway} copies were from the middle of a change");
}

#[test]
fn a_frozen_shard_stays_so_while_a_store_is_unheard_that_may_have_its_keys() {
    let mut run = cluster(1);
    let (left, far) = (shards(&run)[0].shard_id, run.add_store());
    run.store(far).up = false;
    let change = |run: &mut Run, step: Step| {
        begin(run, left, step);
        let copy = run.state.clone();
        (0..12).for_each(|_| bad_round(run, 100));
        copy
    };
    change(&mut run, Step::BeginSplit("m".into()));
    let right = shards(&run)[1].shard_id;
    let copy = change(&mut run, Step::BeginMerge(right));
    change(&mut run, Step::BeginSplit("m".into()));
    // The new shard has moved to where nobody hears of it.
    let heir = shards(&run)[1].shard_id;
    assert_ne!(heir, right);
    run.world.stores.values_mut().for_each(|store| store.replicas.retain(|_, shard_id| *shard_id != heir));
    restore(&mut run, copy);
    (0..20).for_each(|_| good_round(&mut run));
    assert!(!run.world.has_two_owners());
    let waits = plan_and_waits(&run.state, &run.seen, &run.settings, run.now()).waits;
    assert!(waits.iter().any(|wait| (wait.shard_id, wait.store_id) == (right, far)), "{waits:?}");
}
