//! Rebalancing spreads each table's replicas and leaders, keeps the stores' totals even, and then stops.

use crate::world::seed_count;
use crate::world::weighed::Weighed;
use rand::RngExt;
use std::collections::BTreeSet;
use undb_meta::plan::{Observations, View, balance_of_shard, move_reason};
use undb_proto::v1::MoveCause;

const MIB: u64 = 1 << 20;

fn cluster(seed: u64, zones: &[&str]) -> Weighed {
    let mut cluster = Weighed::new(seed, zones);
    cluster.run.settings.leader_cooldown_ms = 2000;
    cluster
}

/// Creates a table whose shards hold between `mib` and twice as much.
fn fill(cluster: &mut Weighed, name: &str, shards: u32, mib: u64) -> Vec<u64> {
    let ids = cluster.create_table(name, shards);
    for id in &ids {
        let bytes = cluster.run.random.random_range(mib * MIB..=2 * mib * MIB);
        cluster.bytes.insert(*id, bytes);
    }
    ids
}

fn replicas(cluster: &Weighed, table: &[u64]) -> Vec<u64> {
    cluster.held(|id| table.contains(&id).into())
}

fn leaders(cluster: &Weighed, table: &[u64]) -> Vec<u64> {
    cluster.led(|id| table.contains(&id).into())
}

#[track_caller]
fn assert_within(amounts: &[u64], gap: u64, seed: u64) {
    let (least, most) = (amounts.iter().min().expect("some"), amounts.iter().max().expect("some"));
    assert!(most - least <= gap, "seed {seed}: {amounts:?} differ by more than {gap}");
}

/// Runs until nothing has moved for longer than any replica or leader rests, and checks that nothing is left to do.
fn converge(cluster: &mut Weighed, seed: u64) {
    assert!((0..30).any(|_| cluster.moved_in(25) == 0), "seed {seed}: {:?}", cluster.moves.last());
    cluster.run.assert_settled(seed);
}

#[test]
fn a_small_table_follows_a_large_one_to_new_stores_and_stays_in_three_zones() {
    for seed in 0..seed_count(2, 20) {
        let zones = if seed % 2 == 0 { [""; 3] } else { ["a", "b", "c"] };
        let mut cluster = cluster(seed, &zones);
        let tables = [fill(&mut cluster, "small", 6, 1), fill(&mut cluster, "large", 24, 100)];
        cluster.load = tables[0].iter().map(|id| (*id, 100)).collect();
        zones.iter().for_each(|zone| _ = cluster.add_store(zone));
        converge(&mut cluster, seed);
        assert_within(&replicas(&cluster, &tables[0]), 2, seed);
        // The large table is spread by its bytes, and its shards differ in size by a factor of two.
        assert_within(&replicas(&cluster, &tables[1]), 4, seed);
        assert!(leaders(&cluster, &tables[0])[3..].iter().sum::<u64>() >= 2, "seed {seed}");
        let bytes = cluster.bytes_by_store();
        assert_within(&bytes, bytes[0] * 15 / 100, seed);
        assert!(cluster.moves.len() <= 60, "seed {seed}: 45 are needed, {} were made", cluster.moves.len());
        for id in cluster.shards().into_iter().filter(|_| seed % 2 == 1) {
            let zone = |store_id| &cluster.run.state.store(store_id).expect("listed").zone;
            assert_eq!(cluster.stores_of(id).into_iter().map(zone).collect::<BTreeSet<_>>().len(), 3);
        }
    }
}

/// Returns two tables of equal size. The first is on three old stores, and the second on three new ones.
fn segregated(seed: u64, mib: u64) -> (Weighed, [Vec<u64>; 2]) {
    let mut cluster = cluster(seed, &[""; 3]);
    cluster.run.settings.balance_moves_per_store_max = 0;
    let old = fill(&mut cluster, "old", 12, mib);
    (0..3).for_each(|_| _ = cluster.add_store(""));
    cluster.settle(2);
    let new = cluster.create_table("new", 12);
    for (old, new) in old.iter().zip(&new) {
        cluster.bytes.insert(*new, cluster.bytes[old]);
    }
    assert_eq!(replicas(&cluster, &old), [12, 12, 12, 0, 0, 0]);
    assert_eq!(cluster.held(|_| 1), [12; 6]);
    cluster.run.settings.balance_moves_per_store_max = 2;
    (cluster, [old, new])
}

