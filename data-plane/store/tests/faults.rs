//! Faults cost what is faulty, and no more: clocks, panics, memory.

use crate::support;
use crate::support::caller::{encoded, mutation, put};
use crate::support::{Cluster, START_MS};
use futures::StreamExt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use undb_proto::v1::reshape_request::Step;
use undb_proto::v1::{self, ErrorCode};
use undb_store::StoreError;
use undb_vfs::{Counters, Fault, File, Fs, OpKind, OpenHow, SimFs, Space};
use v1::kv_request::Op;
use v1::kv_response::Result as Answer;

const HOUR_MS: u64 = 3_600_000;
const YEAR_MS: u64 = 365 * 24 * HOUR_MS;

/// Each store's clock in turn, the leader's among them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clock_that_jumps_a_year_destroys_nothing_and_stops_nobody() {
    let cluster = Cluster::start_with_clocks(3).await;
    let caller = cluster.caller();
    let timed = v1::Put { value: "v".into(), ttl_ms: HOUR_MS, ..Default::default() };
    caller.write_idempotent(vec![mutation("timed", v1::mutation::Op::Put(timed))]).await.expect("written");
    for wrong in 0..3 {
        for now_ms in [START_MS + YEAR_MS, START_MS - YEAR_MS] {
            cluster.nodes[wrong].clock.set_wall_ms(now_ms);
            // Several sweeps and heartbeats later.
            for _ in 0..6 {
                cluster.control.next_heartbeat().await;
                caller.put("other", "v").await.expect("writes go on");
            }
            assert!(caller.get("timed").await.is_some(), "store {wrong} at {now_ms}");
        }
        cluster.nodes[wrong].clock.set_wall_ms(START_MS);
    }
    // One clock that stands still does not keep the record alive either.
    for node in &cluster.nodes[1..] {
        node.clock.advance(Duration::from_millis(2 * HOUR_MS));
    }
    let swept = |control: &support::control::State| {
        (control.report(control.leader(11)?, 11)?.live_keys == 1).then_some(())
    };
    cluster.control.wait("the sweep", swept).await;
    assert_eq!(caller.get("timed").await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn answers_say_what_time_it_is_for_most_stores() {
    let cluster = Cluster::start_with_clocks(3).await;
    let caller = cluster.caller();
    caller.put("k", "v").await.expect("written");
    let leader = cluster.leader().await;
    cluster.nodes[leader].clock.set_wall_ms(START_MS + YEAR_MS);
    caller.get("k").await.expect("there");
    assert_eq!(caller.now_ms(), START_MS);
}

/// Advances the clocks, and writes until an entry has the new time. A message that was under way still tells the old one.
async fn write_an_hour_later(cluster: &Cluster) {
    cluster.clock.advance(Duration::from_millis(HOUR_MS));
    let (caller, began) = (cluster.caller(), std::time::Instant::now());
    while cluster.report(cluster.leader().await, |_| true).await.time_ms < cluster.clock.now_ms() {
        assert!(began.elapsed() < support::PATIENCE, "the shard keeps its old time");
        caller.put("other", "v").await.expect("written");
        cluster.control.next_heartbeat().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_whose_clock_is_behind_is_told_from_when_on_its_writes_are_young_enough() {
    let cluster = Cluster::start(3).await;
    let caller = cluster.caller();
    let count = || mutation("n", v1::mutation::Op::Increment(v1::Increment { by: 1, ..Default::default() }));
    let id = |client, first_attempt_ms| Some(v1::RequestId { client, seq: 1, first_attempt_ms });
    caller.write(vec![count()], id(1, START_MS)).await.expect("written");
    // Idle for so long it is forgotten, with the next entry.
    write_an_hour_later(&cluster).await;
    // The one was applied, the other never seen: a store cannot know.
    for old in [id(1, START_MS), id(2, START_MS - HOUR_MS)] {
        let refused = caller.write(vec![count()], old).await.expect_err("too old");
        assert_eq!((refused.code(), refused.watermark_ms), (ErrorCode::TooOld, START_MS));
    }
    let written = caller.write(vec![count()], id(3, START_MS + 1)).await.expect("young enough");
    assert_eq!(written.results[0].number, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_clocks_that_were_ahead_are_set_right_an_id_behind_what_was_forgotten_fits() {
    let cluster = Cluster::start(3).await;
    let caller = cluster.caller();
    let count = || mutation("n", v1::mutation::Op::Increment(v1::Increment { by: 1, ..Default::default() }));
    let id = |client, first_attempt_ms| Some(v1::RequestId { client, seq: 1, first_attempt_ms });
    write_an_hour_later(&cluster).await;
    caller.write(vec![count()], id(1, START_MS + HOUR_MS)).await.expect("written");
    write_an_hour_later(&cluster).await;
    cluster.clock.set_wall_ms(START_MS);
    cluster.clock.confirm(START_MS);
    let refused = caller.write(vec![count()], id(2, START_MS)).await.expect_err("too old");
    assert_eq!((refused.code(), refused.watermark_ms), (ErrorCode::TooOld, START_MS + HOUR_MS));
    // An hour ahead of the stores, but not of the shard.
    let written = caller.write(vec![count()], id(3, refused.watermark_ms + 100)).await.expect("it fits");
    assert_eq!(written.results[0].number, 2);
}

/// A file system under which upkeep of a tree panics, once it is told to.
#[derive(Debug)]
struct Trap {
    fs: SimFs,
    armed: Arc<AtomicBool>,
}

impl Fs for Trap {
    fn open(&self, path: &Path, how: OpenHow) -> io::Result<Arc<dyn File>> {
        self.fs.open(path, how)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.fs.rename(from, to)
    }
    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.fs.remove_file(path)
    }
    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.fs.remove_dir_all(path)
    }
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.fs.create_dir_all(path)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.fs.list(dir)
    }
    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.fs.exists(path)
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.fs.sync_dir(dir)
    }
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.fs.lock(path)
    }
    fn space(&self, dir: &Path) -> io::Result<Space> {
        self.fs.space(dir)
    }
    fn step(&self, name: &'static str) -> io::Result<()> {
        // Once: the next replica is as good as before.
        let sprung = name == "engine.flush.begin" && self.armed.swap(false, Ordering::SeqCst);
        assert!(!sprung, "the trap is sprung");
        self.fs.step(name)
    }
    fn counters(&self) -> Counters {
        self.fs.counters()
    }
}

