//! What a ticket opens at a real store, for a client that is not ours and keeps to no rule.

use crate::support::caller::{encoded, mutation, put};
use crate::support::{Cluster, Node, PATIENCE};
use bytes::Bytes;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Streaming};
use undb_access::{Signer, ticket_text};
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::kv_response::Result as Answer;
use undb_proto::v1::{self, ErrorCode};
use undb_runtime::{Bearer, rpc};

const DENIED: Result<(), ErrorCode> = Err(ErrorCode::PermissionDenied);
const STALE: Result<(), ErrorCode> = Err(ErrorCode::Unauthenticated);

fn signer(key_id: u64, seed: u8) -> Signer {
    Signer::new(key_id, &[seed; 32]).expect("32 bytes")
}

/// Ada reads `price:` and writes `cart:`.
pub(super) fn ada(revision: u64) -> v1::Ticket {
    v1::Ticket {
        cluster_id: "test".into(),
        incarnation: 1,
        tenant: "shop".into(),
        subject: "ada".into(),
        table_id: 5,
        table: "t".into(),
        partitioning: v1::Partitioning::Range as i32,
        read_prefixes: vec!["price:".into()],
        write_prefixes: vec!["cart:".into()],
        revision,
        expires_at_ms: 1000,
        ..Default::default()
    }
}

pub(super) fn signed(ticket: v1::Ticket) -> Bytes {
    signer(1, 1).sign(&ticket).expect("small")
}

/// Ada's tickets below `revision` are withdrawn. Returns when the store has heard it.
pub(super) async fn tell(cluster: &Cluster, revision: u64, now_ms: u64) {
    let version = Some(v1::TrustVersion { incarnation: 1, revision });
    let withdrawal =
        v1::Withdrawal { tenant: "shop".into(), subject: "ada".into(), revision, until_ms: 5000 };
    cluster.control.state.lock().trust = Some(v1::Trust {
        cluster_id: "test".into(),
        version,
        now_ms,
        keys: vec![signer(1, 1).public_key()],
        withdrawals: vec![withdrawal],
        ..Default::default()
    });
    let heard = |beat: &v1::HeartbeatRequest| beat.trust_version == version;
    cluster
        .control
        .wait("the trust record", |state| state.heartbeats.values().any(heard).then_some(()))
        .await;
}

pub(super) fn channel(cluster: &Cluster, ticket: &[u8]) -> rpc::AuthChannel {
    let bearer = Bearer::new(Some(&ticket_text(ticket))).expect("visible");
    rpc::auth_channel(&cluster.nodes[0].address, bearer).expect("an address")
}

pub(super) fn header(cluster: &Cluster) -> v1::Header {
    cluster.caller().header(cluster.nodes[0].store_id)
}

struct Session {
    header: v1::Header,
    requests: mpsc::Sender<v1::KvRequests>,
    answers: Streaming<v1::KvResponses>,
}

impl Session {
    async fn open(cluster: &Cluster, ticket: &[u8]) -> Result<Self, Code> {
        let (requests, outgoing) = mpsc::channel(1);
        let mut client = v1::kv_client::KvClient::new(channel(cluster, ticket));
        let opened = client.session(ReceiverStream::new(outgoing)).await.map_err(|status| status.code())?;
        Ok(Self { header: header(cluster), requests, answers: opened.into_inner() })
    }

    async fn answer(&mut self, header: v1::Header, op: Op) -> Answer {
        let request = v1::KvRequest { id: 1, header: Some(header), op: Some(encoded(op)) };
        self.requests.send(v1::KvRequests { requests: vec![request] }).await.expect("open");
        let message = self.answers.message().await.expect("no error").expect("an answer");
        message.responses.into_iter().next().and_then(|response| response.result).expect("a result")
    }

    async fn show(&mut self, header: v1::Header, op: Op) -> Result<(), ErrorCode> {
        match self.answer(header, op).await {
            Answer::Error(error) => Err(error.code()),
            _ => Ok(()),
        }
    }

