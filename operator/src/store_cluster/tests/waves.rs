//! Rolls in waves.

use super::drive::{pass, running, settle};
use super::sim::{BAD, Sim, World_};
use std::collections::BTreeSet;
use undb_spec::MaxUnavailable;

/// Stores in three zones, and shards with a copy in each.
async fn zoned(stores: usize, shards: usize) -> Sim {
    let sim = running(stores, 0).await;
    let mut world = sim.state.lock();
    world.zones = 3;
    let of = |zone| world.records.keys().copied().filter(|id| world.zone_of(*id) == zone).collect();
    let zones: [Vec<u64>; 3] = [of(0), of(1), of(2)];
    let copies = |shard: usize| {
        zones.iter().zip([1, 7, 11]).map(|(ids, step)| ids[shard * step % ids.len()]).collect()
    };
    world.shards = (0..shards).map(copies).collect();
    drop(world);
    sim
}

fn leased(world: &World_) -> BTreeSet<u64> {
    world.leases.iter().flat_map(|lease| lease.stores.iter().copied()).collect()
}

/// To its end, with every shard up all the time; the stores of each wave.
async fn roll(sim: &Sim) -> Vec<BTreeSet<u64>> {
    sim.state.lock().cluster.template_hash = "two".into();
    let mut waves: Vec<BTreeSet<u64>> = Vec::new();
    for _ in 0..500 {
        pass(sim, |_| {}).await;
        let mut world = sim.state.lock();
        assert!(world.shards.iter().all(|shard| world.is_shard_up(shard)));
        let leased = leased(&world);
        if !leased.is_empty() && waves.last().is_none_or(|last| last.is_disjoint(&leased)) {
            waves.push(leased);
        }
        world.tick();
        if world.is_settled() {
            return waves;
        }
    }
    panic!("it does not end: {waves:?}");
}

fn lens(waves: &[BTreeSet<u64>]) -> Vec<usize> {
    waves.iter().map(BTreeSet::len).collect()
}

#[tokio::test]
async fn a_thousand_stores_roll_in_thirteen_waves_zone_by_zone() {
    let sim = zoned(1000, 400).await;
    let waves = roll(&sim).await;
    assert_eq!(lens(&waves), [1, 100, 100, 100, 33, 100, 100, 100, 33, 100, 100, 100, 33]);
    let world = sim.state.lock();
    let zones: Vec<usize> = waves.iter().flatten().map(|id| world.zone_of(*id)).collect();
    assert!(zones.is_sorted(), "{zones:?}");
}

#[tokio::test]
async fn stores_of_a_wave_that_share_a_shard_go_one_after_the_other() {
    let sim = zoned(9, 0).await;
    {
        let mut world = sim.state.lock();
        world.cluster.max_unavailable = MaxUnavailable::Percent(100);
        world.shards = vec![world.records.keys().copied().filter(|id| world.zone_of(*id) == 1).collect()];
    }
    assert_eq!(lens(&roll(&sim).await), [1, 2, 1, 1, 1, 3]);
}

#[tokio::test]
async fn under_a_control_plane_that_plans_no_waves_stores_roll_one_by_one() {
    let sim = zoned(6, 6).await;
    {
        let mut world = sim.state.lock();
        (world.zones, world.cluster.max_unavailable) = (0, MaxUnavailable::Stores(2));
    }
    assert_eq!(lens(&roll(&sim).await), [1; 6]);
}

#[tokio::test]
async fn an_image_that_cannot_start_stops_one_store_however_large_a_wave_may_be() {
    let sim = zoned(30, 30).await;
    sim.state.lock().cluster.template_hash = BAD.into();
    assert!(!settle(&sim, 20).await);
    assert_eq!(leased(&sim.state.lock()).len(), 1);
    sim.state.lock().cluster.template_hash = "one".into();
    assert!(settle(&sim, 20).await);
}

#[tokio::test]
async fn a_store_that_is_away_makes_the_wave_smaller() {
    let sim = zoned(30, 0).await;
    {
        let mut world = sim.state.lock();
        (world.cluster.template_hash, world.cluster.replace_after_ms) = ("two".into(), None);
        let lost = world.stores.get_mut("s-29").expect("a store");
        lost.is_node_lost = true;
        lost.seen.pod.as_mut().expect("a pod").is_ready = false;
    }
    let mut most = 0;
    for _ in 0..20 {
        pass(&sim, |_| {}).await;
        let mut world = sim.state.lock();
        most = most.max(leased(&world).len());
        world.tick();
    }
    assert_eq!(most, 2, "a tenth is three");
}

#[tokio::test]
async fn a_lease_over_the_stores_of_a_node_lives_until_all_are_back_and_opens_no_fence_for_a_new_pod() {
    let sim = zoned(6, 0).await;
    {
        let mut world = sim.state.lock();
        let uids = ["s-0", "s-3"].map(|name| world.stores[name].seen.pod.clone().expect("a pod").uid);
        let holder = crate::gate::Holder::of_evictions(uids.iter().map(String::as_str)).to_string();
        let ids = ["s-0", "s-3"].map(|name| world.id_of(name).expect("registered"));
        world.grant(undb_proto::v1::DisruptionKind::Restart, &ids, &holder, &[]).expect("granted");
        world.leases[0].phase = undb_proto::v1::DisruptionPhase::SafeToStop as i32;
        for name in ["s-0", "s-3"] {
            world.stores.get_mut(name).expect("a store").is_fence_open = true;
        }
        world.stores.get_mut("s-0").and_then(|s| s.seen.pod.as_mut()).expect("a pod").uid = "the next".into();
    }
    assert!(!settle(&sim, 5).await);
    {
        let mut world = sim.state.lock();
        assert_eq!(["s-0", "s-3"].map(|name| world.stores[name].is_fence_open), [false, true]);
        world.terminate("s-3");
    }
    assert!(settle(&sim, 20).await);
}

#[tokio::test]
async fn a_store_that_is_back_is_given_back_while_the_next_pod_of_another_of_its_node_is_pending() {
    let sim = zoned(6, 0).await;
    let ids = {
        let mut world = sim.state.lock();
        let uids = ["s-0", "s-3"].map(|name| world.stores[name].seen.pod.clone().expect("a pod").uid);
        let holder = crate::gate::Holder::of_evictions(uids.iter().map(String::as_str)).to_string();
        let ids = ["s-0", "s-3"].map(|name| world.id_of(name).expect("registered"));
        let all: Vec<u64> = world.records.keys().copied().filter(|id| !ids.contains(id)).collect();
        world.shards = vec![[ids[0], all[0], all[1]].into(), [ids[1], all[2], all[3]].into()];
        world.grant(undb_proto::v1::DisruptionKind::Restart, &ids, &holder, &[]).expect("granted");
        world.leases[0].phase = undb_proto::v1::DisruptionPhase::Stopped as i32;
        world.stores.get_mut("s-0").and_then(|s| s.seen.pod.as_mut()).expect("a pod").uid = "the next".into();
        world.terminate("s-3");
        ids
    };
    pass(&sim, |_| {}).await;
    assert_eq!(leased(&sim.state.lock()), ids.into(), "a Pod that is ending could still be proven up");
    {
        let mut world = sim.state.lock();
        let pod = world.stores.get_mut("s-3").and_then(|s| s.seen.pod.as_mut()).expect("a pod");
        (pod.uid, pod.is_terminating, pod.is_running, pod.is_pending) =
            ("another".into(), false, false, true);
    }
    pass(&sim, |_| {}).await;
    assert_eq!(leased(&sim.state.lock()), [ids[1]].into());
    assert!(settle(&sim, 20).await);
}
