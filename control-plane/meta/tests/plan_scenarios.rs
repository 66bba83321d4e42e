//! What the control planes of other systems got wrong (test-support/scenarios.md).

use crate::world::run::Run;
use undb_meta::gate::granted;
use undb_meta::plan::{Action, plan};
use undb_proto::v1::{self, DisruptionKind, DisruptionPhase as Phase, meta_command::Op};

fn cluster(stores: usize, shards: u32) -> Run {
    let mut run = Run::new(1);
    (0..stores).for_each(|_| _ = run.add_store());
    run.create_table("t", shards);
    run.settle(30);
    run
}

fn led_by(run: &Run, store_id: u64) -> usize {
    run.world.reports(store_id).iter().filter(|report| report.is_leader).count()
}

/// Scenario 13, pingcap/tidb-operator#3722: leaders came back between the drain and the deletion of the Pod.
#[test]
fn leaders_stay_off_a_store_that_runs_from_its_drain_until_it_is_proven_up() {
    let mut run = cluster(3, 12);
    let store_id = *run.world.stores.keys().next().expect("three");
    assert_eq!(led_by(&run, store_id), 4);
    let (decision, ttl_ms) = (|run: &Run| Some(granted(&run.state, run.now())), 600_000);
    let acquire = v1::AcquireDisruption {
        kind: DisruptionKind::Restart as i32,
        stores: vec![store_id],
        holder: "h".into(),
        ttl_ms,
        max_duration_ms: ttl_ms,
        decision: decision(&run),
    };
    let v1::DisruptionLease { lease_id, token, .. } =
        run.apply(Op::AcquireDisruption(acquire)).disruption_lease.expect("granted");
    for phase in [Phase::Draining, Phase::SafeToStop, Phase::Stopped, Phase::CatchingUp] {
        let renew =
            v1::RenewDisruption { lease_id, token, ttl_ms, phase: phase as i32, decision: decision(&run) };
        run.apply(Op::RenewDisruption(renew));
        for _ in 0..60 {
            run.round(0);
            assert_eq!(led_by(&run, store_id), 0, "{phase:?}");
        }
    }
    let release =
        v1::ReleaseDisruption { lease_id, token, proven_up: vec![store_id], decision: decision(&run) };
    run.apply(Op::ReleaseDisruption(release));
    run.settle(60);
    assert_eq!(led_by(&run, store_id), 4, "only the lease kept them away");
}

/// Scenario 25, apache/incubator-pegasus#1572: each replica met an error, and all were thrown away.
#[test]
fn where_all_replicas_of_a_shard_are_damaged_none_is_destroyed_or_made_anew() {
    let mut run = cluster(6, 1);
    for _ in 0..300 {
        run.now_ms += 1000;
        for store_id in run.world.stores.keys() {
            let damaged = |report: v1::ReplicaReport| v1::ReplicaReport {
                shard: report.shard,
                replica_id: report.replica_id,
                fault: "its log has rotted".into(),
                ..Default::default()
            };
            let reports = run.world.reports(*store_id).into_iter().map(damaged).collect();
            run.seen.note_report(*store_id, run.now_ms, run.settings.disconnected_ms, reports);
        }
        for task in plan(&run.state, &run.seen, &run.settings, run.now()) {
            assert!(matches!(task.action, Action::SetTable { .. }), "{task:?}");
            run.execute(task);
        }
    }
}
