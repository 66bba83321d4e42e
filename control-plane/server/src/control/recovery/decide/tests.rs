//! Tests which replica is forced, and which shards are left alone.

use super::*;
use RecoveryOutcome::*;

fn listed(id: u64, (start, end): (&'static str, &'static str), version: u64, count: u64) -> v1::Shard {
    let replica =
        |store_id| v1::Replica { replica_id: id * 10 + store_id, store_id, role: Role::Voter as i32 };
    v1::Shard {
        shard_id: id,
        table_id: 1,
        range: Some(v1::KeyRange { start: start.into(), end: end.into() }),
        epoch: Some(v1::Epoch { version, conf: 1 }),
        replicas: (1..=count).map(replica).collect(),
        version_base: 0,
    }
}

fn answered(
    own: &v1::Shard,
    last_term: u64,
    index: u64,
    change: impl Fn(&mut v1::ForceReplicaResponse),
) -> Found {
    let report = v1::ReplicaReport {
        shard: Some(own.clone()),
        last_index: index,
        applied_index: index,
        ..Default::default()
    };
    let mut answer = v1::ForceReplicaResponse { report: Some(report), last_term, ..Default::default() };
    change(&mut answer);
    Found::Answered(Box::new(answer))
}

/// The replicas that are not described are lost.
fn surveyed(shard: &v1::Shard, found: Vec<Found>) -> Surveyed {
    let found = found.into_iter().chain(std::iter::repeat(Found::Lost));
    Surveyed {
        table: "t".into(),
        record: v1::ShardRecord { shard: Some(shard.clone()), ..Default::default() },
        replicas: shard
            .replicas
            .iter()
            .zip(found)
            .map(|(r, found)| Inspected { replica: *r, found })
            .collect(),
        committed_index: 100,
        served_on_left: None,
    }
}

fn report(answer: &mut v1::ForceReplicaResponse) -> &mut v1::ReplicaReport {
    answer.report.as_mut().expect("a report")
}

#[test]
fn a_shard_is_forced_only_without_a_majority_and_from_its_best_replica() {
    let shard = listed(1, ("", ""), 1, 5);
    let at = |term, index| answered(&shard, term, index, |_| {});
    let failed = |generation| {
        answered(&shard, 9, 0, move |answer| {
            answer.started_generation = generation;
            report(answer).fault = "corrupt".into();
        })
    };
    let started = answered(&shard, 1, 5, |answer| answer.started_generation = 1);
    let joint = answered(&shard, 3, 99, |answer| {
        let report = report(answer);
        (report.joint, report.voters_outgoing, report.voters_incoming) =
            (true, vec![11, 12, 13], vec![11, 14, 15]);
    });
    let unapplied = answered(&shard, 2, 90, |answer| {
        let report = report(answer);
        (report.has_forgotten, report.applied_index) = (true, 0);
    });
    let silent = || Found::Unknown("silent".into());
    let cases = [
        ("an older disk that has applied nothing", vec![unapplied], RecoveryPlanned, 1, 10),
        ("the longer log", vec![at(2, 80), at(2, 90)], RecoveryPlanned, 2, 10),
        ("the later term", vec![at(3, 80), at(2, 90)], RecoveryPlanned, 1, 20),
        ("the interrupted recovery", vec![at(2, 100), started], RecoveryPlanned, 2, 95),
        ("a failed replica cannot vote", vec![at(2, 100), at(2, 90), failed(0)], RecoveryPlanned, 1, 0),
        ("one half of a change", vec![joint, at(2, 90), at(2, 90)], RecoveryPlanned, 1, 1),
        ("a majority", vec![at(2, 80), at(2, 90), at(0, 0), silent()], RecoveryNotNeeded, 2, 0),
        ("a silent store", vec![at(2, 80), silent()], RecoveryBlocked, 1, 0),
        ("the chosen replica has failed", vec![at(2, 80), failed(1)], RecoveryBlocked, 1, 0),
        ("the last replica has failed", vec![failed(0)], RecoveryBlocked, 0, 0),
        ("only empty replicas", vec![at(0, 0), Found::Missing], RecoveryNoSurvivor, 0, 0),
    ];
    for (case, found, outcome, store_id, missing_entries) in cases {
        let Decision { report, order, contradicts } = decide(vec![surveyed(&shard, found)]).remove(0);
        let decided = (report.outcome(), report.store_id, report.missing_entries, contradicts);
        assert_eq!(decided, (outcome, store_id, missing_entries, false), "{case}");
        assert_eq!(order.map(|order| order.generation), (outcome == RecoveryPlanned).then_some(1), "{case}");
    }
}

#[test]
fn a_survivor_that_hears_a_leader_contradicts_the_administrator() {
    let shard = listed(1, ("", ""), 1, 3);
    let found = vec![answered(&shard, 2, 100, |answer| answer.has_leader = true)];
    assert!(decide(vec![surveyed(&shard, found)])[0].contradicts);
}

#[test]
fn a_replica_that_missed_a_split_keeps_the_keys_of_which_nothing_else_survives() {
    let (before, left) = (listed(1, ("", "t"), 1, 3), listed(1, ("", "g"), 3, 3));
    let (middle, right, other) =
        (listed(2, ("g", "m"), 3, 3), listed(3, ("m", "t"), 2, 3), listed(4, ("t", ""), 1, 3));
    let unborn = answered(&middle, 0, 0, |answer| report(answer).is_unborn = true);
    let decisions = decide(vec![
        surveyed(&left, vec![answered(&before, 2, 100, |_| {})]),
        surveyed(&middle, vec![unborn]),
        surveyed(&right, vec![answered(&right, 2, 100, |_| {})]),
        surveyed(&other, vec![]),
    ]);
    let outcomes: Vec<_> = decisions.iter().map(|d| (d.report.outcome(), d.order.is_some())).collect();
    assert_eq!(
        outcomes,
        [
            (RecoveryPlanned, true),
            (RecoveryPlanned, false),
            (RecoveryPlanned, true),
            (RecoveryNoSurvivor, false)
        ]
    );
    let widest = decisions[0].order.as_ref().and_then(|order| order.widest.as_ref()).expect("a wider range");
    assert_eq!((&range_of(widest).end[..], version_of(widest)), (&b"m"[..], 4));
}

#[test]
fn a_missed_merge_is_reported_and_the_right_half_of_a_running_merge_waits() {
    let (before, merged) = (listed(1, ("", "m"), 1, 3), listed(1, ("", ""), 3, 3));
    let decision = decide(vec![surveyed(&merged, vec![answered(&before, 2, 100, |_| {})])]).remove(0);
    assert!(decision.report.message.contains("missed a merge"), "{decision:?}");

    let right = listed(2, ("m", ""), 1, 3);
    let mut shard = surveyed(&right, vec![answered(&right, 2, 100, |_| {})]);
    shard.record.merge = Some(v1::PlannedMerge { left_id: 1, right_id: 2 });
    let decision = decide(vec![shard]).remove(0);
    assert_eq!((decision.report.outcome(), decision.order), (RecoveryPlanned, None));
}

#[test]
fn the_locks_and_commit_records_of_the_survivor_are_reported() {
    let shard = listed(1, ("", ""), 1, 3);
    let locks = Some(v1::LockReport { locks: 2, records: 1, ..Default::default() });
    let survivor = answered(&shard, 3, 100, |answer| answer.locks = locks);
    let message = decide(vec![surveyed(&shard, vec![survivor])]).remove(0).report.message;
    assert!(message.contains("2 locks and 1 commit record of unfinished transactions"), "{message}");
}
