//! A program that uses every public item of the SDK of release 45de420. It must compile and run without changes.
#![allow(deprecated, reason = "deprecated items must keep working")]

use bytes::Bytes;
use futures::TryStreamExt;
use std::fmt::Debug;
use std::hash::Hash;
use std::path::PathBuf;
use std::time::Duration;
use undb_proto::v1;
use undb_sdk::{
    Admin, ApplyOutcome, Batch, Change, Client, Error, ErrorCode, Expect, Expiry, IncrementOptions, Key,
    Kind, LANE_AHEAD_MAX, Mutation, Options, Partitioning, PutOptions, Record, Result, Scan, ScanOptions,
    Span, Table, Timeouts, TlsFiles, TlsOptions, TlsPem, Ttl, WriteOutcome,
};

const HOUR: Duration = Duration::from_secs(3600);
const YEAR_2100_MS: u64 = 4_102_444_800_000;

/// Runs against a cluster whose table `default` is empty, and leaves it empty.
pub async fn run(endpoint: String) -> Result<()> {
    traits();
    errors();
    encodings()?;
    let options = options(endpoint);
    let admin: Admin = Admin::new(&options)?;
    let client: Client = Client::connect(options).await?;
    let cluster_id: String = client.cluster_id();
    assert_eq!(client.admin().status().await?.cluster_id, cluster_id);
    let table: Table = client.table("default").await?;
    assert_eq!(
        (table.name(), table.partitioning(), table.shard_count()),
        ("default", Partitioning::Range, 1)
    );
    single_keys(&table).await?;
    batches(&table).await?;
    scans(&table).await?;
    administration(&admin).await
}

fn traits() {
    fn shared<T: Clone + Debug + Send + Sync + Unpin + 'static>() {}
    fn comparable<T: Eq>() {}
    fn copyable<T: Copy>() {}
    fn with_default<T: Default>() {}
    fn map_key<T: Ord + Hash>() {}
    fn error<T: std::error::Error>() {}
    shared::<(
        Admin,
        Client,
        Table,
        Scan,
        Options,
        Timeouts,
        TlsFiles,
        TlsOptions,
        TlsPem,
        Error,
        ErrorCode,
        Kind,
    )>();
    shared::<(ApplyOutcome, Batch, Change, Expect, Expiry, IncrementOptions, Key, Mutation, Partitioning)>();
    shared::<(PutOptions, Record, ScanOptions, Span, Ttl, WriteOutcome)>();
    comparable::<(ApplyOutcome, Change, Expect, Expiry, IncrementOptions, Key, PutOptions, Record, Span, Ttl)>(
    );
    comparable::<(WriteOutcome, ErrorCode, Kind, Partitioning)>();
    copyable::<(ErrorCode, Expiry, IncrementOptions, Kind, Partitioning, Timeouts, Ttl)>();
    with_default::<(Batch, Change, Expiry, IncrementOptions, Key, PutOptions, Record, Span, Timeouts)>();
    map_key::<Key>();
    error::<Error>();
}

fn options(endpoint: String) -> Options {
    let files = TlsFiles { ca_file: PathBuf::from("ca.crt"), cert_file: None, key_file: None };
    let pem = TlsPem { ca: Vec::new(), cert: None, key: None };
    for tls in [TlsOptions::from(files), TlsOptions::from(pem)] {
        assert!(matches!(&tls, TlsOptions::Files(TlsFiles { .. }) | TlsOptions::Pem(TlsPem { .. })));
        assert!(Options::new(["unused"]).tls(Some(tls)).tls.is_some());
    }
    let patience = Duration::from_secs(60);
    let attempt = Timeouts::default().attempt;
    let timeouts = Timeouts { connect: patience, read: patience, write: patience, attempt, admin: patience };
    let defaults = Options::new([endpoint.clone()]).token(None).timeouts(timeouts);
    assert_eq!((defaults.connections_per_store, LANE_AHEAD_MAX), (1usize, 64u64));
    Options {
        endpoints: vec![endpoint],
        token: None::<String>,
        tls: None::<TlsOptions>,
        tenant: String::new(),
        timeouts,
        connections_per_store: 4,
        cache_dir: None::<PathBuf>,
        ..defaults
    }
}