    async fn ask(&mut self, op: Op) -> Result<(), ErrorCode> {
        self.show(self.header.clone(), op).await
    }
}

fn get(keys: &[&'static str]) -> Op {
    Op::Get(v1::GetRequest { keys: keys.iter().map(|key| Bytes::from(*key)).collect(), ..Default::default() })
}

fn range(start: &'static str, end: &'static str) -> Option<v1::KeyRange> {
    Some(v1::KeyRange { start: start.into(), end: end.into() })
}

fn write(mutations: Vec<v1::Mutation>) -> Op {
    Op::Write(v1::WriteRequest { mutations })
}

#[tokio::test(flavor = "multi_thread")]
async fn no_request_shows_or_touches_a_key_outside_the_prefixes() {
    let cluster = Cluster::start(1).await;
    cluster.caller().put("secret", "kept").await.expect("written");
    tell(&cluster, 1, 0).await;
    let mut session = Session::open(&cluster, &signed(ada(1))).await.expect("let in");
    let scan = |start, end| Op::Scan(v1::ScanRequest { range: range(start, end), ..Default::default() });
    let remove = |start, end: &'static str| {
        write(vec![mutation(start, v1::mutation::Op::DeleteRange(v1::DeleteRange { end: end.into() }))])
    };
    let query = |ranges: &[(&'static str, &'static str, bool)]| {
        let range = |&(start, end, is_point): &(&'static str, &'static str, bool)| v1::QueryRange {
            start: start.into(),
            end: end.into(),
            is_point,
            ..Default::default()
        };
        Op::Query(crate::limits::queries::query(
            &cluster,
            Default::default(),
            ranges.iter().map(range).collect(),
        ))
    };
    let turn = |id, key: &'static str, is_shared| {
        Op::Turn(v1::TurnRequest { id, prefixes: vec![key.into()], is_shared, ..Default::default() })
    };
    let v1::Header { shard_id, epoch, .. } = header(&cluster);
    let shards = vec![v1::recent_changes_request::Shard { shard_id, epoch, since: 0 }];
    let changes = v1::snapshot_request::Action::RecentChanges(v1::RecentChangesRequest { shards });
    let secret = v1::KeyPrefixes { offset: 0, prefixes: vec!["secret".into()] };
    let peek = mutation("secret", v1::mutation::Op::Check(v1::Empty {}));
    for (op, wanted) in [
        (write(vec![put("cart:1", "v")]), Ok(())),
        (get(&["cart:1", "price:1"]), Ok(())),
        (scan("price:", "price;"), Ok(())),
        (remove("cart:", "cart;"), Ok(())),
        (write(vec![put("price:1", "v")]), DENIED),
        (write(vec![put("cart:2", "v"), v1::Mutation { return_previous: true, ..peek }]), DENIED),
        (get(&["cart:1", "secret"]), DENIED),
        (scan("cart:", "price;"), DENIED),
        (scan("price:", ""), DENIED),
        (remove("cart:", ""), DENIED),
        (query(&[("price:", "price;", false), ("cart:1", "", true)]), Ok(())),
        (query(&[("price:", "price;", false), ("secret", "", true)]), DENIED),
        (query(&[("cart:1", "", false)]), DENIED),
        (turn(1, "cart:9", false), Ok(())),
        (turn(2, "price:9", true), Ok(())),
        (turn(3, "price:9", false), DENIED),
        (turn(4, "secret", true), DENIED),
        (Op::Turn(v1::TurnRequest { id: 5, filter: Some(secret), ..Default::default() }), DENIED),
        (crate::snapshots::request(changes), DENIED),
    ] {
        assert_eq!(session.ask(op.clone()).await, wanted, "{op:?}");
    }
    let probe = Op::Get(v1::GetRequest { keys: vec!["secret".into()], is_probe: true, ..Default::default() });
    assert_eq!(session.answer(header(&cluster), probe).await, Answer::Get(Default::default()));
    assert!(cluster.caller().get("secret").await.is_some() && cluster.caller().get("cart:2").await.is_none());

    let mut export = v1::export_client::ExportClient::new(channel(&cluster, &signed(ada(1))));
    for (range, is_allowed) in [(range("price:", "price;"), true), (range("", ""), false)] {
        let steps = export.read(v1::ExportRequest { header: Some(header(&cluster)), range }).await;
        let first =
            steps.expect("let in").into_inner().message().await.expect("no error").and_then(|m| m.step);
        assert_eq!(matches!(first, Some(v1::export_response::Step::Begun(_))), is_allowed, "{first:?}");
    }
    let mut bulk = v1::bulk_client::BulkClient::new(channel(&cluster, &signed(ada(1))));
    let staged = bulk.stage(v1::StageRequest { header: Some(header(&cluster)), ..Default::default() }).await;
    let committed =
        bulk.commit(v1::CommitLoadRequest { header: Some(header(&cluster)), ..Default::default() }).await;
    for outcome in [staged, committed] {
        assert_eq!(outcome.expect("let in").into_inner().error.map(|e| e.code()), DENIED.err());
    }
    let is_told = |state: &crate::support::control::State| {
        let of_ada = state.refusals.iter().filter(|entry| entry.who == "ada" && entry.tenant == "shop");
        (of_ada.map(|entry| entry.count).sum::<u64>() >= 9).then_some(())
    };
    cluster.control.wait("nine refusals in heartbeats", is_told).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_good_ticket_for_this_table_of_this_cluster_opens_it() {
    let cluster = Cluster::start(1).await;
    cluster.caller().put("cart:1", "v").await.expect("written");
    let good = signed(ada(1));
    assert_eq!(Session::open(&cluster, &good).await.err(), Some(Code::Unauthenticated), "no trust yet");
    tell(&cluster, 1, 500).await;
    let mut session = Session::open(&cluster, &good).await.expect("let in");
    for bad in [
        signer(1, 2).sign(&ada(1)).expect("small"),
        signer(2, 2).sign(&ada(1)).expect("small"),
        signed(v1::Ticket { cluster_id: "other".into(), ..ada(1) }),
        signed(v1::Ticket { expires_at_ms: 500, ..ada(1) }),
        good.slice(..good.len() - 1),
    ] {
        assert_eq!(Session::open(&cluster, &bad).await.err(), Some(Code::Unauthenticated));
        assert_eq!(
            session.show(v1::Header { ticket: bad, ..header(&cluster) }, get(&["cart:1"])).await,
            STALE
        );
    }
    // Whatever table the header claims, it is the replica's that counts.
    let of_other = signed(v1::Ticket { table_id: 6, ..ada(1) });
    for table_id in [5, 6] {
        let header = v1::Header { table_id, ticket: of_other.clone(), ..header(&cluster) };
        assert_eq!(session.show(header, get(&["cart:1"])).await, DENIED);
    }
    let identity = signed(v1::Ticket { table_id: 0, table: String::new(), ..ada(1) });
    let mut session = Session::open(&cluster, &identity).await.expect("let in");
    assert_eq!(session.ask(get(&["cart:1"])).await, STALE);
    assert_eq!(session.show(v1::Header { table_id: 0, ..header(&cluster) }, get(&["cart:1"])).await, DENIED);
    assert_eq!(session.show(v1::Header { ticket: good, ..header(&cluster) }, get(&["cart:1"])).await, Ok(()));
    assert_eq!(session.ask(get(&["cart:1"])).await, Ok(()), "it is shown once");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_withdrawal_reaches_an_open_session_and_outlives_a_restart_without_control() {
    let mut cluster = Cluster::start(1).await;
    cluster.caller().put("cart:1", "v").await.expect("written");
    tell(&cluster, 1, 0).await;
    let mut session = Session::open(&cluster, &signed(ada(1))).await.expect("let in");
    assert_eq!(session.ask(get(&["cart:1"])).await, Ok(()));
    tell(&cluster, 2, 0).await;
    assert_eq!(session.ask(get(&["cart:1"])).await, STALE);
    let renewed = v1::Header { ticket: signed(ada(2)), ..header(&cluster) };
    assert_eq!(session.show(renewed, get(&["cart:1"])).await, Ok(()));
    drop(session);

    let told = cluster.control.state.lock().trust.take().expect("told");
    let (node, told) = (&cluster.nodes[0], prost::Message::encode_to_vec(&told));
    let written = async {
        while !undb_vfs::read_file(&node.fs, &node.dir.join("trust")).is_ok_and(|file| file.ends_with(&told))
        {
            cluster.control.next_heartbeat().await;
        }
    };
    tokio::time::timeout(PATIENCE, written).await.expect("it is written down");
    cluster.down(0).await;
    cluster.up(0).await.expect("it starts");
    assert_eq!(Session::open(&cluster, &signed(ada(1))).await.err(), Some(Code::Unauthenticated));
    // The store's own clock is far beyond the ticket's end.
    let mut session = Session::open(&cluster, &signed(ada(2))).await.expect("let in");
    tell(&cluster, 3, 0).await;
    assert_eq!(session.ask(get(&["cart:1"])).await, STALE);
}

/// At whichever store leads.
async fn write_as(cluster: &mut Cluster, ticket: &[u8], key: &str) {
    let began = std::time::Instant::now();
    loop {
        let mut session = Session::open(cluster, ticket).await.expect("let in");
        let Err(code) = session.ask(write(vec![put(key, "v")])).await else { return };
        assert!(code.kind() != undb_proto::ErrorKind::Reject && began.elapsed() < PATIENCE, "{code:?}");
        cluster.nodes.rotate_left(1);
        cluster.control.next_heartbeat().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn for_weeks_without_control_stores_restart_and_elect_records_expire_and_tickets_do_not() {
    const WEEK_MS: u64 = 7 * 24 * 3_600_000;
    let (mut cluster, ticket) = (Cluster::start(3).await, signed(ada(1)));
    let caller = cluster.caller();
    let timed = v1::Put { value: "v".into(), ttl_ms: WEEK_MS * 3 / 2, ..Default::default() };
    caller.write_idempotent(vec![mutation("timed", v1::mutation::Op::Put(timed))]).await.expect("written");
    tell(&cluster, 1, 0).await;
    let is_kept = |node: &Node| undb_vfs::read_file(&node.fs, &node.dir.join("trust")).is_ok();
    cluster.control.wait("the trust files", |_| cluster.nodes.iter().all(is_kept).then_some(())).await;
    cluster.control.state.lock().is_away = true;
    for week in 1..=3 {
        cluster.clock.advance(std::time::Duration::from_millis(WEEK_MS));
        write_as(&mut cluster, &ticket, &format!("cart:{week}")).await;
        for i in 0..3 {
            cluster.crash(i, week).await;
        }
        for i in 0..3 {
            cluster.up(i).await.expect("it starts");
        }
        write_as(&mut cluster, &ticket, "cart:again").await;
        for earlier in 1..=week {
            assert!(caller.get(&format!("cart:{earlier}")).await.is_some(), "{earlier} in week {week}");
        }
        // Stores must first hear one another's clocks.
        let began = std::time::Instant::now();
        while caller.get("timed").await.is_some() != (week == 1) {
            assert!(began.elapsed() < PATIENCE, "the record with a TTL, in week {week}");
            cluster.control.next_heartbeat().await;
        }
    }
    // Its time is back with control, and the ticket is over.
    cluster.control.state.lock().is_away = false;
    tell(&cluster, 1, 3 * WEEK_MS).await;
    let refused = async {
        while Session::open(&cluster, &ticket).await.err() != Some(Code::Unauthenticated) {
            cluster.control.next_heartbeat().await;
        }
    };
    tokio::time::timeout(PATIENCE, refused).await.expect("it expires");
}

/// As soon as the tenant has a seat.
async fn seated(cluster: &Cluster, ticket: &[u8]) -> Session {
    let opened = async {
        loop {
            match Session::open(cluster, ticket).await {
                Ok(session) => return session,
                Err(code) => assert_eq!(code, Code::ResourceExhausted),
            }
            cluster.control.next_heartbeat().await;
        }
    };
    tokio::time::timeout(PATIENCE, opened).await.expect("a seat is given back")
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_by_a_user_counts_towards_the_quota_of_bytes() {
    let cluster = Cluster::start(1).await;
    let caller = cluster.caller();
    for n in 0..10 {
        caller.put(&format!("price:{n}"), vec![0; 200_000]).await.expect("no quota yet");
    }
    tell(&cluster, 1, 0).await;
    let limit = async |bytes_per_s| {
        let quota = Some(v1::Quota { bytes_per_s, ..Default::default() });
        let leader = Some(v1::Rates { milli_requests_per_s: 0, bytes_per_s });
        super::share(&cluster, v1::ShardShare { quota, leader, ..Default::default() }).await;
    };
    limit(100).await;
    let mut export = v1::export_client::ExportClient::new(channel(&cluster, &signed(ada(1))));
    let request = v1::ExportRequest { header: Some(header(&cluster)), range: range("price:", "price;") };
    let mut steps = export.read(request).await.expect("let in").into_inner();
    let mut next_records = async || loop {
        match steps.message().await.expect("no error").and_then(|message| message.step) {
            Some(v1::export_response::Step::Page(page)) => return page.records.len(),
            Some(v1::export_response::Step::Begun(_)) => {}
            other => panic!("{other:?}"),
        }
    };
    let mut records = next_records().await;
    assert!(tokio::time::timeout(std::time::Duration::from_millis(300), next_records()).await.is_err());
    limit(1 << 30).await;
    while records < 10 {
        records += tokio::time::timeout(PATIENCE, next_records()).await.expect("the new quota allows it");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_changes_that_a_user_reads_count_towards_the_quota_of_bytes() {
    let cluster = Cluster::start(1).await;
    let caller = cluster.caller();
    caller.put("first", "v").await.expect("written");
    let tracked = v1::SetOptionsRequest {
        authority: cluster.authority(cluster.nodes[0].store_id),
        shard_id: cluster.shard.shard_id,
        revision: 1,
        change_retention_ms: 3_600_000,
        ..Default::default()
    };
    assert_eq!(cluster.admin(0).set_options(tracked).await.expect("an answer").into_inner().error, None);
    for n in 0..10 {
        caller.put(&format!("price:{n}"), vec![0; 100_000]).await.expect("no quota yet");
    }
    tell(&cluster, 1, 0).await;
    let quota = Some(v1::Quota { bytes_per_s: 100, ..Default::default() });
    let leader = Some(v1::Rates { milli_requests_per_s: 0, bytes_per_s: 100 });
    super::share(&cluster, v1::ShardShare { quota, leader, ..Default::default() }).await;

    let spans = vec![v1::change_positions::Span { start: "price:".into(), position: 0 }];
    let positions = Some(v1::ChangePositions { spans, end: "price;".into() });
    let request = v1::ChangesRequest { header: Some(header(&cluster)), positions, ..Default::default() };
    let requests = tokio_stream::StreamExt::chain(tokio_stream::once(request), tokio_stream::pending());
    let mut client = v1::changes_client::ChangesClient::new(channel(&cluster, &signed(ada(1))));
    let mut pages = client.read(requests).await.expect("a stream").into_inner();
    let mut next_events = async || loop {
        let page = pages.message().await.expect("no error").expect("it goes on");
        assert_eq!(page.error, None);
        if !page.events.is_empty() {
            return page.events.len();
        }
    };
    let mut events = next_events().await;
    let refusal = caller.call(get(&["first"]), None).await.expect_err("the page was charged");
    assert_eq!(refusal.code(), ErrorCode::QuotaExceeded);
    assert!(tokio::time::timeout(std::time::Duration::from_millis(300), next_events()).await.is_err());
    let leader = Some(v1::Rates { milli_requests_per_s: 0, bytes_per_s: 1 << 30 });
    let quota = Some(v1::Quota { bytes_per_s: 1 << 30, ..Default::default() });
    super::share(&cluster, v1::ShardShare { quota, leader, ..Default::default() }).await;
    while events < 10 {
        events += tokio::time::timeout(PATIENCE, next_events()).await.expect("the new quota allows it");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_who_leaks_connections_shuts_out_only_itself() {
    let cluster = Cluster::start_tuned(1, |config| config.limits.tenant_connections = 2).await;
    cluster.caller().put("cart:1", "v").await.expect("written");
    tell(&cluster, 1, 0).await;
    let (shop, bank) = (signed(ada(1)), signed(v1::Ticket { tenant: "bank".into(), ..ada(1) }));
    let (mut first, second) = (seated(&cluster, &shop).await, seated(&cluster, &shop).await);
    let colleague = signed(v1::Ticket { subject: "bob".into(), ..ada(1) });
    assert_eq!(Session::open(&cluster, &colleague).await.err(), Some(Code::ResourceExhausted));
    let mut export = v1::export_client::ExportClient::new(channel(&cluster, &shop));
    let refused = export.read(v1::ExportRequest::default()).await.err();
    assert_eq!(refused.map(|status| status.code()), Some(Code::ResourceExhausted));

    let mut other = Session::open(&cluster, &bank).await.expect("it has seats of its own");
    assert_eq!((other.ask(get(&["cart:1"])).await, first.ask(get(&["cart:1"])).await), (Ok(()), Ok(())));
    drop(second);
    assert_eq!(seated(&cluster, &colleague).await.ask(get(&["cart:1"])).await, Ok(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_that_has_lost_all_rights_ends_and_frees_its_seat() {
    let cluster = Cluster::start_tuned(1, |config| config.limits.tenant_connections = 2).await;
    cluster.caller().put("cart:1", "v").await.expect("written");
    tell(&cluster, 1, 0).await;
    let bob = signed(v1::Ticket { subject: "bob".into(), ..ada(1) });
    let (mut idle, mut leaked) = (seated(&cluster, &bob).await, seated(&cluster, &signed(ada(1))).await);
    tell(&cluster, 2, 0).await;
    let end = tokio::time::timeout(PATIENCE * 2, leaked.answers.message()).await.expect("it ends");
    assert!(!matches!(end, Ok(Some(_))), "{end:?}");
    seated(&cluster, &bob).await;
    assert_eq!(idle.ask(get(&["cart:1"])).await, Ok(()), "who has a ticket stays");
}

/// etcd#21677: a transaction asks for a previous value that its user may not read.
#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_needs_the_right_to_every_key_of_every_table() {
    use crate::transactions::client::{Commit, at, caller, part, shard, writes};
    let cluster = Cluster::start(1).await;
    let other = shard(&cluster, (6, 21), ("", ""), &[0]).await;
    cluster.leader().await;
    tell(&cluster, 1, 0).await;
    let mut session = Session::open(&cluster, &signed(ada(1))).await.expect("let in");
    let ticket = signed(v1::Ticket { table_id: 6, ..ada(1) });
    let read =
        |key| v1::Mutation { return_previous: true, ..mutation(key, v1::mutation::Op::Check(v1::Empty {})) };
    let check = |key| vec![v1::Check { start: at(key), is_point: true, ..Default::default() }];
    let everything = vec![v1::Check { start: at("price:"), ..Default::default() }];
    let cases = [
        (writes(&other, vec![put("price:1", "0")]), ticket.clone(), DENIED),
        (writes(&other, vec![read("secret")]), ticket.clone(), DENIED),
        (part(&other, check("secret"), vec![]), ticket.clone(), DENIED),
        (part(&other, everything, vec![]), ticket.clone(), DENIED),
        (writes(&other, vec![put("cart:1", "0")]), signed(ada(1)), DENIED),
        (writes(&other, vec![put("cart:1", "0")]), Bytes::new(), STALE),
        (part(&other, check("price:1"), vec![read("price:2"), put("cart:1", "0")]), ticket, Ok(())),
    ];
    for (second, ticket, expected) in cases {
        assert!(cluster.caller().get("cart:1").await.is_none());
        let parts =
            vec![writes(&cluster.shard, vec![put("cart:1", "0")]), v1::TransactionPart { ticket, ..second }];
        let Commit { request, id, .. } = Commit::new(&cluster, parts);
        let header = v1::Header { request_id: Some(id), ..header(&cluster) };
        assert_eq!(session.show(header, Op::Commit(request.clone())).await, expected, "{request:?}");
    }
    assert!(caller(&cluster, &other).get("cart:1").await.is_some());
    assert_eq!(
        session.ask(Op::Validate(v1::ValidateRequest { checks: check("secret"), marks: 0 })).await,
        DENIED
    );
    assert_eq!(session.ask(Op::Step(v1::StepRequest::default())).await, DENIED);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_grants_no_rights_and_takes_no_steps_from_a_user() {
    use crate::snapshots::{all_of, open, pinned_get, pinned_scan, request};
    use v1::snapshot_request::Action;
    use v1::snapshot_step::Kind;
    let cluster = Cluster::start(1).await;
    let other = crate::transactions::client::shard(&cluster, (6, 21), ("", ""), &[0]).await;
    let snapshot = open(&cluster, &[&cluster.shard, &other]).await;
    let view_id = snapshot.view_id;
    tell(&cluster, 1, 0).await;
    let mut session = Session::open(&cluster, &signed(ada(1))).await.expect("let in");
    for (op, wanted) in [
        (pinned_get(view_id, "price:1"), Ok(())),
        (pinned_scan(view_id, range("price:", "price;")), Ok(())),
        (pinned_get(view_id, "secret"), DENIED),
        (pinned_scan(view_id, range("price:", "")), DENIED),
    ] {
        assert_eq!(session.ask(op.clone()).await, wanted, "{op:?}");
    }
    let of_other_table = v1::Header { shard_id: other.shard_id, ..header(&cluster) };
    assert_eq!(session.show(of_other_table, pinned_get(view_id, "price:1")).await, DENIED);
    for kind in [Kind::Ready, Kind::Hold, Kind::HoldHomes, Kind::Release, Kind::Extend, Kind::Discard] {
        let shards = vec![all_of(&cluster.shard)];
        let step = v1::SnapshotStep { kind: kind.into(), view_id, shards, ..Default::default() };
        assert_eq!(session.ask(request(Action::Step(step))).await, DENIED, "{kind:?}");
    }
    let renewed = session.answer(header(&cluster), request(Action::Renew(snapshot.id.expect("an id")))).await;
    assert_eq!(renewed, Answer::Snapshot(Default::default()), "a user learns nothing of the other table");

    let of_table_6 = signed(v1::Ticket { table_id: 6, ..ada(1) });
    for (ticket, wanted) in [(signed(ada(1)), DENIED), (Bytes::new(), STALE), (of_table_6, Ok(()))] {
        let shards = vec![all_of(&cluster.shard), v1::SnapshotShard { ticket, ..all_of(&other) }];
        assert_eq!(
            session.ask(request(Action::Open(v1::OpenSnapshot { shards, ..Default::default() }))).await,
            wanted
        );
    }
    tell(&cluster, 2, 0).await;
    assert_eq!(session.ask(pinned_get(view_id, "price:1")).await, STALE);
}
