//! Splits and merges in a model of the stores, while control dies, stores go away and orders come late.

use crate::world::run::Run;
use crate::world::seed_count;
use bytes::Bytes;
use rand::RngExt;
use rand::seq::IteratorRandom;
use undb_meta::plan::{Action, Observations, Task, first_shards, plan, plan_and_waits};
use undb_meta::{State, is_reshaping};
use undb_proto::v1::reshape_request::Step as Order;
use undb_proto::v1::reshape_shard::Step;
use undb_proto::v1::{self, meta_command::Op};

fn cluster(seed: u64, stores: usize) -> Run {
    let mut run = Run::new(seed);
    for _ in 0..stores {
        run.add_store();
    }
    run.create_table("t", 1);
    run.settle(10);
    run
}

/// In the order of their keys.
fn ids(run: &Run) -> Vec<u64> {
    let table = run.state.live_table("t").expect("there").table_id;
    run.state
        .table_shards(table)
        .iter()
        .filter_map(|record| record.shard.as_ref())
        .map(|shard| shard.shard_id)
        .collect()
}

fn begin(run: &mut Run, shard_id: u64, step: Step, by_hand: bool) -> Result<(), undb_meta::Reject> {
    let expected_revision = run.state.shard(shard_id).expect("there").revision;
    run.try_apply(Op::ReshapeShard(v1::ReshapeShard {
        shard_id,
        expected_revision,
        by_hand,
        step: Some(step),
    }))
    .map(drop)
}

fn split(run: &mut Run, nth: usize, key: &'static str, by_hand: bool) {
    let id = ids(run)[nth];
    begin(run, id, Step::BeginSplit(key.into()), by_hand).expect("at rest");
    run.settle(6);
}

fn tasks(run: &Run) -> Vec<Task> {
    plan(&run.state, &run.seen, &run.settings, run.now())
}

fn assert_over(run: &mut Run, seed: u64) {
    run.world.stores.values_mut().for_each(|store| store.up = true);
    run.settle(200);
    run.assert_settled(seed);
    assert!(!run.state.shards().any(is_reshaping), "seed {seed}");
    assert!(!ids(run).iter().any(|id| run.world.frozen.contains(id)), "seed {seed}: frozen for ever");
}

#[test]
fn a_large_shard_is_split_and_small_ones_are_merged_an_hour_later_but_not_where_a_person_has_split() {
    let mut run = cluster(1, 3);
    split(&mut run, 0, "zz", true);
    run.copy_bytes = run.settings.sizes.split_bytes + 1;
    run.round(0);
    run.copy_bytes = 1000;
    run.settle(3500);
    assert_eq!(ids(&run).len(), 4);
    run.settle(200);
    assert_eq!(ids(&run).len(), 2);
    run.settle(4000);
    assert_eq!(ids(&run).len(), 2);
    assert_over(&mut run, 1);
}

#[test]
fn the_size_limit_follows_the_smallest_disk_of_a_shard_and_the_record_limit_does_not() {
    const GIB: u64 = 1 << 30;
    let mut run = cluster(1, 3);
    let unused = run.add_store();
    run.settings.balance_moves_per_store_max = 0;
    let is_split = |run: &mut Run, smallest_gib: u64, live_bytes, live_keys| {
        for (nth, store_id) in run.world.stores.keys().enumerate() {
            let mut reports = run.world.reports(*store_id);
            reports.iter_mut().for_each(|r| (r.live_bytes, r.live_keys) = (live_bytes, live_keys));
            let gib = if *store_id == unused { 1 } else { smallest_gib << nth };
            let seen = run.seen.note_report(*store_id, run.now_ms, run.settings.disconnected_ms, reports);
            (seen.stats.capacity_bytes, seen.stats.free_bytes) = (gib * GIB, gib * GIB);
        }
        tasks(run).iter().any(|task| matches!(task.action, Action::OrderReshape { .. }))
    };
    let assert_limits = |run: &mut Run, disk_gib, bytes, records| {
        assert!(!is_split(run, disk_gib, bytes, records), "{disk_gib} GiB");
        assert!(is_split(run, disk_gib, bytes + 1, 1), "{disk_gib} GiB");
        assert!(is_split(run, disk_gib, 1, records + 1), "{disk_gib} GiB");
    };
    // A capacity of 0 means that the stores do not report one.
    for (disk_gib, bytes) in [(0, 4 * GIB), (2048, 4 * GIB), (128, 2 * GIB), (32, GIB / 2), (4, GIB / 2)] {
        assert_limits(&mut run, disk_gib, bytes, 1 << 20);
    }
    // An explicit `tuning.split_bytes` sets both bounds.
    for bytes in [GIB / 16, 8 * GIB] {
        (run.settings.sizes.split_bytes, run.settings.sizes.split_bytes_min) = (bytes, bytes);
        [4, 2048].into_iter().for_each(|disk_gib| assert_limits(&mut run, disk_gib, bytes, bytes / 512));
    }
}