fn errors() {
    let text = String::new;
    for (error, kind) in [
        (Error::Ambiguous { reason: text() }, Kind::Unknown),
        (Error::DeadlineExceeded { waited: HOUR, last: text() }, Kind::Retry),
        (Error::Unreachable { addresses: vec![text()], cause: text() }, Kind::Retry),
        (Error::TableNotFound { table: text() }, Kind::Reject),
        (Error::TooLarge { what: "key bytes", size: 2usize, max: 1usize }, Kind::Reject),
        (Error::InvalidArgument { message: text() }, Kind::Reject),
        (Error::Rejected { code: ErrorCode::NotSupported, message: text() }, Kind::Reject),
        (Error::Unavailable { code: ErrorCode::Unavailable, message: text() }, Kind::Retry),
        (Error::Fatal { code: ErrorCode::Corruption, message: text() }, Kind::Fatal),
    ] {
        assert_eq!((error.kind(), error.code_name()), (kind, error.code().as_str_name()), "{error}");
        let is_ambiguous = match kind {
            Kind::Unknown => true,
            Kind::Redirect | Kind::Retry | Kind::Reject | Kind::Fatal => false,
        };
        assert_eq!(error.is_ambiguous(), is_ambiguous);
    }
    assert_eq!(ErrorCode::Corruption.kind(), Kind::Fatal);
}

fn encodings() -> Result<()> {
    let (bytes, text) = (Bytes::from("k"), String::from("k"));
    let key = Key { hash: bytes.clone(), sort: Bytes::new() };
    let borrowed: [Key; 6] =
        [(&bytes).into(), (&text).into(), "k".into(), b"k"[..].into(), (&key).into(), ("k", "").into()];
    let owned: [Key; 4] = [bytes.into(), text.into(), b"k".to_vec().into(), Key::new("k", "")];
    assert!(borrowed.iter().chain(&owned).all(|other| *other == key));
    for partitioning in [Partitioning::Range, Partitioning::Hash] {
        let encoded: Bytes = key.encode(partitioning)?;
        let mutation: v1::Mutation = Mutation::delete(&key).encode(partitioning)?;
        assert_eq!(mutation.key, encoded);
        assert_eq!(Batch::new().and(Mutation::delete(&key)).encode(partitioning)?, [mutation]);
        assert!(Span::Within("k".into(), "".into()).encode(partitioning)?.contains(&encoded));
    }
    assert_ne!(v1::Condition::from(Expect::Absent), v1::Condition::from(Expect::Present));
    assert_eq!(Record::from(v1::Record::default()), Record::default());
    assert_eq!(Change::from(v1::MutationResult::default()), Change::default());
    let response = v1::WriteResponse { applied: true, ..Default::default() };
    assert_eq!(WriteOutcome::from_wire(response, 0), Some(WriteOutcome::Applied(Vec::new())));
    Ok(())
}

async fn single_keys(table: &Table) -> Result<()> {
    let Change { version, existed, previous, number } = table.put("a", "one").await?;
    assert_eq!((existed, previous, number), (false, None::<Record>, 0i64));
    let record = Record { value: "one".into(), version, expire_at_ms: 0u64, kind: 0u32, value_len: 3u32 };
    assert_eq!(table.get("a").await?, Some(record.clone()));
    assert_eq!(table.meta("a").await?, Some(Record { value: Bytes::new(), ..record.clone() }));
    match table.put_with("a", "two", PutOptions::new().if_absent()).await? {
        WriteOutcome::Applied(changes) => panic!("{changes:?}"),
        WriteOutcome::ConditionFailed { index, current } => {
            assert_eq!((index, current.map(|record| record.version)), (0usize, Some(version)));
        }
    }
    assert!(table.compare_and_set("a", Expect::Version(version), "two").await?.is_applied());
    let options = PutOptions::new().if_present().ttl(HOUR).kind(7).return_previous();
    let (expiry, expect) = (Expiry::After(HOUR), Some(Expect::Present));
    assert_eq!(options, PutOptions { expiry, expect, kind: 7, return_previous: true });
    let options = options.when(Expect::Value("two".into())).expiry(Expiry::Keep);
    let change: Option<Change> = table.put_with("a", "three", options).await?.change();
    assert_eq!(change.and_then(|change| change.previous).map(|record| record.value), Some("two".into()));

    assert!(table.expire("a", HOUR).await? && table.expire_at("a", YEAR_2100_MS).await?);
    assert_eq!(table.ttl("a").await?, Ttl::AtMs(YEAR_2100_MS));
    assert!(table.persist("a").await?);
    assert_eq!(table.ttl("a").await?, Ttl::Never);
    assert!(table.delete("a").await?);
    assert_eq!(table.ttl("a").await?, Ttl::Absent);
    assert_eq!(table.increment_with("n", 1, IncrementOptions { initial: 10, ttl: Some(HOUR) }).await?, 11i64);
    assert_eq!(table.increment("n", -2).await?, 9i64);
    Ok(())
}

