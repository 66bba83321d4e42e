//! Stores whose groups all sleep: their heartbeats name no replica, only how lately the other stores have answered.

use crate::support;
use crate::support::{FakeStore, Shared, World, admin, channel, eventually, start_stores};
use std::collections::BTreeMap;
use std::time::Instant;
use undb_proto::v1::control_client::ControlClient;
use undb_proto::v1::{self, ErrorCode};
use undb_server::Running;

/// A store that has taken over from one of the model.
struct Sleeper {
    /// Without replicas, and dated by the last answer.
    next: v1::HeartbeatRequest,
    answered: Instant,
    replicas: Vec<v1::ReplicaReport>,
}

impl Sleeper {
    fn of(store: &FakeStore) -> Self {
        let mut replicas = store.world.lock().reports(store.id);
        for report in &mut replicas {
            let members = report.shard.clone().expect("a shard").replicas;
            for peer in &mut report.peers {
                let member = members.iter().find(|r| r.replica_id == peer.replica_id);
                peer.asleep_on_store_id = member.expect("a member").store_id;
            }
        }
        let next =
            v1::HeartbeatRequest { store_id: store.id, uuid: store.uuid.clone(), ..Default::default() };
        Self { next, answered: Instant::now(), replicas }
    }

    /// A heartbeat without changes; after a whole one, where control asks for that.
    async fn beat(&mut self, running: &Running, pair_ms_ago: &BTreeMap<u64, u64>) {
        let mut control = ControlClient::new(channel(running.address));
        loop {
            let since_number = self.next.number;
            self.next.number += 1;
            self.next.echo_ms_ago = self.answered.elapsed().as_millis() as u64;
            let changes = v1::HeartbeatChangesRequest {
                heartbeat: Some(self.next.clone()),
                since_number,
                pair_ms_ago: pair_ms_ago.clone().into_iter().collect(),
                ..Default::default()
            };
            let answer = control.heartbeat_changes(changes).await.expect("an answer").into_inner();
            if answer.error.is_none() {
                assert_eq!(answer.kept_number, self.next.number);
                (self.next.echo_lease, self.next.echo_ms) = (answer.control_lease, answer.now_ms);
                self.answered = Instant::now();
                return;
            }
            let code = answer.error.map(|error| error.code());
            assert!(matches!(code, Some(ErrorCode::Conflict | ErrorCode::NotLeader)), "{code:?}");
            let whole = v1::HeartbeatRequest { replicas: self.replicas.clone(), ..self.next.clone() };
            control.heartbeat(whole).await.expect("an answer");
        }
    }
}

async fn status(running: &Running) -> v1::StatusResponse {
    admin(running).status(v1::Empty {}).await.expect("an answer").into_inner()
}

/// All stores beat, hearing each other so, until it holds of the status.
async fn until(
    running: &Running,
    sleepers: &mut [Sleeper],
    pair_ms_ago: BTreeMap<u64, u64>,
    holds: impl Fn(&v1::StatusResponse) -> bool,
) {
    let sleepers = tokio::sync::Mutex::new(sleepers);
    eventually("the status", || async {
        let mut sleepers = sleepers.lock().await;
        for sleeper in sleepers.iter_mut() {
            sleeper.beat(running, &pair_ms_ago).await;
        }
        let status = status(running).await;
        holds(&status).then_some(()).ok_or_else(|| format!("{pair_ms_ago:?}: {status:?}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sleeping_shards_are_available_as_long_as_their_stores_hear_each_other() {
    let dir = tempfile::tempdir().expect("a directory");
    let running = support::start(dir.path()).await;
    let world = Shared::new(parking_lot::Mutex::new(World::default()));
    let stores = start_stores(&world, 3, running.address.to_string()).await;
    eventually("a healthy cluster", || async {
        let status = status(&running).await;
        (status.healthy && status.tables > 0).then_some(()).ok_or_else(|| format!("{:?}", status.problems))
    })
    .await;
    stores.iter().for_each(|store| store.ended.begin());
    let mut sleepers: Vec<Sleeper> = stores.iter().map(Sleeper::of).collect();
    let all = |ms_ago| stores.iter().map(|store| (store.id, ms_ago)).collect();

    let is_fine = |status: &v1::StatusResponse| status.healthy;
    let is_down = |status: &v1::StatusResponse| {
        status.stores.iter().all(|store| store.alive) && status.shards_available == 0
    };
    until(&running, &mut sleepers, BTreeMap::new(), is_down).await;
    until(&running, &mut sleepers, all(100), is_fine).await;
    until(&running, &mut sleepers, all(60_000), is_down).await;
    until(&running, &mut sleepers, all(100), is_fine).await;
}
