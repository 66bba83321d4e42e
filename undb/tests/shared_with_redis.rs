//! The Rust SDK neither misreads nor removes the values of Redis clients that share its table.

use crate::harness::{Dev, RedisClient, connect, must, patient_timeouts};
use undb_sdk::{
    Client, Error, ErrorCode, Key, Options, PutOptions, ScanOptions, Span, Table, TableOptions, Transaction,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sdk_leaves_the_values_of_redis_clients_intact() {
    let dir = tempfile::tempdir().expect("temp dir");
    let gateway = undb_runtime::listen::unused_address().expect("a port").to_string();
    let dev =
        Dev::start_at(&dir.path().join("data"), ["127.0.0.1:0"; 3], &["--stores", "1", "--grpc", &gateway]);
    let direct = connect(&dev.api).await;
    let table =
        must(direct.create_table("shop", TableOptions::new().replicas(1).split_keys(["user:5"])).await);
    let client = must(Client::connect(Options::gateway([gateway]).timeouts(patient_timeouts())).await);
    let through_gateway = must(client.create_table("shop", TableOptions::new().if_not_exists()).await);
    let redis = must(RedisClient::connect(&dev.resp, "shop").await);

    for table in [&table, &through_gateway] {
        a_range_delete_spares_keys_whose_tag_alone_matches(table, &redis).await;
    }
    a_get_of_a_paged_string_is_refused(&direct, &table, &redis).await;
    assert_eq!(must(through_gateway.get("paged").await).expect("a string").value.len(), 40_003);
}

/// Returns the visible names of all records, sorted.
async fn names(table: &Table) -> Vec<String> {
    let (mut scan, mut names) = (must(table.tagged().scan(ScanOptions::all())), Vec::new());
    while let Some((name, _)) = must(scan.next().await) {
        names.push(String::from_utf8_lossy(&name.hash).into_owned());
    }
    names.sort();
    names
}

async fn a_range_delete_spares_keys_whose_tag_alone_matches(table: &Table, redis: &RedisClient) {
    const ALL: [&str; 5] = ["invoice:{user:42}", "user:42", "user:7", "user:{42}:cart", "user:{user:9}"];
    let (in_range, one_key) = (&["user:42", "user:7", "user:{user:9}"][..], &["user:42"][..]);
    for (span, deleted) in [
        (Span::Prefix("user:".into()), in_range),
        (Span::Between("u".into(), Some("v".into())), in_range),
        (Span::Within("user:42".into(), "".into()), one_key),
        (Span::SortBetween("user:42".into(), "".into(), None), one_key),
        (Span::Prefix("".into()), &ALL[..]),
        (Span::All, &ALL[..]),
    ] {
        must(redis.run(&format!("MSET {} 1", ALL.join(" 1 "))).await);
        assert_eq!(must(table.delete_range(span.clone()).await), deleted.len() as u64, "{span:?}");
        let left: Vec<&str> = ALL.into_iter().filter(|name| !deleted.contains(name)).collect();
        assert_eq!(names(table).await, left, "{span:?}");
    }

    must(redis.run(&format!("MSET {} 1", ALL.join(" 1 "))).await);
    assert_eq!(
        table.delete_prefix("").await.expect_err("an empty prefix").code(),
        ErrorCode::InvalidArgument
    );
    assert_eq!(must(table.tagged().delete_prefix("user:").await), 4);
    assert_eq!(names(table).await, ["invoice:{user:42}"]);
}

async fn a_get_of_a_paged_string_is_refused(client: &Client, table: &Table, redis: &RedisClient) {
    let tagged = table.tagged();
    for (table, name) in [(table, "paged"), (&tagged, "paged:{7}")] {
        must(redis.run(&format!("SETRANGE {name} 40000 end")).await);
        let get_in_transaction = |scans_first: bool| {
            client.transact::<_, Error, _, _>(move |tx: Transaction| async move {
                if scans_first {
                    tx.scan(table, ScanOptions::all(), 100).await?;
                }
                tx.get(table, name).await.map(drop)
            })
        };
        let results = [
            table.get(name).await.map(drop),
            table.get_many(["a", name]).await.map(drop),
            table.get_each([name]).await.remove(0).map(drop),
            table.view_many([name]).await.map(drop),
            table.get_checked([name]).await.map(drop),
            table.get_atomic([name, "z"], true).await.map(drop),
            table.get_whole([name], true).await.map(drop),
            get_in_transaction(false).await,
            get_in_transaction(true).await,
        ];
        for (index, result) in results.into_iter().enumerate() {
            let is_refusal =
                |error: &Error| error.code() == ErrorCode::WrongKind && error.to_string().contains(name);
            assert!(result.as_ref().is_err_and(is_refusal), "read {index} of {name}: {result:?}");
        }
        assert_eq!(must(table.meta(name).await).expect("a record").kind, 9);
    }

    let mut search = must(tagged.scan(ScanOptions::prefix("paged:")));
    assert_eq!(
        must(search.next().await).map(|(name, record)| (name, record.kind)),
        Some((Key::from("paged:{7}"), 9))
    );
    must(table.put_with("own", "an application's value", PutOptions::new().kind(9)).await);
    assert_eq!(must(table.get("own").await).expect("a record").value, "an application's value");
}
