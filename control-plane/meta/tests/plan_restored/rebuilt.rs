//! All metadata is lost, and rebuilt from a cold backup, routers' files and the stores, any of which may be stale or missing.

#[path = "found.rs"]
mod found;
#[path = "mirrored.rs"]
mod mirrored;
#[path = "outdated.rs"]
mod outdated;

use super::{
    bad_round, begin, begin_some_change, cluster, good_round, shards, some_store_comes_or_goes, wrong_after,
};
use crate::world::run::Run;
use crate::world::seed_count;
use rand::RngExt;
use undb_meta::cold::Backup;
use undb_meta::plan::Observations;
use undb_meta::rebuild::{Sources, holes_and_copies, rebuild};
use undb_meta::{State, TABLE_RETENTION_MS, era};
use undb_proto::v1::reshape_shard::Step;
use undb_proto::v1::{self, TableState, meta_command::Op};

fn backup(state: &State) -> Option<Backup> {
    Some(Backup::of(state))
}

fn mirror(state: &State) -> v1::LastGoodRoutes {
    let route = |table: &v1::TableRecord| {
        let shards = state.table_shards(table.table_id).into_iter();
        let shards =
            shards.map(|record| v1::RouteShard { shard: record.shard.clone(), ..Default::default() });
        let (table_id, name) = (table.table_id, table.name.clone());
        v1::TableRoute { table_id, name, shards: shards.collect(), ..Default::default() }
    };
    v1::LastGoodRoutes {
        cluster_id: "c".into(),
        incarnation: 1,
        routes: state.tables().map(route).collect(),
        ..Default::default()
    }
}

/// What the stores that are up say.
fn sources(run: &Run, backup: Option<Backup>) -> Sources {
    let stocked = |report: v1::ReplicaReport| {
        let table = report.shard.as_ref().and_then(|shard| run.state.table(shard.table_id));
        let name = table.map_or("gone".into(), |table| table.name.clone());
        v1::StockedReplica {
            hash_tags: Some(true),
            report: Some(report),
            options: Some(v1::TableOptions { name, ..Default::default() }),
        }
    };
    let stock = |store: &v1::StoreRecord| v1::Stock {
        cluster_id: "c".into(),
        store_id: store.store_id,
        uuid: store.uuid.clone(),
        address: store.address.clone(),
        seen_incarnation: run.state.cluster().incarnation,
        seen_control_lease: run.state.control_lease().epoch,
        level_kept: undb_types::LEVEL,
        clock_ms: run.now_ms,
        replicas: run.world.reports(store.store_id).into_iter().map(stocked).collect(),
        ..Default::default()
    };
    let stocks = run.state.stores().filter(|store| run.world.stores[&store.store_id].up).map(stock).collect();
    Sources { cluster_id: "c".into(), backup, stocks, now_ms: run.now_ms, ..Default::default() }
}

/// Goes on with what is rebuilt, in the mode that holds nothing back; says the kinds of the findings.
fn recover(run: &mut Run, sources: &Sources) -> Vec<String> {
    let rebuilt = rebuild(sources).expect("rebuilt");
    assert_eq!(rebuilt.state.mode(), v1::Mode::Frozen);
    let mut state =
        State::from_image(v1::MetaImage { interception: None, ..rebuilt.state.image() }).expect("whole");
    state.begin_anew(0, 0);
    assert!(!state.shards().any(|record| record.bootstrapping), "an empty shard would be made");
    assert!(state.cluster().next_id > run.state.cluster().next_id && state.revision() > run.state.revision());
    assert!(era(state.cluster().incarnation) > era(run.state.cluster().incarnation));
    assert!(state.control_lease().epoch > run.state.control_lease().epoch);
    (run.state, run.seen) = (state, Observations::new(run.now_ms));
    rebuilt.findings.into_iter().map(|finding| finding.kind).collect()
}

fn rounds(run: &mut Run, count: u32) {
    (0..count).for_each(|_| good_round(run));
}

fn holes(run: &Run) -> usize {
    run.state.shards().filter(|record| record.is_hole).count()
}

