//! `undb recover` on real processes: two of three stores are lost for good.

use crate::harness::roles::Roles;
use crate::harness::store::{eventually, healthy};
use crate::harness::{Ran, undb};
use serde_json::Value;
use undb_sdk::{Admin, Client, Options};

const TABLE: &str = r#"{"apiVersion": "undb.io/v1alpha1", "kind": "Table", "metadata": {"name": "NAME"},
    "spec": {"replication": {"factor": FACTOR}, "partitioning": {"type": "hash", "shards": 3}}}"#;

fn outcomes(ran: &Ran) -> Vec<(String, String)> {
    let report: Value = serde_json::from_slice(&ran.stdout).unwrap_or_else(|_| panic!("{}", ran.stderr));
    let text = |value: &Value| value.as_str().expect("text").to_owned();
    let shards = report["shards"].as_array().expect("shards").iter();
    let mut outcomes: Vec<_> = shards.map(|shard| (text(&shard["table"]), text(&shard["outcome"]))).collect();
    outcomes.sort();
    outcomes.dedup();
    outcomes
}

fn expected(outcome: &str) -> Vec<(String, String)> {
    [("default", outcome), ("kept", outcome), ("single", "NoSurvivor")]
        .map(|(a, b)| (a.into(), b.into()))
        .into()
}

/// In the gate, the store's `recovery::` tests fence the lost majority, and `chaos` recovers a shard by force.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: runs with --ignored, and in the scheduled run"]
async fn shards_continue_from_the_last_store_and_the_lost_stores_are_fenced() {
    let [meta, control, router, access, stores @ ..] =
        [(); 9].map(|()| undb_runtime::listen::unused_address().expect("a free port").to_string());
    let mut roles = Roles::new();
    let start = |roles: &mut Roles, name: &str, listen: &str, config: &str| {
        roles.write(&format!("{name}.toml"), &format!("listen = {listen:?}\n{config}\n"));
        roles.start(name);
    };
    let start_store = |roles: &mut Roles, at: usize| {
        let config =
            format!("control = [{control:?}]\ndir = \"${{TEST_DIR}}/store-{at}\"\nheartbeat_ms = 300");
        start(roles, &format!("store-{at}"), &stores[at], &config);
    };
    start(&mut roles, "meta", &meta, "dir = \"${TEST_DIR}/meta\"");
    let tuning = "[tuning]\nsuspect_ms = 0\ndisconnected_ms = 4000";
    start(&mut roles, "control", &control, &format!("meta = [{meta:?}]\n{tuning}"));
    start(&mut roles, "router", &router, &format!("meta = [{meta:?}]"));
    start(&mut roles, "access", &access, &format!("meta = [{meta:?}]\nrouters = [{router:?}]"));
    (0..3).for_each(|at| start_store(&mut roles, at));
    let options = Options::new([access.clone()]);
    let admin = Admin::new(&options).expect("an address");
    healthy(&admin).await;
    for (name, factor) in [("kept", "3"), ("single", "1")] {
        admin.apply(TABLE.replace("NAME", name).replace("FACTOR", factor), false).await.expect("applied");
    }
    let status = healthy(&admin).await;
    let id_at = |at: usize| {
        let mut records = status.stores.iter().filter_map(|s| s.store.as_ref());
        records.find(|store| store.address == stores[at]).expect("registered").store_id
    };
    let table = Client::connect(options).await.expect("connected").table("kept").await.expect("the table");
    for n in 0..30 {
        table.put(format!("key-{n}"), format!("value-{n}")).await.expect("written");
    }
    let run = |args: &[&str]| undb(&[args, &["--endpoint", &access]].concat());
    let lost = format!("{},{}", id_at(1), id_at(2));
    assert!(run(&["recover"]).text().starts_with("No shard has lost its quorum"));
    assert_eq!(run(&["recover", "--lost-stores", "9999"]).code, 5);
    let running = run(&["recover", "--lost-stores", &lost, "--yes"]);
    assert!(
        running.code == 7 && running.stderr.contains("is running, so it is not lost"),
        "{}",
        running.stderr
    );

    // Every write is on the survivor, because a quorum needs it once the first store is gone.
    roles.kill("store-1");
    for n in 30..60 {
        table.put(format!("key-{n}"), format!("value-{n}")).await.expect("written");
    }
    roles.kill("store-2");
    let dry_run = eventually("a dry run", async || {
        let ran = run(&["recover", "--lost-stores", &lost, "--json"]);
        (ran.code == 0 && outcomes(&ran) == expected("Planned"))
            .then_some(())
            .ok_or(ran.text() + &ran.stderr)?;
        Ok(run(&["recover", "--lost-stores", &lost]).text())
    })
    .await;
    assert!(
        dry_run.contains("may be lost") && dry_run.contains("Add --yes to recover 4 shards"),
        "{dry_run}"
    );
    let shards = admin.get("shards", "", "").await.expect("the shards");
    let explained = shards.iter().map(|json| {
        let shard: serde_json::Value = serde_json::from_str(json).expect("JSON");
        run(&["explain", "shard", shard["metadata"]["name"].as_str().expect("an id")]).text()
    });
    assert_eq!(explained.filter(|text| text.contains("`undb recover`")).count(), 4);
    let blocked = run(&["recover", "--lost-stores", &id_at(1).to_string(), "--yes"]);
    assert!(
        blocked.code == 10 && blocked.text().contains("start it, or name it as lost"),
        "{}",
        blocked.text()
    );
    assert_eq!(admin.status().await.expect("a status").shards_available, 1, "nothing has changed so far");

    let recovered = run(&["recover", "--lost-stores", &lost, "--yes", "--json"]);
    assert_eq!((recovered.code, outcomes(&recovered)), (10, expected("Recovered")));
    for n in 0..60 {
        let record = table.get(format!("key-{n}")).await.expect("read").expect("the record");
        assert_eq!(record.value, format!("value-{n}"));
    }
    table.put("after", "1").await.expect("written");
    let audit = run(&["access", "audit"]).text();
    assert!(audit.contains("force the recovery of shards") && audit.contains("removed stores ["), "{audit}");

    for at in [1, 2] {
        start_store(&mut roles, at);
        crate::harness::until("the fence", || {
            roles.log(&format!("store-{at}")).contains("removed from the cluster")
        });
    }
    admin.delete("tables", "single", true).await.expect("deleted");
    (3..5).for_each(|at| start_store(&mut roles, at));
    let status = healthy(&admin).await;
    assert_eq!((status.shards_available, status.shards_under_replicated), (4, 0));
    roles.kill("store-0");
    for key in ["key-0", "key-59", "after"] {
        eventually("a read from the new replicas", async || table.get(key).await.map_err(|e| e.to_string()))
            .await
            .expect(key);
    }
}
