//! A program that uses every public item that the SDK gained in release 4008654c. The program of the previous release
//! covers the rest. It must compile and run without changes.
#![allow(deprecated, reason = "deprecated items must keep working")]

use bytes::Bytes;
use std::fmt::Debug;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use undb_proto::v1;
use undb_rows::{Plan, Wanted};
use undb_sdk::{
    Admin, Answer, Batch, BulkRecord, Client, Consistency, Cut, Error, ErrorCode, Expect, Expiry, Export,
    Key, Keys, Loader, Mutation, Options, PutOptions, Query, QueryRange, Record, Result, Row, Rows, Span,
    Table, Ttl, VIEW_KEYS_MAX,
};
use undb_types::KeyRange;

/// Runs against a cluster without tokens whose table `default` is empty.
pub async fn run(endpoint: String) -> Result<()> {
    values();
    let mut options = Options { token_file: None::<PathBuf>, zone: "a".into(), ..Options::new([endpoint]) };
    (options.timeouts.read, options.timeouts.write) = (Duration::from_secs(60), Duration::from_secs(60));
    let client = Client::connect(options).await?;
    assert!(!client.is_user());
    let table = client.table("default").await?;
    load_and_export(&table).await?;
    reads(&table).await?;
    queries(&table).await?;
    administration(&client.admin()).await
}

fn values() {
    fn sendable<T: Send + 'static>() {}
    fn shared<T: Clone + Debug + Send + Sync + 'static>() {}
    fn comparable<T: Eq>() {}
    fn copyable<T: Copy>() {}
    fn with_default<T: Default>() {}
    sendable::<(Export, Loader)>();
    shared::<(Answer, BulkRecord, Consistency, Cut, Keys, Query, QueryRange, Row, Rows)>();
    comparable::<(Answer, BulkRecord, Consistency, Cut, Keys, Row, Rows)>();
    copyable::<(Consistency, Cut)>();
    with_default::<(Answer, BulkRecord, Consistency, Query, Rows)>();

    let error = Error::QuotaExceeded { retry_after: Duration::from_secs(1), message: String::new() };
    assert_eq!(error.code(), ErrorCode::QuotaExceeded);
    assert_eq!("any".parse::<Consistency>(), Ok::<_, String>(Consistency::Any));
    let check = Mutation::check("a", Expect::Absent).map_key(|key| Key::new(key.hash, "1"));
    let mutations: Vec<Mutation> = Batch::new().and(check).into_iter().collect();
    assert!(mutations[0].is_check() && *mutations[0].key() == Key::new("a", "1"));
}

async fn load_and_export(table: &Table) -> Result<()> {
    let key: Bytes = Key::from("a").encode(table.partitioning())?;
    let mut loader: Loader = table.loader(&key).await?;
    let (loaded_shard, ranges): (u64, Vec<KeyRange>) = (loader.shard_id(), table.shard_ranges());
    assert!(loader.takes(&key) && ranges.contains(loader.range()));
    assert_eq!(loader.found().next().await?, None);
    let record = BulkRecord { key, value: "one".into(), kind: 0u32, expire_at_ms: 0u64 };
    loader.add(record.clone()).await?;
    loader.commit(None::<Duration>).await?;

    let mut export: Export = table.export(&KeyRange::all()).await?;
    assert_eq!((&export.range, export.shard_id, export.is_encrypted), (&ranges[0], loaded_shard, false));
    assert!(export.moment_ms > 0u64 && table.id() > 0u64);
    let mut exported: Vec<BulkRecord> = Vec::new();
    while let Some(page) = export.next_page().await? {
        exported.extend(page);
    }
    assert_eq!(exported, [record]);
    assert_eq!(table.scan_encoded(KeyRange::all()).next().await?.map(|(key, _)| key), Some("a".into()));
    Ok(())
}

