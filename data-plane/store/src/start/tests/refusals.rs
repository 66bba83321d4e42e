//! The order and the error codes of a write's refusals.
//!
//! The test starts with a valid write and adds the faults of `REFUSALS` from the last to the first, so each fault must take
//! precedence over those that are already there. Faults that exclude each other use different shards of the same store.

use super::support::caller::{encoded, mutation, put};
use super::support::{Cluster, PATIENCE, START_MS};
use crate::admission::overload::ConnectionWrites;
use crate::admission::quota::Ask;
use crate::start::assemble::Store;
use futures::StreamExt;
use std::sync::Arc;
use std::time::{Duration, Instant};
use undb_access::{Signer, ticket_text};
use undb_engine::GcReport;
use undb_engine::command::Mutation;
use undb_proto::v1::{self, ErrorCode};
use undb_runtime::{Bearer, rpc};
use undb_types::LinkRole;

const TABLE: u64 = 6;
const OF_OTHER_TABLE: u64 = 11;
const LED: u64 = 12;
const FOLLOWED: u64 = 13;
const LINKED: u64 = 14;
const FENCED: u64 = 15;
const FROZEN: u64 = 16;

/// An error code, a part of the error's message, and the fault that causes the error.
type Refusal = (ErrorCode, &'static str, fn(&mut Scenario));

/// The refusals in the order in which a store checks for them.
const REFUSALS: &[Refusal] = &[
    // On arrival.
    (ErrorCode::Unauthenticated, "present a signed", |s| (s.is_user, s.header.table_id) = (true, 99)),
    (ErrorCode::ServerBusy, "request memory", |s| s.lacks_memory = true),
    (ErrorCode::ClusterMismatch, "belongs to cluster", |s| s.header.cluster_id = "other".into()),
    (ErrorCode::StoreMismatch, "this is store", |s| s.header.store_id = 99),
    (ErrorCode::InvalidArgument, "at least one mutation", |s| s.mutations.clear()),
    (ErrorCode::InvalidArgument, "unless_kinds", |s| {
        s.mutations[0].unless_kinds = Mutation::WHOLE_VALUES.into()
    }),
    (ErrorCode::InvalidArgument, "would move the clock", |s| {
        (s.is_user, s.header.shard_id, s.header.after_ms) = (false, LED, Some(2 * START_MS));
    }),
    (ErrorCode::ShardNotFound, "not on this store", |s| s.header.shard_id = 99),
    (ErrorCode::PermissionDenied, "another table", |s| s.header.shard_id = OF_OTHER_TABLE),
    (ErrorCode::EpochNotMatch, "range has changed", |s| s.address(FROZEN, 99)),
    (ErrorCode::Splitting, "", |s| s.address(FROZEN, 2)),
    (ErrorCode::PermissionDenied, "may only read", |s| s.is_user = true),
    (ErrorCode::Unavailable, "damaged", |s| {
        s.store.replicas.get(FENCED).expect("here").quarantine("damaged")
    }),
    (ErrorCode::RecoveryInProgress, "being restored", |s| s.header.shard_id = FENCED),
    (ErrorCode::TableFull, "", |s| s.exhaust_quota(true)),
    (ErrorCode::QuotaExceeded, "requests per second", |s| s.exhaust_quota(false)),
    (ErrorCode::Unavailable, "linked table", |s| s.header.shard_id = LED),
    (ErrorCode::NotPrimary, "", |s| s.replicate(v1::Replicate { forwarded_term: 1, ..Default::default() })),
    (ErrorCode::InvalidArgument, "link mark", |s| {
        s.replicate(v1::Replicate { mark: "m".into(), ..Default::default() })
    }),
    (ErrorCode::InvalidArgument, "no operation", |s| {
        s.mutations.push(v1::Mutation { op: None, ..put("key", "") })
    }),
    // Before the proposal.
    (ErrorCode::NotLeader, "", |s| s.header.shard_id = FOLLOWED),
    (ErrorCode::ServerBusy, "overloaded", |s| s.is_overloaded = true),
    (ErrorCode::ServerBusy, "garbage collection", |s| s.is_throttled = true),
    (ErrorCode::DiskFull, "the leader", |s| s.is_disk_full = true),
];

/// A write, and the state of the store that receives it.
struct Scenario {
    store: Arc<Store>,
    header: v1::Header,
    mutations: Vec<v1::Mutation>,
    is_user: bool,
    lacks_memory: bool,
    is_overloaded: bool,
    is_throttled: bool,
    is_disk_full: bool,
}

impl Scenario {
    fn address(&mut self, shard_id: u64, version: u64) {
        (self.header.shard_id, self.header.epoch) = (shard_id, Some(v1::Epoch { version, conf: 1 }));
    }

    fn replicate(&mut self, replicate: v1::Replicate) {
        self.header.shard_id = LINKED;
        self.mutations.push(mutation("key", v1::mutation::Op::Replicate(replicate)));
    }

    fn exhaust_quota(&self, is_full: bool) {
        let quota = Some(v1::Quota { bytes: is_full.into(), requests_per_s: 1, bytes_per_s: 0 });
        let leader = Some(v1::Rates { milli_requests_per_s: 1, bytes_per_s: 0 });
        for shard_id in [LED, FENCED] {
            let share = v1::ShardShare { shard_id, quota, leader, is_full, ..Default::default() };
            self.store.replicas.get(shard_id).expect("here").load.change_limits(|limits| {
                limits.set_share(share, Instant::now());
                let _exhausted = limits.admit(Ask { keys: 1, ..Ask::default() }, Instant::now());
            });
        }
    }

    /// Returns the write's error. The store's own measurements lift some faults, so an attempt counts only if they all held.
    async fn refusal(&self) -> Option<v1::Error> {
        let (intake, began) = (&self.store.intake, Instant::now());
        let mut memory = intake.budget.nothing();
        memory.settle(if self.lacks_memory { 1 << 40 } else { 0 });
        let count = |_| ConnectionWrites::new(intake.admission.clone()).count(began.into());
        let backlog: Vec<_> = (0..if self.is_overloaded { 5000 } else { 0 }).map(count).collect();
        loop {
            if self.is_overloaded {
                intake.admission.proposal_starts(PATIENCE, Instant::now().into());
            }
            if self.is_throttled {
                let behind =
                    GcReport { moved_bytes: 1, freed_bytes: 1, pressure: 1.0, ..GcReport::default() };
                let bytes_per_s = intake.throttle.collected(&behind, Duration::from_secs(1));
                intake.throttle.reserve(3600 * bytes_per_s, Instant::now());
            }
            if self.is_disk_full {
                self.store.disk.close();
            }
            let error = self.send().await;
            if backlog.first().is_none_or(|write| write.is_excess(Instant::now().into()))
                && self.is_throttled != intake.throttle.backlog(Instant::now()).is_zero()
                && self.is_disk_full == self.store.disk.is_full()
            {
                return error;
            }
            assert!(began.elapsed() < PATIENCE, "the faults never held throughout an attempt");
        }
    }

    async fn send(&self) -> Option<v1::Error> {
        let bearer = Bearer::new(self.is_user.then(read_only_token).as_deref()).expect("a token");
        let channel = rpc::auth_channel(&self.store.names.address, bearer).expect("an address");
        let op = encoded(v1::kv_request::Op::Write(v1::WriteRequest { mutations: self.mutations.clone() }));
        let requests = vec![v1::KvRequest { id: 1, header: Some(self.header.clone()), op: Some(op) }];
        let messages = futures::stream::iter([v1::KvRequests { requests }]).chain(futures::stream::pending());
        let mut client = v1::kv_client::KvClient::new(channel);
        let mut answers = client.session(messages).await.expect("a session").into_inner();
        let message = tokio::time::timeout(PATIENCE, answers.message()).await.expect("in time");
        match message.expect("no error").expect("an answer").responses.remove(0).result {
            Some(v1::kv_response::Result::Error(error)) => Some(error),
            _ => None,
        }
    }
}

fn signer() -> Signer {
    Signer::new(1, &[1; 32]).expect("32 bytes")
}

fn read_only_token() -> String {
    let ticket = v1::Ticket {
        cluster_id: "test".into(),
        incarnation: 1,
        tenant: "shop".into(),
        subject: "ada".into(),
        table_id: TABLE,
        partitioning: v1::Partitioning::Range as i32,
        read_prefixes: vec!["key".into()],
        revision: 1,
        expires_at_ms: 2 * START_MS,
        ..Default::default()
    };
    ticket_text(&signer().sign(&ticket).expect("small"))
}

/// Creates the shards of `TABLE` on the first store. Each has one voter, so no election changes its leader.
async fn create_shards(cluster: &mut Cluster) {
    let stores = [0, 1].map(|node| cluster.nodes[node].store_id);
    let member =
        |replica_id, store_id, role: v1::Role| v1::Replica { replica_id, store_id, role: role.into() };
    for (shard_id, node) in [(LED, 0), (LINKED, 0), (FENCED, 0), (FROZEN, 0), (FOLLOWED, 1)] {
        let replicas = vec![member(10 * shard_id, stores[node], v1::Role::Voter)];
        cluster.shard = v1::Shard { shard_id, table_id: TABLE, replicas, ..cluster.shard.clone() };
        cluster.create(node, 10 * shard_id, true).await.expect("created");
        cluster.caller().put_once("key", "it leads", 1).await.expect("written");
    }
    cluster.shard.replicas.push(member(1, stores[0], v1::Role::Learner));
    cluster.create(0, 1, false).await.expect("created");
    let (authority, replicas) = (cluster.authority(stores[1]), cluster.shard.replicas.clone());
    let request = v1::ChangeMembersRequest { authority, shard_id: FOLLOWED, expected: None, replicas };
    assert_eq!(cluster.admin(1).change_members(request).await.expect("an answer").into_inner().error, None);

    let options =
        v1::SetOptionsRequest { authority: cluster.authority(stores[0]), revision: 1, ..Default::default() };
    let link = Some(LinkRole { site: 1, ..LinkRole::default() }.into());
    for request in [
        v1::SetOptionsRequest { shard_id: LINKED, change_retention_ms: 60_000, link, ..options.clone() },
        v1::SetOptionsRequest { shard_id: FENCED, restore_fence: 7, ..options },
    ] {
        assert_eq!(cluster.admin(0).set_options(request).await.expect("an answer").into_inner().error, None);
    }
    cluster.reshape(0, FROZEN, 1, v1::reshape_request::Step::Freeze(v1::Empty {})).await.expect("frozen");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_with_several_faults_is_refused_for_the_first() {
    let mut cluster = Cluster::start(2).await;
    create_shards(&mut cluster).await;
    let store = cluster.nodes[0].running.as_ref().expect("it is up").store.clone();
    cluster.control.wait("a known leader", |_| store.replicas.serving(FOLLOWED)?.group.redirect()).await;
    store.guard.learn(&v1::Trust {
        cluster_id: "test".into(),
        version: Some(v1::TrustVersion { incarnation: 1, revision: 1 }),
        keys: vec![signer().public_key()],
        ..Default::default()
    });
    let deadline_ms = PATIENCE.as_millis() as u32;
    let mut scenario = Scenario {
        header: v1::Header { shard_id: LED, deadline_ms, ..cluster.caller().header(store.names.store_id) },
        store,
        mutations: vec![put("key", "value")],
        is_user: false,
        lacks_memory: false,
        is_overloaded: false,
        is_throttled: false,
        is_disk_full: false,
    };
    assert_eq!(scenario.refusal().await, None);
    let mut mismatches = Vec::new();
    for (code, message, add_fault) in REFUSALS.iter().rev() {
        add_fault(&mut scenario);
        let error = scenario.refusal().await.unwrap_or_default();
        if error.code() != *code || !error.message.contains(message) {
            mismatches.push(format!(
                "expected {code:?} ({message}), got {:?} ({})",
                error.code(),
                error.message
            ));
        }
    }
    assert!(mismatches.is_empty(), "{mismatches:#?}");
}