#[test]
fn tables_are_spread_although_the_totals_are_even_and_although_control_restarts() {
    for seed in 0..seed_count(2, 20) {
        let (mut cluster, tables) = segregated(seed, if seed % 2 == 0 { 100 } else { 0 });
        for _ in 0..5 {
            let seconds = cluster.run.random.random_range(1..8);
            cluster.settle(seconds);
            (cluster.run.seen, cluster.agenda) = (Observations::new(cluster.run.now_ms), Default::default());
        }
        converge(&mut cluster, seed);
        for table in &tables {
            assert_within(&replicas(&cluster, table), 2, seed);
            assert_within(&leaders(&cluster, table), 2, seed);
        }
        let bytes = cluster.bytes_by_store();
        assert_within(&bytes, bytes[0] * 15 / 100, seed);
        assert_within(&cluster.led(|_| 1), 2, seed);
        let first = cluster.moves[0];
        let (why, from, to) = (first.why.expect("recorded"), first.from_store_id, first.to_store_id);
        assert_eq!(why.cause(), MoveCause::Table);
        let expected = format!("store {from} holds 12 replicas of this table, store {to} holds 0");
        assert_eq!(move_reason(&why, from, to), expected);
    }
}

#[test]
fn leaders_of_different_tables_are_exchanged_when_every_store_leads_equally_many() {
    let mut cluster = cluster(1, &[""; 3]);
    let tables = ["a", "b", "c"].map(|name| cluster.create_table(name, 6));
    for (table, store_id) in tables.iter().zip(cluster.stores()) {
        for id in table {
            let group = cluster.run.world.groups.get_mut(id).expect("created");
            let replica = group.shard.replicas.iter().find(|r| r.store_id == store_id);
            group.leader = replica.expect("on every store").replica_id;
        }
    }
    assert_eq!(leaders(&cluster, &tables[0]), [6, 0, 0]);
    for _ in 0..20 {
        cluster.second();
        assert_eq!(cluster.led(|_| 1), [6; 3]);
    }
    converge(&mut cluster, 1);
    tables.iter().for_each(|table| assert_eq!(leaders(&cluster, table), [2; 3]));
    let run = &cluster.run;
    let view = View::new(&run.state, &run.seen, &run.settings, run.now());
    let said = run.state.shards().flat_map(|record| balance_of_shard(&view, record)).collect::<Vec<_>>();
    for words in ["leads 6 shards of table", "takes over a leader of table"] {
        assert!(said.iter().any(|line| line.contains(words)), "{said:?}");
    }
}

#[test]
fn a_table_leaves_the_stores_that_one_huge_shard_fills() {
    let mut cluster = cluster(1, &[""; 6]);
    let (table, huge) = (fill(&mut cluster, "t", 40, 100), cluster.create_table("huge", 1)[0]);
    cluster.bytes.insert(huge, 3000 * MIB);
    converge(&mut cluster, 1);
    let (bytes, counts) = (cluster.bytes_by_store(), replicas(&cluster, &table));
    assert_within(&bytes, bytes[0] * 30 / 100, 1);
    assert!(counts.iter().max() > counts.iter().min().map(|least| least + 6).as_ref(), "{counts:?}");
}

#[test]
fn random_clusters_with_unequal_zones_disks_tables_and_noisy_load_come_to_rest() {
    for seed in 0..seed_count(3, 60) {
        let mut cluster = cluster(seed, &["a", "b", "c"]);
        let mut tables = Vec::new();
        for name in ["w", "x", "y", "z"] {
            let random = &mut cluster.run.random;
            let (shards, mib) = (random.random_range(1..10), [0, 5, 100][random.random_range(0..3)]);
            tables.push(fill(&mut cluster, name, shards, mib));
        }
        for id in tables[..2].concat() {
            cluster.load.insert(id, cluster.run.random.random_range(0..1500));
        }
        cluster.noise_percent = 5;
        for _ in 0..cluster.run.random.random_range(1..5) {
            let zone = ["a", "b", "c", "d"][cluster.run.random.random_range(0..4)];
            cluster.add_store(zone);
        }
        for id in cluster.stores() {
            cluster.capacity.insert(id, cluster.run.random.random_range(1..3) * 10_000 * MIB);
        }
        assert!((0..10).any(|_| cluster.moved_in(60) == 0), "seed {seed}: {:?}", cluster.moves.last());
        let all: u64 = cluster.held(|_| 1).iter().sum();
        assert!(cluster.moves.len() as u64 <= all, "seed {seed}: {} moves of {all}", cluster.moves.len());
        assert_eq!(cluster.run.world.violations, [""; 0], "seed {seed}");
    }
}