async fn reads(table: &Table) -> Result<()> {
    let put = Mutation::put_with("b", "two", PutOptions::new().expiry(Expiry::Forever)).overdrawing();
    assert!(table.write(Batch::new().and(put)).await?.is_applied());
    assert_eq!(table.ttl("b").await?, Ttl::Never);
    assert!(table.hash_tags() && table.now_ms().is_some_and(|now| now > 0u64));
    let (records, is_one_view): (Vec<Option<Record>>, bool) =
        table.view_many(vec!["a"; VIEW_KEYS_MAX]).await?;
    assert!(is_one_view && records.len() == 128 && records.iter().all(Option::is_some));
    for consistency in
        [Consistency::Linearizable, Consistency::BoundedStale(Duration::from_secs(60)), Consistency::Any]
    {
        let reader: Table = table.reading(consistency);
        assert_eq!(reader.get("never written").await?, None);
    }
    Ok(())
}

async fn queries(table: &Table) -> Result<()> {
    let query = Query {
        plans: vec![Plan { wanted: Wanted::Value, ..Plan::default() }],
        ranges: vec![
            QueryRange { plan: 0, keys: Keys::One("b".into()), limit: None, resume: None::<Bytes> },
            QueryRange::new(0, Keys::Span(Span::All)).limit(Some(1)),
        ],
        rows_max: Some(100u64),
        bytes_max: Some(1u64 << 20),
        examined_max: Some(100u64),
        until: None::<Instant>,
    };
    let Answer { ranges, cut, examined, bytes, requests } = table.query(&query).await?;
    assert!(examined > 0u64 && bytes > 0u64 && requests > 0u32);
    match cut {
        None => {}
        Some(Cut::Rows | Cut::Bytes | Cut::Examined | Cut::Time) => panic!("{cut:?}"),
    }
    let Rows { rows, next, misfits, first_misfit } = ranges[0].clone();
    assert_eq!((next, misfits, first_misfit), (None::<Bytes>, 0u64, None::<Key>));
    let Row { key, value, version, draw } = rows[0].clone();
    assert_eq!((key, value, version > 0u64, draw), (Key::from("b"), Bytes::from("two"), true, 0u64));
    assert_eq!(ranges[1].rows.len(), 1);
    Ok(())
}

async fn administration(admin: &Admin) -> Result<()> {
    let tables: Vec<String> = admin.tables_to_back_up("default", "/backups").await?;
    let members: v1::MetaMembersResponse = admin.meta_members().await?;
    assert_eq!((tables.len(), members.members.len()), (1, 1));
    let _: String = admin.set_mode(v1::Mode::Steady, "test", "compatibility").await?;
    let _: String = admin.allow(v1::Rule::OneCopy, "default", "test", "compatibility").await?;
    let _: Vec<v1::AuditEntry> = admin.read_audit(v1::ReadAuditRequest::default()).await?;

    // Nothing has this id. The calls only have to reach the cluster and return.
    const UNKNOWN: u64 = 999;
    let _: Result<v1::PlanRolloutResponse> = admin.plan_rollout(v1::PlanRolloutRequest::default()).await;
    let _: Result<v1::VerifyColdBackupResponse> = admin.verify_cold_backup().await;
    let _: Result<v1::MetaMembersResponse> = admin.change_meta_members(UNKNOWN, "").await;
    let _: Result<v1::LoginResponse> = admin.log_in("default").await;
    let _: Result<bool> =
        admin.change_access(v1::change_access_request::Change::RevokeToken(Default::default())).await;
    let _: Result<String> = admin.delete_kept("unknown").await;
    let compactions: [Result<v1::CompactResponse>; 2] =
        [admin.compact_store(UNKNOWN).await, admin.compaction(UNKNOWN).await];
    let (split, merge): (Result<u64>, Result<()>) =
        (admin.split_shard(UNKNOWN, None::<Bytes>).await, admin.merge_shard(UNKNOWN).await);
    assert!(compactions.iter().all(Result::is_err) && split.is_err() && merge.is_err());
    Ok(())
}
