//! Who is answered by the availability gate when little is known.

use crate::support;
use crate::support::{Shared, World, admin, channel, config, eventually, start_stores};
use undb_proto::v1::meta_client::MetaClient;
use undb_proto::v1::meta_command::Op;
use undb_proto::v1::{self, DisruptionKind, DisruptionPhase};
use undb_server::{Running, embedded};

async fn three_stores(dir: &std::path::Path, unsafe_gate_off: bool) -> (Running, Vec<support::FakeStore>) {
    let mut config = config(dir);
    config.tuning.unsafe_gate_off = unsafe_gate_off;
    with_stores(config, 3).await
}

async fn with_stores(config: embedded::Config, count: usize) -> (Running, Vec<support::FakeStore>) {
    let running = embedded::start(config, support::shutdown()).await.expect("the control plane starts");
    let world = Shared::new(parking_lot::Mutex::new(World::default()));
    let stores = start_stores(&world, count, running.address.to_string()).await;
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
    acquire_all(running, &[store]).await
}

async fn acquire_all(running: &Running, stores: &[u64]) -> v1::DisruptionResponse {
    let request = v1::AcquireDisruptionRequest {
        kind: DisruptionKind::Restart as i32,
        stores: stores.into(),
        holder: format!("test/{stores:?}"),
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_that_is_back_leaves_the_lease_that_it_shares_with_one_that_is_not() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut config = config(dir.path());
    config.tuning.balance_moves_per_store_max = 0;
    let (running, stores) = with_stores(config, 6).await;
    let table =
        r#"{"apiVersion": "undb.io/v1alpha1", "kind": "Table", "metadata": {"name": "t"}, "spec": {}}"#;
    let holders = eventually("a replica on each store", || async {
        let request = v1::ApplyRequest { object_json: table.into(), ..Default::default() };
        admin(&running).apply(request).await.map_err(|e| e.to_string())?;
        let world = stores[0].world.lock();
        let of = |store: &support::FakeStore| Some(world.reports(store.id).first()?.shard.as_ref()?.shard_id);
        stores.iter().map(of).collect::<Option<Vec<u64>>>().ok_or_else(|| "some have none".to_owned())
    })
    .await;
    let other = holders.iter().position(|shard| *shard != holders[0]).expect("two shards");
    let (back, away) = (&stores[0], &stores[other]);
    let v1::DisruptionLease { lease_id, token, .. } = eventually("a lease", || async {
        let answer = acquire_all(&running, &[back.id, away.id]).await;
        answer.lease.clone().filter(|_| answer.done).ok_or_else(|| format!("{answer:?}"))
    })
    .await;
    away.kill();
    let wanted = DisruptionPhase::CatchingUp as i32;
    let request = v1::DisruptionStatusRequest { lease_id, token, wanted, ..Default::default() };
    assert!(admin(&running).disruption_status(request).await.expect("an answer").into_inner().done);
    let release = || async {
        let request = v1::ReleaseDisruptionRequest { lease_id, token };
        let answer = admin(&running).release_disruption(request).await.expect("an answer").into_inner();
        assert!(!answer.done, "{answer:?}");
        let is_narrow = answer.lease.as_ref().is_some_and(|lease| lease.stores == [away.id]);
        is_narrow.then_some(()).ok_or_else(|| format!("{answer:?}"))
    };
    eventually("a lease over the one that is away", release).await;
    eventually("the same again", release).await;

    let beside = |at: usize| (0..6).find(|n| *n != at && holders[*n] == holders[at]).expect("three copies");
    eventually("a lease beside the one that is back", || async {
        let answer = acquire(&running, stores[beside(0)].id).await;
        answer.done.then_some(()).ok_or_else(|| format!("{answer:?}"))
    })
    .await;
    assert!(!acquire(&running, stores[beside(other)].id).await.done);
}
