//! Rolls, cut into waves.

use super::*;
use rand::prelude::*;

fn roll(count: u64, group: impl Fn(u64) -> u64, wave_len_max: usize) -> Roll {
    let stores = (1..=count).map(|id| (id, group(id).to_string())).collect();
    Roll { stores, wave_len_max, is_one_first: false }
}

fn stores(planned: &Waves) -> Vec<Vec<u64>> {
    planned.waves.iter().map(|wave| wave.stores.clone()).collect()
}

#[test]
fn waves_go_zone_by_zone_and_are_no_larger_than_allowed() {
    let mut state = cluster(9);
    table(&mut state, "t", 2, &[vec![1, 2, 3], vec![4, 5, 6], vec![7, 8, 9], vec![1, 5, 9]]);
    let by_zone = roll(9, |id| id % 3, 2);
    let planned = waves(&state, &by_zone);
    assert_eq!(stores(&planned), [vec![3, 6], vec![9], vec![1, 4], vec![7], vec![2, 5], vec![8]]);
    assert_eq!(planned.waves[2].shards, 3);
    let tried = waves(&state, &Roll { is_one_first: true, ..by_zone });
    assert_eq!(stores(&tried)[..2], [vec![3], vec![6, 9]]);
}

#[test]
fn stores_of_one_zone_go_together_as_far_as_their_shards_can_spare_them() {
    let mut state = cluster(5);
    table(&mut state, "five", 3, &[vec![1, 2, 3, 4, 5]]);
    assert_eq!(stores(&waves(&state, &roll(5, |_| 0, 5))), [vec![1, 2], vec![3, 4], vec![5]]);
    table(&mut state, "three", 2, &[vec![1, 2, 3]]);
    assert_eq!(stores(&waves(&state, &roll(5, |_| 0, 5))), [vec![1, 4], vec![2, 5], vec![3]]);
}

#[test]
fn a_store_that_cannot_restart_even_alone_is_named_and_in_no_wave() {
    let mut state = cluster(3);
    table(&mut state, "only", 1, &[vec![1]]);
    table(&mut state, "agreed", 0, &[vec![2]]);
    let planned = waves(&state, &roll(3, |_| 0, 3));
    assert_eq!(stores(&planned), [vec![2, 3]]);
    let stuck: Vec<_> = planned.stuck.iter().map(|(id, by)| (*id, &by.table[..], by.reason)).collect();
    assert_eq!(stuck, [(1, "only", Reason::SingleReplicaTable)]);
}

#[test]
fn where_each_machine_is_a_zone_the_gate_grants_every_wave_and_none_with_a_later_store_added() {
    let (mut state, mut random) = (cluster(30), StdRng::seed_from_u64(1));
    let all: Vec<u64> = (1..=30).collect();
    let placements: Vec<Vec<u64>> = (0..40).map(|_| all.sample(&mut random, 3).copied().collect()).collect();
    let mut seen = Observations::new(0);
    for (shard, stores) in table(&mut state, "t", 2, &placements).into_iter().zip(&placements) {
        for at_ms in [500, 900] {
            seen.note_leader(shard, healthy(&state, shard, stores[0], at_ms), &settings());
        }
    }
    all.iter().for_each(|id| seen.note_store(*id, store_seen(900, true)));
    let is_granted = |stores: &[u64]| {
        let question = Question {
            kind: DisruptionKind::Restart,
            stores: stores.iter().copied().collect(),
            step: Step::Acquire,
        };
        let now = Now { monotonic_ms: 1_000, wall_ms: 1_000 };
        matches!(decide(&state, &seen, &settings(), now, &question), Decision::Granted(_))
    };
    let planned = stores(&waves(&state, &roll(30, |id| id, 30)));
    assert_eq!(planned.concat().len(), 30);
    for (at, wave) in planned.iter().enumerate() {
        assert!(is_granted(wave), "{wave:?}");
        let more =
            planned[at + 1..].concat().into_iter().find(|id| is_granted(&[&wave[..], &[*id]].concat()));
        assert_eq!(more, None, "{wave:?}");
    }
}