/// Shard `id` of table 100 as one replica on `store` has it, all alone.
fn lone(store_id: u64, id: u64, keys: [&'static str; 2], version: u64) -> v1::Stock {
    let replica = v1::Replica { replica_id: 1000 + id, store_id, role: v1::Role::Voter as i32 };
    let shard = v1::Shard {
        shard_id: id,
        table_id: 100,
        range: Some(v1::KeyRange { start: keys[0].into(), end: keys[1].into() }),
        epoch: Some(v1::Epoch { version, conf: 1 }),
        replicas: vec![replica],
        version_base: 0,
    };
    let report =
        Some(v1::ReplicaReport { shard: Some(shard), replica_id: replica.replica_id, ..Default::default() });
    let options = Some(v1::TableOptions { name: "t".into(), ..Default::default() });
    let (uuid, address) = (format!("u{store_id}"), format!("h{store_id}:1"));
    let replicas = vec![v1::StockedReplica { report, options, hash_tags: Some(true) }];
    v1::Stock { cluster_id: "c".into(), store_id, uuid, address, replicas, ..Default::default() }
}

/// `START-END:SHARD`, with `?` for a hole.
fn layout(state: &State) -> Vec<String> {
    let words = |record: &v1::ShardRecord| {
        let shard = record.shard.clone().expect("whole");
        let (range, id) = (shard.range.expect("whole"), shard.shard_id.to_string());
        let [start, end] = [range.start, range.end].map(|key| String::from_utf8_lossy(&key).into_owned());
        format!("{start}-{end}:{}", if record.is_hole { "?" } else { &id })
    };
    state.table_shards(100).into_iter().map(words).collect()
}

#[test]
fn of_overlapping_ranges_the_later_wins_and_the_loser_is_neither_listed_nor_buried() {
    let stocks = vec![
        lone(1, 201, ["", "m"], 5),
        // It has ended, and still proves that the next one has ended too.
        lone(2, 202, ["f", "t"], 3),
        lone(3, 203, ["p", "w"], 1),
        // It has been split since.
        lone(4, 204, ["w", ""], 1),
        lone(5, 205, ["y", ""], 2),
    ];
    let rebuilt =
        rebuild(&Sources { cluster_id: "c".into(), stocks, ..Default::default() }).expect("rebuilt");
    assert_eq!(layout(&rebuilt.state), ["-m:201", "m-t:?", "t-w:?", "w-y:204", "y-:205"]);
    let of = |kind: &str| rebuilt.findings.iter().filter(|f| f.kind == kind).cloned().collect::<Vec<_>>();
    let losers: Vec<_> = of("Overlap").into_iter().map(|f| (f.shard_id, f.store_ids)).collect();
    assert_eq!(losers, [(202, vec![2]), (203, vec![3])]);
    assert!(!rebuilt.state.is_purged(202) && !rebuilt.state.is_purged(203));
    assert_eq!(of("Hole")[0].range, Some(v1::KeyRange { start: "m".into(), end: "t".into() }));
}

#[test]
fn the_latest_router_groups_come_back_under_a_revision_that_proxies_take() {
    let mirror = |revision: u64| {
        let groups = vec![v1::RouterGroup { name: format!("g{revision}"), ..Default::default() }];
        let groups = Some(v1::RouterGroups { revision, groups, homes: Vec::new() });
        v1::LastGoodRoutes { cluster_id: "c".into(), incarnation: 1, groups, ..Default::default() }
    };
    let (mirrors, stocks) = ([3, 9, 5].map(mirror).to_vec(), vec![lone(1, 201, ["", ""], 1)]);
    let sources = Sources { cluster_id: "c".into(), mirrors, stocks, now_ms: 1, ..Default::default() };
    let state = rebuild(&sources).expect("rebuilt").state;
    let all = state.router_groups();
    assert!(all.groups[0].name == "g9" && all.revision > 9, "{all:?}");
}

#[test]
fn a_stale_mirror_changes_nothing_and_a_newer_one_shows_what_a_stale_store_has_lost() {
    let routes = |stocks: &[v1::Stock]| {
        let shard = |stock: &v1::Stock| stock.replicas[0].report.clone().and_then(|report| report.shard);
        let shards = stocks.iter().map(|stock| v1::RouteShard { shard: shard(stock), ..Default::default() });
        let route = v1::TableRoute { table_id: 100, shards: shards.collect(), ..Default::default() };
        vec![v1::LastGoodRoutes {
            cluster_id: "c".into(),
            incarnation: 1,
            routes: vec![route],
            ..Default::default()
        }]
    };
    let (whole, split) =
        (vec![lone(1, 201, ["", ""], 1)], vec![lone(1, 201, ["", "m"], 2), lone(2, 202, ["m", ""], 2)]);
    let outcome = |stocks: &[v1::Stock], mirrors| {
        let sources =
            Sources { cluster_id: "c".into(), stocks: stocks.to_vec(), mirrors, ..Default::default() };
        rebuild(&sources).expect("rebuilt")
    };
    assert_eq!(layout(&outcome(&split, routes(&whole)).state), ["-m:201", "m-:202"]);
    let behind = outcome(&whole, routes(&split));
    assert_eq!(layout(&behind.state), ["-m:201", "m-:?"]);
    assert_eq!((&behind.findings[0].kind[..], &behind.findings[0].store_ids[..]), ("Hole", &[2][..]));
}

#[test]
fn numbers_that_cannot_be_use_up_no_ids_and_strangers_do_not_count() {
    let stranger = v1::Stock { cluster_id: "other".into(), ..lone(3, 203, ["", ""], 9) };
    let stocks = vec![lone(1, 201, ["", ""], 1), lone(2, u64::MAX - 1000, ["", ""], 9), stranger];
    let rebuilt =
        rebuild(&Sources { cluster_id: "c".into(), stocks, ..Default::default() }).expect("rebuilt");
    assert_eq!((layout(&rebuilt.state), rebuilt.state.cluster().next_id), (vec!["-:201".to_owned()], 1202));
    assert!(rebuild(&Sources::default()).expect_err("nothing is known").contains("--store"));
}

#[test]
fn a_table_that_the_backup_lacks_comes_back_for_review_and_the_later_one_has_the_name() {
    let mut run = cluster(1);
    let (kept, old) = (backup(&run.state), run.state.live_table("t").expect("there").table_id);
    run.apply(Op::DeleteTable(v1::DeleteTable { name: "t".into(), ..Default::default() }));
    run.create_table("t", 2);
    run.settle(10);
    let (new, found) = (run.state.live_table("t").expect("there").table_id, sources(&run, kept));
    assert_eq!(recover(&mut run, &found), ["ChangedTable", "UnknownTable"]);
    let table = run.state.live_table("t").expect("back");
    assert!(
        (table.table_id, table.replication) == (new, 3) && table.spec_json.contains("undb.io/review"),
        "{table:?}"
    );
    assert_eq!(run.state.table(old).expect("kept").name, format!("t-{old}"));
    run.settle(20);
    run.assert_settled(1);
}

#[test]
fn a_table_that_a_stale_backup_calls_deleted_is_kept_for_the_whole_time_again() {
    let mut run = cluster(1);
    run.apply(Op::DeleteTable(v1::DeleteTable { name: "t".into(), ..Default::default() }));
    let kept = backup(&run.state);
    run.apply(Op::UndeleteTable(v1::UndeleteTable { name: "t".into() }));
    run.now_ms += 2 * TABLE_RETENTION_MS;
    let found = sources(&run, kept);
    assert_eq!(recover(&mut run, &found), ["DeletedTable"]);
    rounds(&mut run, 30);
    run.apply(Op::UndeleteTable(v1::UndeleteTable { name: "t".into() }));
    run.settle(10);
    run.assert_settled(1);
}

#[test]
fn what_is_left_of_a_dropped_table_does_not_take_its_name() {
    let mut run = cluster(1);
    let (found, old) = (sources(&run, None), run.state.live_table("t").expect("there").table_id);
    run.delete_now("t".into());
    run.settle(30);
    assert!(run.state.table(old).is_none());
    let rebuilt = rebuild(&Sources { backup: backup(&run.state), ..found }).expect("rebuilt");
    let table = rebuilt.state.table(old).expect("for review");
    assert_eq!((table.name.clone(), table.state()), (format!("t-{old}"), TableState::TableReady));
}

#[test]
fn the_backup_of_an_earlier_cluster_of_the_same_id_names_no_table() {
    let (earlier, run) = (cluster(1), cluster(2));
    let refused = rebuild(&sources(&run, backup(&earlier.state))).expect_err("the ids are the same");
    assert!(refused.contains("earlier cluster"), "{refused}");
}

#[test]
fn a_stale_factor_takes_no_copy_away_while_some_shards_still_have_that_one() {
    let mut run = cluster(1);
    run.create_table("u", 2);
    run.settle(10);
    let table_id = run.state.live_table("u").expect("there").table_id;
    let behind = run.state.table_shards(table_id)[0].shard.as_ref().expect("whole").shard_id;
    let mut kept = backup(&run.state).expect("made");
    kept.image.tables.iter_mut().for_each(|table| table.replication = 1);
    let mut found = sources(&run, Some(kept));
    let replicas = found.stocks.iter_mut().flat_map(|stock| &mut stock.replicas);
    let said = replicas.filter_map(|replica| replica.report.as_mut()?.shard.as_mut());
    said.filter(|shard| shard.shard_id == behind).for_each(|shard| shard.replicas.truncate(1));
    let rebuilt = rebuild(&found).expect("rebuilt");
    assert_eq!(rebuilt.state.table(table_id).expect("back").replication, 3);
}

/// A table of two shards on three stores, none of which answers; a fourth does.
fn all_in_a_hole() -> (Run, Vec<v1::Shard>) {
    let mut run = cluster(1);
    let first = shards(&run)[0].shard_id;
    begin(&mut run, first, Step::BeginSplit("m".into()));
    rounds(&mut run, 12);
    run.world.stores.values_mut().for_each(|store| store.up = false);
    (0..3).for_each(|_| _ = run.add_store());
    let (before, found) = (shards(&run), sources(&run, backup(&run.state)));
    assert_eq!(recover(&mut run, &found), ["Hole", "MissingStore", "MissingStore", "MissingStore"]);
    rounds(&mut run, 300);
    assert_eq!(
        (holes(&run), run.world.groups.len()),
        (1, 2),
        "nothing is made, however long its stores are down"
    );
    (run, before)
}

#[test]
fn a_hole_stays_until_its_stores_come_back_and_closes_shard_by_shard() {
    let (mut run, before) = all_in_a_hole();
    let away = run.world.groups.remove(&before[0].shard_id).expect("there");
    run.world.stores.values_mut().for_each(|store| store.up = true);
    rounds(&mut run, 2);
    assert_eq!((holes(&run), shards(&run)[1].shard_id), (1, before[1].shard_id));
    run.world.groups.insert(before[0].shard_id, away);
    rounds(&mut run, 60);
    assert_eq!((holes(&run), shards(&run)[0].shard_id), (0, before[0].shard_id));
    run.assert_settled(1);
}

#[test]
fn a_hole_closes_though_one_of_its_stores_was_removed_meanwhile() {
    let (mut run, before) = all_in_a_hole();
    let lost = before[0].replicas[0].store_id;
    run.set(lost, v1::StoreState::StoreRemoved);
    run.world.stores.iter_mut().for_each(|(id, store)| store.up = *id != lost);
    rounds(&mut run, 60);
    assert_eq!((holes(&run), run.state.replica_count(lost)), (0, 0));
}

#[test]
fn who_would_give_up_a_hole_hears_of_a_single_copy_that_is_back() {
    let (mut run, before) = all_in_a_hole();
    let copies = |run: &Run| {
        let table = run.state.table_with_hole().expect("it has one");
        let holes = holes_and_copies(&run.state, table, &sources(run, None).stocks);
        holes.into_iter().map(|hole| hole.store_ids).collect::<Vec<_>>()
    };
    assert_eq!(copies(&run), [Vec::<u64>::new()]);
    let back = before[0].replicas[0].store_id;
    run.store(back).up = true;
    assert_eq!(copies(&run), [vec![back]]);
}

#[test]
fn keys_that_a_person_gives_up_get_an_empty_shard_and_what_comes_back_is_kept() {
    let (mut run, before) = all_in_a_hole();
    run.apply(Op::FillHoles(v1::FillHoles { table_id: before[0].table_id }));
    rounds(&mut run, 20);
    let filled = shards(&run)[0].shard_id;
    assert_eq!(run.state.live_table("t").expect("there").state(), TableState::TableReady);
    run.world.stores.values_mut().for_each(|store| store.up = true);
    rounds(&mut run, 60);
    assert_eq!(shards(&run).iter().map(|shard| shard.shard_id).collect::<Vec<_>>(), [filled]);
    let mut old = before.iter().flat_map(|shard| &shard.replicas);
    assert!(old.all(|r| run.world.stores[&r.store_id].replicas.contains_key(&r.replica_id)));
}

#[test]
fn a_store_that_only_others_named_takes_its_record_over_when_it_comes_back() {
    let mut run = cluster(1);
    let away = run.state.stores().next().expect("some").clone();
    run.store(away.store_id).up = false;
    let found = sources(&run, None);
    assert_eq!(recover(&mut run, &found), ["MissingStore", "UnknownStoreCluster", "UnknownTable"]);
    let v1::StoreRecord { store_id, uuid, address, store_cluster, .. } = away;
    let op = v1::RegisterStore { store_id, uuid, address, store_cluster, gated: true, ..Default::default() };
    assert_eq!(run.apply(Op::RegisterStore(op.clone())).store.expect("registered").store_id, store_id);
    let another = v1::RegisterStore { uuid: "another".into(), address: "x:1".into(), ..op };
    assert!(run.try_apply(Op::RegisterStore(another)).is_err(), "only once");
}

/// What is wrong in the end, if anything; and the kinds of the findings.
fn outcome(seed: u64) -> (Option<String>, Vec<String>) {
    let mut run = cluster(seed);
    (0..3).for_each(|_| _ = run.add_store());
    let go_on = |run: &mut Run| {
        for _ in 0..run.random.random_range(1..40) {
            some_store_comes_or_goes(run);
            bad_round(run, if seed.is_multiple_of(2) { 100 } else { 20 });
            begin_some_change(run);
        }
    };
    go_on(&mut run);
    let stale = run.state.clone();
    go_on(&mut run);
    let ups: Vec<bool> = (0..6).map(|at| at == 5 || run.random.random_bool(0.5)).collect();
    run.world.stores.values_mut().zip(ups).for_each(|(store, up)| store.up = up);
    let mirrors = Vec::from_iter((!seed.is_multiple_of(3)).then(|| mirror(&stale)));
    let control =
        [None, Some(&stale), Some(&run.state)][(seed / 6 % 3) as usize].and_then(mirrored::of_holder);
    let found = Sources { mirrors, control, ..sources(&run, backup(&stale)) };
    let (kinds, groups) = (recover(&mut run, &found), Vec::from_iter(run.world.groups.keys().copied()));
    (wrong_after(&mut run, 30, 120, |shard_id| groups.contains(&shard_id)), kinds)
}

/// More of them: `UNDB_RESTORES=20000`.
#[test]
fn metadata_rebuilt_amid_splits_merges_and_moves_with_stores_missing_loses_nothing() {
    let seeds =
        std::env::var("UNDB_RESTORES").ok().and_then(|n| n.parse().ok()).unwrap_or(seed_count(40, 150));
    let (mut wrong, mut kinds) = (Vec::new(), Vec::new());
    for seed in 0..seeds {
        let (found, its_kinds) = outcome(seed);
        wrong.extend(found.map(|found| format!("seed {seed}: {found}")));
        kinds.extend(its_kinds);
    }
    assert!(wrong.is_empty(), "{} of {seeds}: {wrong:#?}", wrong.len());
    for kind in ["Hole", "NoQuorum", "Overlap", "MissingStore"] {
        assert!(kinds.iter().any(|found| found == kind), "no run had a finding {kind}");
    }
}
