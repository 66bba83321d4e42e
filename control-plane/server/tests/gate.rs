//! Who is answered by the availability gate when little is known.

mod support;

use support::{Shared, World, admin, channel, config, eventually, start_stores};
use undb_proto::v1::meta_client::MetaClient;
use undb_proto::v1::meta_command::Op;
use undb_proto::v1::{self, DisruptionKind, DisruptionPhase};
use undb_server::{Running, embedded};

async fn three_stores(dir: &std::path::Path, unsafe_gate_off: bool) -> (Running, Vec<support::FakeStore>) {
    let mut config = config(dir);
    config.tuning.unsafe_gate_off = unsafe_gate_off;
    let running = embedded::start(config, support::shutdown()).await.expect("the control plane starts");
    let world = Shared::new(parking_lot::Mutex::new(World::default()));
    let stores = start_stores(&world, 3, running.address.to_string()).await;
    eventually("a healthy cluster", || {
        let mut client = admin(&running);
        async move {
            let status = client.status(v1::Empty {}).await.map_err(|e| e.to_string())?.into_inner();
            match status.healthy && status.tables > 0 {
                true => Ok(()),
                false => Err(format!("{:?}", status.problems)),
            }
        }
    })
    .await;
    (running, stores)
}

async fn acquire(running: &Running, store: u64) -> v1::DisruptionResponse {
    let request = v1::AcquireDisruptionRequest {
        kind: DisruptionKind::Restart as i32,
        stores: vec![store],
        holder: format!("test/{store}"),
        ttl_ms: 10_000,
        max_duration_ms: 60_000,
        ..Default::default()
    };
    admin(running).acquire_disruption(request).await.expect("an answer").into_inner()
}

/// As a process of control that gets the heartbeats of other stores only.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_gate_decides_by_what_stores_answer_and_needs_no_heartbeat() {
    let dir = tempfile::tempdir().expect("a directory");
    let (running, stores) = three_stores(dir.path(), false).await;
    stores.iter().for_each(|store| store.quiet.begin());
    eventually("stores that are not heard of", || async {
        let status = admin(&running).status(v1::Empty {}).await.map_err(|e| e.to_string())?.into_inner();
        status.stores.iter().all(|s| s.silent_ms > 2_000).then_some(()).ok_or_else(|| format!("{status:?}"))
    })
    .await;
    eventually("a lease", || async {
        let answer = acquire(&running, stores[0].id).await;
        answer.done.then_some(()).ok_or_else(|| format!("{answer:?}"))
    })
    .await;
    let second = acquire(&running, stores[1].id).await;
    assert!(!second.done && second.blocking_count == 1, "{second:?}");
    let unknown = acquire(&running, 999).await;
    assert!(!unknown.done && !unknown.refusal.is_empty(), "{unknown:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_has_just_died_blocks_though_its_last_heartbeat_is_fresh() {
    let dir = tempfile::tempdir().expect("a directory");
    let (running, stores) = three_stores(dir.path(), false).await;
    stores[2].kill();
    let denied = acquire(&running, stores[0].id).await;
    assert!(denied.error.is_none() && !denied.done && denied.blocking_count == 1, "{denied:?}");
    // cockroach#131843: a check that says no and not where.
    let shard_ids: Vec<u64> = stores[0].world.lock().groups.keys().copied().collect();
    assert_eq!(denied.blocking.iter().map(|shard| shard.shard_id).collect::<Vec<_>>(), shard_ids);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_stores_of_one_shard_are_planned_as_three_waves() {
    let dir = tempfile::tempdir().expect("a directory");
    let (running, stores) = three_stores(dir.path(), false).await;
    let plan = async |name: &str| {
        let request = v1::PlanRolloutRequest {
            store_cluster: name.into(),
            wave_percent_max: 100,
            ..Default::default()
        };
        admin(&running).plan_rollout(request).await.expect("an answer").into_inner()
    };
    let planned = plan("default").await;
    let mut waves: Vec<Vec<u64>> = planned.waves.into_iter().map(|wave| wave.stores).collect();
    waves.sort();
    assert_eq!(waves, stores.iter().map(|store| vec![store.id]).collect::<Vec<_>>());
    assert_eq!(planned.wave_stores_max, 3);
    assert_eq!(plan("other").await.error.map(|e| e.code()), Some(v1::ErrorCode::NotFound));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_the_gate_off_every_store_may_go_at_once() {
    let dir = tempfile::tempdir().expect("a directory");
    let (running, stores) = three_stores(dir.path(), true).await;
    for store in &stores {
        let lease = acquire(&running, store.id).await;
        assert!(lease.done && lease.lease.is_some(), "{lease:?}");
    }
}

/// It was paused with its machine, and another one has decided since. All that it remembers says yes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_store_stops_by_the_memory_of_a_process_that_has_lost_the_control_lease() {
    let dir = tempfile::tempdir().expect("a directory");
    let (running, stores) = three_stores(dir.path(), true).await;
    let lease = acquire(&running, stores[0].id).await.lease.expect("granted");
    let may_stop = |ttl_ms| {
        let mut client = admin(&running);
        let wanted = DisruptionPhase::SafeToStop as i32;
        let (lease_id, token) = (lease.lease_id, lease.token);
        let request = v1::DisruptionStatusRequest { lease_id, token, ttl_ms, wanted, ..Default::default() };
        async move { client.disruption_status(request).await.expect("an answer").into_inner() }
    };
    let yes = may_stop(10_000).await;
    assert!(yes.done, "{yes:?}");

    let address = running.address.to_string();
    let taken = v1::AcquireControlLease { owner: "another".into(), address, ttl_ms: 60_000 };
    let command = Some(v1::MetaCommand { op: Some(Op::AcquireControlLease(taken)), ..Default::default() });
    let request = v1::ProposeRequest { command, level: undb_types::LEVEL, ..Default::default() };
    let taken = MetaClient::new(channel(running.address)).propose(request).await.expect("an answer");
    assert_eq!(taken.into_inner().error, None);
    let answer = may_stop(0).await;
    assert!(!answer.done && answer.error.is_some(), "{answer:?}");
}