/// Makes a second shard on the first three stores; what is asked of the cluster is asked of that one then.
async fn second_shard(cluster: &mut Cluster) -> support::Caller {
    let shard = cluster.shard.clone();
    cluster.shard = v1::Shard { shard_id: 12, table_id: 6, ..shard };
    cluster.shard.replicas.iter_mut().for_each(|replica| replica.replica_id += 100);
    cluster.table.name = "u".into();
    for i in 0..3 {
        cluster.create(i, 201 + i as u64, true).await.expect("created");
    }
    cluster.caller()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_panic_costs_its_replica_and_the_store_goes_on() {
    let flush_often = |config: &mut undb_store::Config| config.log.retained_bytes_per_shard = 64 << 10;
    let mut cluster = Cluster::start_tuned(3, flush_often).await;
    let first = cluster.caller();
    let second = second_shard(&mut cluster).await;
    second.put("k", "v").await.expect("written");
    let armed = Arc::new(AtomicBool::new(false));
    cluster.down(0).await;
    let trap = armed.clone();
    cluster.up_over(0, |fs| Arc::new(Trap { fs, armed: trap })).await.expect("it starts");
    let store = cluster.nodes[0].store_id;
    armed.store(true, Ordering::SeqCst);
    let faults = |control: &support::control::State, shard| {
        Some(control.report(store, shard)?.fault.clone()).filter(|fault| !fault.is_empty())
    };
    for seq in 1..=40 {
        first.put_once(&format!("k{seq}"), vec![1; 8 << 10], seq).await.expect("two replicas are left");
    }
    let fault = cluster.control.wait("the replica to be reported", |control| faults(control, 11)).await;
    // A replica that fell behind meets the trap in a snapshot, and then upkeep may be the first to find its tree abandoned.
    assert!(fault.contains("the trap is sprung") || fault.contains("abandoned after a panic"), "{fault}");
    // The store serves its other shard, and counts for its quorum.
    cluster.down(1).await;
    second.put_once("k", "w", 1).await.expect("a quorum with the store that had the panic");
    assert_eq!(second.get("k").await.expect("there").value, "w");
    assert_eq!(faults(&cluster.control.state.lock(), 12), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gets_of_large_values_are_held_to_the_memory_for_requests() {
    let cluster = Cluster::start_tuned(1, |config| config.request_memory_bytes = 16 << 20).await;
    let caller = cluster.caller();
    let large = vec![7u8; 4 << 20];
    caller.put("large", large.clone()).await.expect("written");
    let store = cluster.nodes[cluster.leader().await].store_id;
    let get = |id| {
        let op = Op::Get(v1::GetRequest { keys: vec!["large".into()], ..Default::default() });
        v1::KvRequest { id, header: Some(caller.header(store)), op: Some(encoded(op)) }
    };
    let message = v1::KvRequests { requests: (1..=40).map(get).collect() };
    let address = cluster.control.address_of(store).expect("an address");
    let channel = undb_runtime::rpc::channel(&address).expect("an address");
    let mut client =
        v1::kv_client::KvClient::new(channel).max_decoding_message_size(undb_runtime::rpc::MESSAGE_BYTES_MAX);
    let outbound = futures::stream::iter([message]).chain(futures::stream::pending());
    let mut inbound = client.session(outbound).await.expect("a session").into_inner();
    let (mut served, mut busy) = (0, 0);
    while served + busy < 40 {
        let message = tokio::time::timeout(support::PATIENCE, inbound.message()).await.expect("answers");
        for response in message.expect("a message").expect("more").responses {
            match response.result.expect("a result") {
                Answer::Get(get) => {
                    let record = get.records[0].record.as_ref().expect("there");
                    assert_eq!(record.value.len(), large.len());
                    served += 1;
                }
                Answer::Error(error) => {
                    assert_eq!(error.code(), ErrorCode::ServerBusy, "{error:?}");
                    busy += 1;
                }
                other => panic!("a get was answered with {other:?}"),
            }
        }
    }
    assert!((1..=4).contains(&served), "{served} values of 4 MiB in 16 MiB");
    // What they held is given back.
    assert_eq!(caller.get("large").await.expect("there").value, large);
    caller.write_idempotent(vec![put("small", "v")]).await.expect("written");
}

/// A session of its own on a connection that others may share, asking for something.
async fn ask(
    client: &v1::kv_client::KvClient<undb_runtime::rpc::Channel>,
    requests: Vec<v1::KvRequest>,
) -> Result<tonic::Streaming<v1::KvResponses>, tonic::Status> {
    let message = futures::stream::iter([v1::KvRequests { requests }]).chain(futures::stream::pending());
    Ok(client.clone().session(message).await?.into_inner())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_that_reads_nothing_shuts_out_nobody_else() {
    let cluster = Cluster::start_tuned(3, |config| config.request_memory_bytes = 64 << 20).await;
    let caller = cluster.caller();
    caller.put("large", vec![7u8; 4 << 20]).await.expect("written");
    let store = cluster.nodes[cluster.leader().await].store_id;
    let get = |id| {
        let op = encoded(Op::Get(v1::GetRequest { keys: vec!["large".into()], ..Default::default() }));
        v1::KvRequest { id, header: Some(caller.header(store)), op: Some(op) }
    };
    let address = cluster.control.address_of(store).expect("an address");
    let greedy = v1::kv_client::KvClient::new(undb_runtime::rpc::channel(&address).expect("an address"));
    let mut unread = Vec::new();
    while let Ok(session) = ask(&greedy, (1..=8).map(get).collect()).await {
        unread.push(session);
        assert_eq!(caller.get("large").await.expect("there").value.len(), 4 << 20);
    }
    assert_eq!(unread.len(), 16, "sessions of one connection");
    for _ in 0..20 {
        assert_eq!(caller.get("large").await.expect("there").value.len(), 4 << 20);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_too_many_sessions_that_hold_a_message_and_take_no_answers_the_oldest_is_ended() {
    let tune = |config: &mut undb_store::Config| {
        (config.request_memory_bytes, config.limits.session_requests) = (64 << 20, 4);
    };
    let cluster = Cluster::start_tuned(1, tune).await;
    let caller = cluster.caller();
    caller.put("large", vec![7u8; 1 << 20]).await.expect("written");
    let leader = &cluster.nodes[cluster.leader().await];
    let get = |key: &[u8]| {
        let op = encoded(Op::Get(v1::GetRequest { keys: vec![key.to_vec().into()], ..Default::default() }));
        v1::KvRequest { id: 1, header: Some(caller.header(leader.store_id)), op: Some(op) }
    };
    let requests = [vec![get(b"large"); 30], vec![get(&vec![1; 24 << 20])]].concat();
    let mut sessions = Vec::new();
    for _ in 0..5 {
        let channel = undb_runtime::rpc::channel(&leader.address).expect("an address");
        let client = v1::kv_client::KvClient::new(channel).max_decoding_message_size(usize::MAX);
        let mut session = ask(&client, requests.clone()).await.expect("a session");
        let answered = session.message().await.expect("answers").expect("some").responses.len();
        sessions.push((session, answered));
    }
    for (i, is_ended) in [(0, true), (4, false)] {
        let (session, answered) = &mut sessions[i];
        while *answered < requests.len()
            && let Ok(Some(answers)) = session.message().await
        {
            *answered += answers.responses.len();
        }
        assert_eq!(*answered < requests.len(), is_ended, "session {i}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_of_countless_requests_ends_its_session_and_nothing_else() {
    let cluster = Cluster::start(1).await;
    let channel = undb_runtime::rpc::channel(&cluster.nodes[0].address).expect("an address");
    let client = v1::kv_client::KvClient::new(channel);
    let mut refused = ask(&client, vec![v1::KvRequest::default(); 200_000]).await.expect("a session");
    let status = refused.message().await.expect_err("too many");
    assert_eq!(status.code(), tonic::Code::ResourceExhausted, "{status}");
    let mut other = ask(&client, vec![v1::KvRequest::default()]).await.expect("a session");
    assert_eq!(other.message().await.expect("answers").expect("one").responses.len(), 1);
}

/// More than the store's memory for requests, and more than it can commit before the first attempts give up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_writers_of_large_values_all_get_through() {
    let cluster = Cluster::start_tuned(3, |config| config.request_memory_bytes = 48 << 20).await;
    let caller = cluster.caller();
    caller.put("first", "v").await.expect("written");
    let writers = (1..=24u64).map(|seq| {
        let caller = caller.clone();
        tokio::spawn(async move { caller.put_once(&format!("k{seq}"), vec![seq as u8; 8 << 20], seq).await })
    });
    for writer in writers.collect::<Vec<_>>() {
        writer.await.expect("a writer").expect("written");
    }
    for seq in [1u64, 24] {
        let record = caller.get(&format!("k{seq}")).await.expect("there");
        assert!(record.value.len() == 8 << 20 && record.value[0] == seq as u8);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_merge_that_meets_a_rotten_value_costs_no_replica() {
    let cluster = Cluster::start_with_rare_elections().await;
    let value = vec![0xA7u8; 100_000];
    cluster.caller().put_once("k", value.clone(), 1).await.expect("written");
    cluster.wait_for_keys(1).await;
    let replica = |r: &v1::Replica| v1::Replica { replica_id: r.replica_id + 100, ..*r };
    let (range, replicas) = (
        Some(v1::KeyRange { start: "m".into(), end: "".into() }),
        cluster.shard.replicas.iter().map(replica).collect(),
    );
    let heir = v1::Shard { shard_id: 12, range, replicas, ..cluster.shard.clone() };
    for i in 0..3 {
        cluster.reshape(i, 11, 1, Step::Prepare(heir.clone())).await.expect("prepared");
    }
    let leader = cluster.split(&heir).await;
    let store_id = cluster.nodes[cluster.agreed_leader(12).await].store_id;
    let (path, at) = place_in_log(&cluster, leader, &value[..1000]).await;
    cluster.nodes[leader].fs.flip(&path, at + 50_000, 1).expect("flipped");
    let merge = Step::Merge(v1::MergeOrder { shard_id: 12, version: 2, store_id });
    cluster.reshape(leader, 11, 2, merge).await.expect("its leader has applied it");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_that_meets_a_rotten_value_says_so_and_the_next_has_it() {
    use v1::export_response::Step::{Begun, Ended, Error, Page};
    let cluster = Cluster::start(3).await;
    let value = vec![0xA7u8; 100_000];
    cluster.caller().put_once("k", value.clone(), 1).await.expect("written");
    cluster.wait_for_keys(1).await;
    let export = async |node: usize| {
        let node = &cluster.nodes[node];
        let channel = undb_runtime::rpc::channel(&node.address).expect("an address");
        let request = v1::ExportRequest { header: Some(cluster.caller().header(node.store_id)), range: None };
        let steps = v1::export_client::ExportClient::new(channel).read(request).await.expect("an answer");
        steps
            .into_inner()
            .map(|message| message.expect("a message").step.expect("a step"))
            .collect::<Vec<_>>()
            .await
    };
    let leader = cluster.leader().await;
    let (path, at) = place_in_log(&cluster, leader, &value[..1000]).await;
    cluster.nodes[leader].fs.flip(&path, at + 50_000, 1).expect("flipped");
    assert!(
        matches!(&export((leader + 1) % 3).await[..], [Error(error)] if error.code() == ErrorCode::NotLeader)
    );
    assert!(
        matches!(&export(leader).await[..], [Begun(_), Error(error)] if error.code() == ErrorCode::Unavailable)
    );
    assert!(
        matches!(&export(leader).await[..], [Begun(_), Page(page), Ended(_)] if page.records[0].value == value)
    );
}

/// Where a store's log has these bytes, once they are there.
async fn place_in_log(cluster: &Cluster, node: usize, wanted: &[u8]) -> (PathBuf, u64) {
    let log = cluster.nodes[node].dir.join("log");
    let found = |path: PathBuf| {
        let bytes = std::fs::read(&path).ok()?;
        let at = bytes.windows(wanted.len()).position(|found| found == wanted)?;
        Some((path, at as u64))
    };
    for _ in 0..1000 {
        let mut files = std::fs::read_dir(&log).expect("the log");
        if let Some(place) = files.find_map(|file| found(file.ok()?.path())) {
            return place;
        }
        cluster.control.next_heartbeat().await;
    }
    panic!("the log never had it");
}

/// By the time that a follower compares the value, the leader has replaced it: nobody can give it back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_compares_with_a_rotten_value_costs_no_replica() {
    let mut cluster = Cluster::start(3).await;
    let caller = cluster.caller();
    // Too large for the cache of values.
    let old = vec![0xA7u8; 100_000];
    caller.put_once("k", old.clone(), 1).await.expect("written");
    cluster.wait_for_keys(1).await;
    let leader = cluster.leader().await;
    let rots = (leader + 1) % 3;
    let (path, at) = place_in_log(&cluster, rots, &old[..1000]).await;
    cluster.nodes[rots].fs.flip(&path, at + 50_000, 1).expect("flipped");
    let swap = |to: &'static str| {
        let condition = Some(v1::Condition { want: Some(v1::condition::Want::Value(old.clone().into())) });
        vec![v1::Mutation { condition, ..put("k", to) }]
    };
    let id = |seq| Some(v1::RequestId { client: 9, seq, first_attempt_ms: 1_700_000_000_000 });
    assert!(caller.write(swap("new"), id(2)).await.expect("answered").applied);
    assert!(!caller.write(swap("newer"), id(3)).await.expect("answered").applied);
    let store = cluster.nodes[rots].store_id;
    let caught_up = |control: &support::control::State| {
        let best = control.report(control.leader(11)?, 11)?.applied_index;
        let ours = control.report(store, 11)?;
        (!ours.fault.is_empty() || ours.applied_index >= best).then(|| ours.fault.clone())
    };
    // The first heartbeat may be older than the writes.
    for _ in 0..6 {
        cluster.control.next_heartbeat().await;
    }
    assert_eq!(cluster.control.wait("it to catch up", caught_up).await, "");
    // It counts for a quorum.
    cluster.down((leader + 2) % 3).await;
    caller.put_once("after", "it", 4).await.expect("two are left");
    assert_eq!(caller.get("k").await.expect("there").value, "new");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_descriptor_costs_its_replica_and_the_store_goes_on() {
    let mut cluster = Cluster::start(3).await;
    cluster.caller().put("k", vec![1; 3000]).await.expect("written");
    let (shard, table) = (cluster.shard.clone(), cluster.table.clone());
    let second = second_shard(&mut cluster).await;
    second.put("k", "v").await.expect("written");
    cluster.down(0).await;
    let file = cluster.nodes[0].dir.join("replicas/11-101.json");
    cluster.nodes[0].fs.flip(&file, 40, 1).expect("flipped");
    let damaged = std::fs::read(&file).expect("read");
    cluster.up(0).await.expect("it starts");
    let store = cluster.nodes[0].store_id;
    let fault = |control: &support::control::State, shard| Some(control.report(store, shard)?.fault.clone());
    let why = cluster.control.wait("its report", |control| fault(control, 11)).await;
    assert!(why.contains("11-101.json is corrupted"), "{why}");
    // Its other shard counts for the quorum.
    cluster.down(1).await;
    second.put_once("k", "w", 1).await.expect("a quorum with the store that has the damage");
    assert_eq!(fault(&cluster.control.state.lock(), 12).as_deref(), Some(""));
    // The replica is not made anew, with or without a voter's old name, and nothing of it is deleted.
    (cluster.shard, cluster.table) = (shard, table);
    for replica in [101, 109] {
        cluster.create(0, replica, false).await.expect_err("something is there");
    }
    assert_eq!(std::fs::read(&file).expect("read"), damaged);
    let manifest = cluster.nodes[0].dir.join("engine/MANIFEST");
    let bytes = std::fs::read(&manifest).expect("read");
    let trees = undb_engine::manifest::Manifest::decode(&manifest, &bytes).expect("whole").trees;
    assert!(trees.keys().any(|id| (id.shard.0, id.replica.0) == (11, 101)), "{trees:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_a_full_disk_kept_from_opening_serves_when_there_is_room() {
    let mut cluster = Cluster::start(3).await;
    cluster.shard = v1::Shard { shard_id: 12, table_id: 6, ..cluster.shard.clone() };
    cluster.shard.replicas.iter_mut().for_each(|replica| replica.replica_id += 100);
    cluster.nodes[0].fs.inject(Fault::new(OpKind::Write, io::ErrorKind::StorageFull).on("MANIFEST"));
    cluster.create(0, 201, true).await.expect_err("a tree cannot be made");
    let store = cluster.nodes[0].store_id;
    let fault = |control: &support::control::State| Some(control.report(store, 12)?.fault.clone());
    assert_ne!(cluster.control.wait("its report", fault).await, "");
    // Nobody orders it again.
    cluster.nodes[0].fs.heal();
    cluster.control.wait("it to open", |control| fault(control).filter(String::is_empty)).await;
    // The third replica is never made, so there is no quorum without it.
    cluster.create(1, 202, true).await.expect("created");
    cluster.caller().put_once("k", "v", 1).await.expect("it counts");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_whose_engine_cannot_write_ends_and_serves_again_after_a_restart() {
    let mut cluster = Cluster::start(3).await;
    let caller = cluster.caller();
    caller.put("k", "v").await.expect("written");
    cluster.nodes[0].fs.inject(Fault::new(OpKind::Sync, io::ErrorKind::Other).on("MANIFEST"));
    let shard = cluster.shard.clone();
    cluster.shard = v1::Shard { shard_id: 12, table_id: 6, ..shard.clone() };
    cluster.create(0, 201, false).await.expect_err("a tree cannot be made");
    let running = cluster.nodes[0].running.take().expect("it was up");
    let ended = tokio::time::timeout(support::PATIENCE, running.join()).await.expect("the process ends");
    let error = ended.expect_err("and says why");
    assert!(matches!(&error, StoreError::Poisoned(why) if why.contains("engine")), "{error}");
    cluster.control.forget(cluster.nodes[0].store_id);
    cluster.nodes[0].fs.heal();
    cluster.up(0).await.expect("it starts again");
    cluster.shard = shard;
    cluster.down(1).await;
    caller.put_once("k", "w", 1).await.expect("a quorum with the store that started again");
}
