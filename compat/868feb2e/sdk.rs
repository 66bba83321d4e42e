//! A program that uses every public item that the SDK gained in release 868feb2e. The programs of the previous releases
//! cover the rest. It must compile and run without changes.
#![allow(deprecated, reason = "deprecated items must keep working")]

use futures::StreamExt;
use std::fmt::Debug;
use std::time::Duration;
use undb_sdk::{
    Batch, Check, Client, Commit, CommitOutcome, Election, Error, Expect, Key, Leadership, Lock, LockHolder,
    LockOptions, Mutation, Options, Record, Result, ScanOptions, Span, Table, TableInfo, TableOptions,
    Transaction, WriteOutcome,
};

const MINUTE: Duration = Duration::from_secs(60);

/// Runs against a cluster without tokens that has no table whose name begins with `rust-`.
pub async fn run(endpoint: String, gateway: String) -> Result<()> {
    values();
    let client = connect(Options::new([endpoint])).await?;
    let table = create_table(&client).await?;
    table.write(Batch::new().and(Mutation::put("guarded", "").unless_kinds(1u16 << 1))).await?;
    commits(&table).await?;
    transactions(&client, &table).await?;
    locks(&client, &table).await?;
    election(&table).await?;

    let through_gateway = connect(Options::gateway([gateway])).await?;
    let table: Table = through_gateway.table("default").await?.tagged();
    commits(&table).await?;
    transactions(&through_gateway, &table).await?;

    client.create_table("rust-hashed", TableOptions::default().hashed().shards(1u32).replicas(1u32)).await?;
    let () = client.delete_table("rust-hashed").await?;
    client.delete_table_now("rust-ranged").await
}

async fn connect(mut options: Options) -> Result<Client> {
    (options.timeouts.read, options.timeouts.write) = (MINUTE, MINUTE);
    Client::connect(options).await
}

fn values() {
    fn sendable<T: Debug + Send + Sync + 'static>() {}
    fn shared<T: Clone + Debug + Send + Sync + 'static>() {}
    fn comparable<T: PartialEq>() {}
    fn equatable<T: Eq>() {}
    fn defaultable<T: Default>() {}
    sendable::<(Leadership, Lock)>();
    shared::<(Check, Commit, CommitOutcome, Election, LockHolder, LockOptions, Transaction)>();
    shared::<(TableInfo, TableOptions)>();
    comparable::<Check>();
    equatable::<(CommitOutcome, LockHolder, TableInfo)>();
    defaultable::<(Commit, LockOptions, TableOptions)>();
}

async fn create_table(client: &Client) -> Result<Table> {
    let options = TableOptions::new()
        .split_keys(["m"])
        .literal_keys()
        .store_cluster("default")
        .ttl(24 * 60 * MINUTE)
        .quota_bytes(1u64 << 30)
        .changes(60 * MINUTE)
        .if_not_exists()
        .wait(5 * MINUTE);
    let table = client.create_table("rust-ranged", options).await?;
    let tables: Vec<TableInfo> = client.list_tables().await?;
    let TableInfo { id, ordered, shards, replicas, ready, reason, .. } =
        tables.into_iter().find(|listed| listed.name == "rust-ranged").expect("the table is listed");
    assert_eq!((id, ordered, shards, replicas), (table.id(), true, 2u32, 3u32));
    let _: (bool, String) = (ready, reason);
    Ok(table)
}