#[test]
fn shards_that_were_split_at_512_mib_are_not_merged_under_the_larger_limit() {
    let mut run = cluster(1, 3);
    split(&mut run, 0, "m", false);
    run.copy_bytes = 256 << 20;
    run.settings.sizes.merge_after_ms = 1000;
    run.settle(20);
    assert_eq!(ids(&run).len(), 2);
    run.copy_bytes = 1000;
    run.settle(20);
    assert_eq!(ids(&run).len(), 1);
}

#[test]
fn a_busy_shard_is_split_at_the_median_of_its_load_once_it_has_rested() {
    let mut run = cluster(1, 3);
    let planned = |run: &mut Run, median_key: &'static str, writes_per_s| {
        let load = v1::ShardLoad { writes_per_s, median_key: median_key.into(), ..Default::default() };
        for store_id in run.world.stores.keys() {
            let mut reports = run.world.reports(*store_id);
            reports.iter_mut().for_each(|report| report.load = Some(load.clone()));
            run.seen.note_report(*store_id, run.now_ms, run.settings.disconnected_ms, reports);
        }
        let key = |task: Task| match task.action {
            Action::Reshape(v1::ReshapeShard { step: Some(Step::BeginSplit(key)), .. }) => Some(key),
            _ => None,
        };
        tasks(run).into_iter().find_map(key)
    };
    assert_eq!(planned(&mut run, "m", 20_000), None);
    run.settle(300);
    assert_eq!(planned(&mut run, "m", 20_000), Some("m".into()));
    assert_eq!(planned(&mut run, "m", 9_000), None);
    assert_eq!(planned(&mut run, "", 20_000), None, "one key has it all");
}

#[test]
fn a_saturated_first_shard_splits_promptly_only_if_other_stores_can_take_a_part() {
    for (stores, queue_len, seconds, splits) in
        [(6, 40, 30, true), (6, 40, 5, false), (6, 3, 30, false), (3, 40, 30, false)]
    {
        let mut run = cluster(1, stores);
        run.settle(seconds);
        let load =
            v1::ShardLoad { writes_per_s: 2000, queue_len, median_key: "m".into(), ..Default::default() };
        for store_id in run.world.stores.keys() {
            let mut reports = run.world.reports(*store_id);
            reports.iter_mut().for_each(|report| report.load = Some(load.clone()));
            run.seen.note_report(*store_id, run.now_ms, run.settings.disconnected_ms, reports);
        }
        let is_split = |task: &Task| {
            matches!(&task.action, Action::Reshape(v1::ReshapeShard { step: Some(Step::BeginSplit(_)), .. }))
        };
        assert_eq!(
            tasks(&run).iter().any(is_split),
            splits,
            "{stores} stores, a queue of {queue_len}, {seconds} s"
        );
    }
}

#[test]
fn a_shard_that_lacks_a_replica_is_not_split_and_says_so() {
    let mut run = cluster(1, 3);
    let away = *run.world.stores.keys().last().expect("three");
    run.store(away).up = false;
    run.settle(10);
    run.copy_bytes = run.settings.sizes.split_bytes + 1;
    run.settle(5);
    let waits = plan_and_waits(&run.state, &run.seen, &run.settings, run.now()).waits;
    assert!(waits.iter().any(|wait| wait.reason.contains("is not split")), "{waits:?}");
    assert!(!run.state.shards().any(is_reshaping));
}

/// Without a control lease, as the access service proposes it.
fn hold(run: &mut Run, table_id: u64) -> Result<(), undb_meta::Reject> {
    let op = Op::HoldSplits(v1::HoldSplitsRequest { table_id, table: "t".into() });
    run.state.apply(v1::MetaCommand { op: Some(op), ..Default::default() }).map(drop)
}

fn table(run: &Run) -> v1::TableRecord {
    run.state.live_table("t").expect("there").clone()
}

fn set_policy(run: &mut Run, policy: v1::SplitPolicy) {
    let table = v1::TableRecord { split_policy: policy.into(), has_split_hold: false, ..table(run) };
    run.apply(Op::AlterTable(v1::AlterTable {
        expected_revision: table.revision,
        table: Some(table),
        shrinks: true,
    }));
}

