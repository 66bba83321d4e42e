//! Stores that run, but whose links or disks are damaged.

use crate::world::run::Run;
use undb_meta::plan::{Heard, View, plan};
use undb_proto::v1;

const SHARDS: u32 = 12;

fn begun() -> Run {
    let mut run = Run::new(1);
    (0..3).for_each(|_| _ = run.add_store());
    run.create_table("t", SHARDS);
    run.settle(30);
    run.assert_settled(1);
    run
}

/// Runs for some seconds with heartbeats that `change` has edited, and returns how often a leader has changed.
fn run_with(run: &mut Run, seconds: u64, change: impl Fn(&mut v1::HeartbeatRequest)) -> u64 {
    let terms = |run: &Run| run.world.groups.values().map(|group| group.term).sum::<u64>();
    let before = terms(run);
    for _ in 0..seconds {
        run.now_ms += 1000;
        run.world.tick();
        let mut heard = Heard::new(run.seen.clone());
        for &store_id in run.world.stores.keys() {
            let stats = Some(v1::StoreStats { uptime_ms: 60_000, ..Default::default() });
            let replicas = run.world.reports(store_id);
            let mut beat = v1::HeartbeatRequest {
                store_id,
                stats,
                replicas,
                clock_ms: run.now_ms,
                ..Default::default()
            };
            change(&mut beat);
            assert!(heard.whole(beat, run.now_ms, &run.settings));
        }
        run.seen = heard.observations;
        plan(&run.state, &run.seen, &run.settings, run.now()).into_iter().for_each(|task| run.execute(task));
    }
    terms(run) - before
}

fn view(run: &Run) -> View<'_> {
    View::new(&run.state, &run.seen, &run.settings, run.now())
}

fn led(run: &Run) -> [usize; 3] {
    [1, 2, 3].map(|id| run.world.reports(id).iter().filter(|report| report.is_leader).count())
}

fn live_voters(run: &Run) -> Vec<usize> {
    run.state.shards().map(|record| view(run).live_voters(record)).collect()
}

fn break_link(beat: &mut v1::HeartbeatRequest) {
    beat.unreachable_store_ids
        .extend([(1, 2), (2, 1)].iter().filter(|link| link.0 == beat.store_id).map(|link| link.1));
}

#[test]
fn leaders_leave_both_ends_of_a_broken_link_and_return_only_after_it_has_stayed_repaired() {
    let mut run = begun();
    run_with(&mut run, 1, break_link);
    assert!(live_voters(&run).contains(&2));
    run_with(&mut run, 30, break_link);
    assert_eq!((led(&run), live_voters(&run)), ([0, 0, SHARDS as usize], vec![3; SHARDS as usize]));
    for _ in 0..10 {
        assert_eq!(run_with(&mut run, 2, |_| ()) + run_with(&mut run, 2, break_link), 0, "the link flaps");
    }
    run_with(&mut run, 300, |_| ());
    assert!(!led(&run).contains(&0), "{:?}", led(&run));
}

#[test]
fn a_store_that_has_died_is_not_a_broken_link() {
    let mut run = begun();
    run.world.stores.get_mut(&2).expect("a store").up = false;
    run.settle(8);
    let mut heard = Heard::new(run.seen.clone());
    let beat = v1::HeartbeatRequest { store_id: 1, unreachable_store_ids: vec![2], ..Default::default() };
    assert!(heard.whole(beat, run.now_ms, &run.settings));
    run.seen = heard.observations;
    assert!(view(&run).broken_links().is_empty());
}

#[test]
fn a_replica_on_a_stalled_disk_does_not_count() {
    let mut run = begun();
    run_with(&mut run, 1, |beat| {
        let stats = beat.stats.as_mut().filter(|_| beat.store_id == 1);
        stats.into_iter().for_each(|stats| stats.set_disk_trouble(v1::DiskTrouble::Stalled));
    });
    assert_eq!(live_voters(&run), [2; SHARDS as usize]);
}

#[test]
fn no_leader_is_balanced_to_a_full_disk() {
    let mut run = begun();
    run.world.stores.get_mut(&1).expect("a store").up = false;
    run.settle(2);
    run.world.stores.get_mut(&1).expect("a store").up = true;
    run_with(&mut run, 300, |beat| {
        beat.stats.iter_mut().for_each(|stats| stats.disk_full = beat.store_id == 1)
    });
    assert_eq!(led(&run)[0], 0);
    run_with(&mut run, 300, |_| ());
    assert_ne!(led(&run)[0], 0);
}