async fn commits(table: &Table) -> Result<()> {
    let batch = Batch::new().and(Mutation::put("commit-1", "1")).and(Mutation::put("x-commit", "2"));
    let outcome: WriteOutcome = table.write_atomic(batch).await?;
    assert!(outcome.is_applied());
    let records: Vec<Option<Record>> = table.get_atomic(["x-commit", "commit-absent"], true).await?;
    assert!(records[0].as_ref().is_some_and(|record| record.value == "2") && records[1].is_none());

    let (_, read): (Option<Record>, Check) = table.get_checked(["commit-1"]).await?.remove(0);
    let (_, absent): (Option<Record>, Check) = table.meta_checked(["commit-absent"]).await?.remove(0);
    let read = Check::from_bytes(&read.to_bytes())?;
    assert_ne!(table.unchanged(&[read.clone(), absent]).await?, Some(false));
    let commit = Commit::new().check(table, read).write(table, Mutation::increment("commit-1", 2));
    let outcome = commit.clone().with_results().began_ms(1u64).run().await?;
    assert!(outcome.is_committed());
    assert!(
        matches!(outcome, CommitOutcome::Committed { version: 1u64.., changes } if changes[0].number == 3)
    );
    assert_eq!(commit.run().await?, CommitOutcome::Conflict);
    match Commit::new().write(table, Mutation::delete("commit-1").when(Expect::Absent)).run().await? {
        CommitOutcome::ConditionFailed { index, current } => assert!(index == 0usize && current.is_some()),
        CommitOutcome::Committed { .. } | CommitOutcome::Conflict => panic!("the condition does not hold"),
    }

    let mut scan = table.scan(ScanOptions::over(Span::Within("commit-1".into(), "".into())).limit(1usize))?;
    let (page, _): (Vec<(Key, Record)>, Check) = scan.next_page_checked().await?.expect("a page");
    assert_eq!(page[0].1.value, "3");
    Ok(())
}

async fn transactions(client: &Client, table: &Table) -> Result<()> {
    let write = |tx: Transaction| async move {
        tx.put(table, "transaction", "value")?;
        tx.write(table, Mutation::increment("x-transaction", 5))?;
        tx.delete(table, "commit-1")?;
        tx.get(table, "transaction").await
    };
    assert_eq!(client.transact(write).await?.expect("its own write").value, "value");
    let read = |tx: Transaction| async move {
        let records: Vec<Option<Record>> = tx.get_many(table, ["x-transaction", "commit-1"]).await?;
        let options = ScanOptions::over(Span::Within("transaction".into(), "".into()));
        let scanned: Vec<(Key, Record)> = tx.scan(table, options, 10usize).await?;
        Ok::<_, Error>((records.iter().flatten().count(), scanned.len()))
    };
    assert_eq!(client.transact_within(MINUTE, read).await?, (1, 1));
    Ok(())
}

async fn locks(client: &Client, table: &Table) -> Result<()> {
    let options = LockOptions::new().ttl(10 * MINUTE).label("first");
    let lock: Lock = table.lock("lock", options.clone()).await?;
    let LockHolder { id, label, .. } = lock.holder().clone();
    assert!(lock.is_held() && !id.is_empty() && label == "first");
    assert_eq!(table.lock_holder("lock").await?.as_ref(), Some(lock.holder()));
    assert!(table.try_lock("lock", options.clone()).await?.is_none());
    let fenced = async |lock: &Lock| {
        client.transact(|tx| async move { tx.fence(lock).and_then(|()| tx.put(table, "x-fenced", "")) }).await
    };
    fenced(&lock).await?;
    let token: u64 = lock.token();
    let () = lock.release().await?;

    let lock = table.lock("lock", options.ttl(Duration::from_secs(3))).await?;
    assert!(lock.token() > token);
    table.delete("lock").await?;
    let () = lock.lost().await;
    assert!(matches!(fenced(&lock).await, Err(Error::LockLost { lock }) if lock.contains("lock")));
    Ok(())
}

async fn election(table: &Table) -> Result<()> {
    let election: Election = table.election("election");
    let leadership: Leadership = election.campaign(LockOptions::new().ttl(10 * MINUTE)).await?;
    let leader: Option<LockHolder> = election.leader().await?;
    assert_eq!(leader.as_ref(), Some(leadership.holder()));
    assert_eq!(election.observe().next().await.expect("the present leader")?, leader);
    leadership.resign().await
}