async fn batches(table: &Table) -> Result<()> {
    assert!(table.same_shard(&Key::new("user", "1"), &Key::new("user", "2")));
    let mut batch: Batch = [
        Mutation::put(("user", "1"), "Ada").when(Expect::Absent).return_previous(),
        Mutation::put_with(("user", "2"), "Bob", PutOptions::new().expiry(Expiry::AtMs(YEAR_2100_MS))),
        Mutation::increment(("user", "3"), 1),
        Mutation::increment_from(("user", "4"), 1, 10, Some(HOUR)),
        Mutation::check(("user", "5"), Expect::Absent),
    ]
    .into_iter()
    .collect();
    let persist = Mutation::set_expiry("n", Expiry::Never);
    assert_eq!(persist.key(), &Key::from("n"));
    batch.push(persist);
    assert_eq!((batch.len(), batch.is_empty()), (6, false));
    assert!(table.write(batch).await?.is_applied());

    let applied = |results: Vec<Result<WriteOutcome>>| -> Result<Vec<bool>> {
        results.into_iter().map(|result| Ok(result?.is_applied())).collect()
    };
    assert_eq!(
        applied(table.put_many([(Key::from("b"), Bytes::from("1"), PutOptions::new())]).await)?,
        [true]
    );
    assert_eq!(
        applied(table.mutate_many([Mutation::put("c", "2"), Mutation::delete("n")]).await)?,
        [true; 2]
    );
    let refused = Batch::new().and(Mutation::put("e", "4")).and(Mutation::check("b", Expect::Absent));
    assert_eq!(
        applied(table.write_many([refused, Batch::new().and(Mutation::put("d", "3"))]).await)?,
        [false, true]
    );
    let records: Vec<Option<Record>> = table.get_many(["d", "e"]).await?;
    assert_eq!(records.into_iter().map(|r| r.map(|r| r.value)).collect::<Vec<_>>(), [Some("3".into()), None]);
    assert!(matches!(table.meta_many(["d", "e"]).await?[..], [Some(Record { value_len: 1, .. }), None]));
    Ok(())
}

async fn scans(table: &Table) -> Result<()> {
    for (span, expected) in [
        (Span::All, 7u64),
        (Span::Prefix("us".into()), 4),
        (Span::Between("b".into(), Some("d".into())), 2),
        (Span::Within("user".into(), "1".into()), 1),
        (Span::SortBetween("user".into(), "2".into(), None), 3),
    ] {
        assert_eq!(table.count(span.clone()).await?, expected, "{span:?}");
        let stream = table.scan(ScanOptions::over(span).page_len(2))?.into_stream();
        let records: Vec<(Key, Record)> = stream.try_collect().await?;
        assert_eq!(records.len() as u64, expected);
    }
    let options = ScanOptions::prefix("user").reverse().keys_only().page_len(1).page_bytes(1 << 10);
    let mut scan: Scan = table.scan(options.clone())?;
    let page: Option<Vec<(Key, Record)>> = scan.next_page().await?;
    assert_eq!(page.expect("a page")[0].0, Key::new("user", "4"));
    let cursor: Bytes = scan.cursor().expect("more records");
    let next: Option<(Key, Record)> = table.scan(options.resume(cursor))?.next().await?;
    assert_eq!(next.map(|(key, _)| key), Some(Key::new("user", "3")));
    assert_eq!(table.delete_range(Span::All).await?, 7u64);
    assert_eq!(table.scan(ScanOptions::all())?.next().await?, None);
    Ok(())
}

async fn administration(admin: &Admin) -> Result<()> {
    let table =
        r#"{"apiVersion": "undb.io/v1alpha1", "kind": "Table", "metadata": {"name": "first"}, "spec": {}}"#;
    let ApplyOutcome { result, warnings } = admin.apply(table, false).await?;
    assert_eq!((result, warnings), (String::from("created"), Vec::<String>::new()));
    let (objects, lines): (Vec<String>, Vec<String>) =
        (admin.get("Table", "first", "").await?, admin.explain("Table", "first").await?);
    assert!(objects.len() == 1 && !lines.is_empty());
    let _: String = admin.delete("Table", "first", false).await?;
    let _: String = admin.undelete("first").await?;
    let status: v1::StatusResponse = admin.status().await?;
    let leases: Vec<v1::DisruptionLease> = admin.list_disruptions().await?;
    assert!(status.tables >= 1 && leases.is_empty());

    // Nothing has this id. The calls only have to reach the cluster and return.
    const UNKNOWN: u64 = 999;
    let _: Result<v1::DisruptionResponse> =
        admin.acquire_disruption(v1::AcquireDisruptionRequest::default()).await;
    let _: Result<v1::DisruptionResponse> =
        admin.disruption_status(v1::DisruptionStatusRequest::default()).await;
    let _: Result<v1::DisruptionResponse> = admin.release_disruption(UNKNOWN, 1).await;
    let cordoned: Result<v1::SetStoreResponse> =
        admin.set_store(UNKNOWN, v1::StoreAction::StoreCordon, false).await;
    let moves: [Result<String>; 2] =
        [admin.move_replica(UNKNOWN, 1, 2).await, admin.cancel_move(UNKNOWN).await];
    assert!(cordoned.is_err() && moves.iter().all(Result::is_err));
    Ok(())
}