#[test]
fn a_held_table_splits_only_manually_until_its_policy_overrides_the_hold() {
    let mut run = cluster(1, 3);
    let (table_id, first) = (table(&run).table_id, ids(&run)[0]);
    hold(&mut run, table_id).expect("recorded");
    run.copy_bytes = run.settings.sizes.split_bytes + 1;
    run.settle(20);
    assert_eq!(ids(&run).len(), 1);
    begin(&mut run, first, Step::BeginSplit("m".into()), false).expect_err("planned from older metadata");
    split(&mut run, 0, "zz", true);
    assert_eq!(ids(&run).len(), 2);

    set_policy(&mut run, v1::SplitPolicy::Never);
    let refused = begin(&mut run, first, Step::BeginSplit("m".into()), true).expect_err("declared");
    assert!(refused.to_string().contains("spec.splitPolicy is Never"), "{refused}");
    set_policy(&mut run, v1::SplitPolicy::Always);
    run.round(0);
    run.copy_bytes = 1000;
    run.settle(20);
    assert_eq!(ids(&run).len(), 4);
    assert!(!table(&run).has_split_hold, "the policy Always ends a hold");
}

#[test]
fn a_hold_aborts_a_split_that_no_leader_has_applied() {
    let mut outcomes = std::collections::BTreeSet::new();
    for rounds in 0..6 {
        let mut run = cluster(1, 3);
        let (table_id, first) = (table(&run).table_id, ids(&run)[0]);
        begin(&mut run, first, Step::BeginSplit("m".into()), false).expect("at rest");
        (0..rounds).for_each(|_| run.round(0));
        hold(&mut run, table_id).expect("recorded");
        assert_over(&mut run, 1);
        assert!(rounds > 0 || ids(&run).len() == 1, "a split that no leader has applied is aborted");
        outcomes.insert(ids(&run).len());
    }
    assert_eq!(outcomes, [1, 2].into());
}

#[test]
fn a_hold_does_not_pass_to_a_new_table_of_the_same_name() {
    let mut run = cluster(1, 3);
    let old_id = table(&run).table_id;
    hold(&mut run, old_id).expect("recorded");
    run.delete_now("t".into());
    run.create_table("t", 1);
    hold(&mut run, old_id).expect_err("that table is deleted");
    assert!(!table(&run).has_split_hold);
}

#[test]
fn a_hold_needs_level_3_and_keeps_its_stored_format() {
    let held_at = |level| {
        let table = v1::TableRecord {
            table_id: 1,
            name: "t".into(),
            split_policy: v1::SplitPolicy::Never.into(),
            ..Default::default()
        };
        let mut state = State::from_image(v1::MetaImage {
            format_version: level,
            cluster: Some(v1::ClusterRecord {
                cluster_id: "c".into(),
                next_id: 3,
                level,
                ..Default::default()
            }),
            tables: vec![table],
            shards: first_shards(1, 2, &[]),
            ..Default::default()
        })
        .expect("a valid image");
        let op = Op::HoldSplits(v1::HoldSplitsRequest { table_id: 1, table: "t".into() });
        state.apply(v1::MetaCommand { op: Some(op), ..Default::default() }).map(|_| state)
    };
    assert!(held_at(2).expect_err("older members cannot apply it").to_string().contains("level 3"));
    let state = held_at(3).expect("recorded");
    let hex: String = state.encode().iter().map(|byte| format!("{byte:02x}")).collect();
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/image_v3_split_hold.hex");
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(path, format!("{hex}\n")).expect("writable");
    }
    assert_eq!(std::fs::read_to_string(path).expect("the golden file").trim(), hex);
}

/// apache/kvrocks#3147, tikv#6460: the outcome of the last step is not known, and an old order comes late.
#[test]
fn whatever_dies_and_however_late_orders_come_a_key_has_one_owner_and_all_ends() {
    let (mut done, mut given_up) = (0, 0);
    for seed in 0..seed_count(10, 40) {
        let (mut run, mut orders) = (cluster(seed, 4), Vec::new());
        for _ in 0..150 {
            let (shards, before) = (ids(&run), run.state.shards().filter(|r| is_reshaping(r)).count());
            let at = run.random.random_range(0..shards.len());
            let step = match shards.get(at + 1) {
                Some(right) if run.random.random_bool(0.4) => Step::BeginMerge(*right),
                _ => Step::BeginSplit(Bytes::from(vec![run.random.random(), run.random.random()])),
            };
            let _not_now = begin(&mut run, shards[at], step, true);
            orders.extend(
                tasks(&run).into_iter().filter(|task| matches!(task.action, Action::OrderReshape { .. })),
            );
            if let Some(late) = orders.iter().choose(&mut run.random).cloned() {
                match &late.action {
                    Action::OrderReshape {
                        request: v1::ReshapeRequest { step: Some(Order::Merge(order)), .. },
                        ..
                    } if seed % 2 == 0 => {
                        run.world.freeze(order);
                    }
                    _ => run.execute(late),
                }
            }
            if run.random.random_bool(0.1) {
                let victim = *run.world.stores.keys().choose(&mut run.random).expect("four");
                let is_up = run.random.random_bool(0.5);
                run.world.stores.iter_mut().for_each(|(id, store)| store.up = *id != victim || is_up);
            }
            run.round(10);
            assert!(!run.world.has_two_owners(), "seed {seed}");
            let has_ended = run.state.shards().filter(|r| is_reshaping(r)).count() < before;
            done += usize::from(ids(&run) != shards);
            given_up += usize::from(has_ended && ids(&run) == shards);
        }
        assert_over(&mut run, seed);
    }
    assert!(
        done > seed_count(25, 100) as _ && given_up > seed_count(5, 20) as _,
        "{done} done, {given_up} given up"
    );
}

/// tikv#3868: a late report of a shard that was merged away made it a route again.
#[test]
fn a_late_report_of_a_merged_shard_changes_no_record() {
    let mut run = cluster(1, 3);
    split(&mut run, 0, "m", true);
    let [left, right] = ids(&run)[..] else { panic!("two") };
    let old: Vec<_> = run.world.stores.keys().map(|id| (*id, run.world.reports(*id))).collect();
    begin(&mut run, left, Step::BeginMerge(right), true).expect("at rest");
    assert_over(&mut run, 1);
    run.seen = Observations::new(run.now_ms);
    for (store_id, reports) in old {
        run.seen.note_report(store_id, run.now_ms, run.settings.disconnected_ms, reports);
    }
    let is_harmless = |task: &Task| match task.action {
        Action::DestroyReplica { shard_id, .. } => shard_id == right,
        _ => !matches!(task.action, Action::PutShard { .. } | Action::Reshape(_)),
    };
    assert!(tasks(&run).iter().all(is_harmless), "{:?}", tasks(&run));
}

#[test]
fn metadata_from_before_splits_and_merges_takes_them_over_from_the_leaders() {
    let mut run = cluster(1, 3);
    split(&mut run, 0, "m", true);
    let old = run.state.clone();
    split(&mut run, 1, "t", true);
    let [left, middle, _] = ids(&run)[..] else { panic!("three") };
    begin(&mut run, left, Step::BeginMerge(middle), true).expect("at rest");
    run.settle(6);
    split(&mut run, 0, "c", true);
    let (now, next_id) = (ids(&run), run.state.cluster().next_id);
    run.state = old;
    let count = (next_id - run.state.cluster().next_id) as u32;
    run.apply(Op::AllocateIds(v1::AllocateIds { count }));
    assert_over(&mut run, 1);
    assert_eq!(ids(&run), now);
}

#[test]
fn metadata_from_before_a_merge_and_a_split_at_the_same_key_finds_the_new_shard() {
    let mut run = cluster(1, 3);
    split(&mut run, 0, "m", true);
    let (old, [left, right]) = (run.state.clone(), ids(&run).try_into().expect("two"));
    begin(&mut run, left, Step::BeginMerge(right), true).expect("at rest");
    run.settle(6);
    split(&mut run, 0, "m", true);
    let now = ids(&run);
    run.state = old;
    run.apply(Op::AllocateIds(v1::AllocateIds { count: 100 }));
    assert_over(&mut run, 1);
    assert_eq!(ids(&run), now);
}

#[test]
fn a_shard_that_is_frozen_without_a_plan_does_not_stay_so() {
    let mut run = cluster(1, 3);
    split(&mut run, 0, "m", true);
    let group = &run.world.groups[&ids(&run)[1]];
    let store_id = group.shard.replicas.iter().find(|r| r.replica_id == group.leader).expect("led").store_id;
    let order = v1::MergeOrder { shard_id: group.shard.shard_id, version: 2, store_id };
    assert!(run.world.freeze(&order));
    assert_over(&mut run, 1);
}

#[test]
fn a_table_that_is_deleted_in_the_middle_of_a_split_leaves_no_replica() {
    for rounds in 0..4 {
        let mut run = cluster(1, 3);
        let id = ids(&run)[0];
        begin(&mut run, id, Step::BeginSplit("m".into()), true).expect("at rest");
        run.settle(rounds);
        run.delete_now("t".into());
        run.settle(20);
        run.assert_settled(rounds);
    }
}

/// pegasus#1963: a split that could not go on held its table up for ever.
#[test]
fn a_split_whose_store_goes_away_is_given_up_and_holds_up_no_repair() {
    let mut run = cluster(1, 4);
    let id = ids(&run)[0];
    let away = run.world.groups[&id].shard.replicas[2].store_id;
    run.store(away).up = false;
    begin(&mut run, id, Step::BeginSplit("m".into()), true).expect("nobody knows yet");
    run.settle(15);
    assert!(ids(&run) == [id] && !run.state.shards().any(is_reshaping));
    run.settle(100);
    run.assert_settled(1);
}
