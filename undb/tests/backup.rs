//! Backups of `undb dev`: as a person takes and restores them, and with faults at each step.

#[path = "backup/cut.rs"]
mod cut;
#[path = "backup/encrypted.rs"]
mod encrypted;
#[path = "backup/faults.rs"]
mod faults;
#[path = "backup/fence.rs"]
mod fence;
#[path = "backup/job.rs"]
mod job;
#[path = "backup/moments.rs"]
mod moments;
#[path = "backup/sites.rs"]
mod sites;
#[path = "backup/stepped.rs"]
mod stepped;
#[path = "backup/times.rs"]
mod times;
#[path = "backup/world.rs"]
pub mod world;

use crate::harness::undb;
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use undb_backup::{Error, Place, Restore, Wanted};
use undb_sdk::{Expiry, PutOptions};
use world::{PATIENCE, World, key, memory, named, put, verify};

fn listed(place: &str) -> Vec<Value> {
    let text = undb(&["backup", "list", place, "--json"]).text();
    text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn all_tables_go_into_another_cluster_with_their_specs_expiries_and_redis_hashes() {
    let (old, new) = (World::start().await, World::start().await);
    let place = old.dir.path().join("backups/daily").display().to_string();
    let timed = old.table("timed", json!({"ttlSeconds": 86_400})).await;
    put(&timed, 0..300, 0, 100).await;
    timed.put("by-default", "x").await.expect("written");
    let redis =
        |world: &World, words: &[&str]| undb(&[&["resp", "--proxy", &world.dev.resp], words].concat()).text();
    redis(&old, &["HSET", "{user}:1", "name", "Ada", "born", "1815"]);
    redis(&old, &["EXPIRE", "{user}:1", "9000"]);
    assert!(old.dev.good(&["backup", "create", &place, "--all"]).contains("2 tables, 302 records"));
    let id = listed(&place)[0]["id"].as_str().expect("an id").to_owned();
    assert!(undb(&["backup", "list", &place]).text().contains("default, timed"));
    assert!(undb(&["backup", "verify", &place]).text().contains(&format!("{id} is good")));

    assert!(
        new.dev.good(&["restore", &place, &id, "--shards", "3"]).contains("timed is restored, in 3 shards")
    );
    for name in ["default", "timed"] {
        assert!(new.content(name).await == old.content(name).await, "{name}");
    }
    assert_eq!(new.object("timed").await.expect("made")["spec"]["ttlSeconds"], 86_400);
    assert!(redis(&new, &["HGET", "{user}:1", "name"]).contains("Ada"));

    let refusals: [(&[&str], i32, &str); 5] = [
        (&["restore", &place, &id], 6, "overwrites nothing"),
        (&["restore", &place, &id, "--as", "one"], 6, "say which with --table"),
        (&["restore", &place, "no-such-id"], 5, "undb backup list"),
        (&["backup", "create", &place, "--table", "none"], 5, "no table none"),
        (&["backup", "create", "s3:/bucket/undb", "--all"], 6, "write s3://BUCKET"),
    ];
    for (args, code, words) in refusals {
        let ran = new.dev.run(args);
        assert!(ran.code == code && ran.stderr.contains(words), "{args:?}: {} {}", ran.code, ran.stderr);
    }
    old.dev.good(&["backup", "create", &place, "--all"]);
    let newest = listed(&place)[1]["id"].as_str().expect("an id").to_owned();
    let restored = new.dev.good(&["restore", &place, "latest", "--table", "timed", "--as", "newest"]);
    assert!(restored.contains(&format!("backup {newest} is restored")), "{restored}");
    std::fs::write(format!("{place}/notes.txt"), "not ours").expect("written");
    assert!(undb(&["backup", "prune", &place, "--keep-last", "1", "--dry-run"]).text().contains(&id));
    assert_eq!(listed(&place).len(), 2);
    assert!(undb(&["backup", "prune", &place, "--keep-last", "1"]).text().contains(&id));
    assert_eq!((listed(&place).len(), undb(&["backup", "verify", &place]).code), (1, 0));
    std::fs::remove_dir_all(format!("{place}/{id}")).expect("the second has shared its chunks");
    let ran = undb(&["backup", "verify", &place]);
    assert!(ran.code == 12 && ran.stderr.contains("is missing"), "{}", ran.stderr);
    assert_eq!(undb(&["backup", "delete", &place, listed(&place)[0]["id"].as_str().expect("an id")]).code, 0);
    assert_eq!(std::fs::read_dir(&place).expect("there").count(), 1, "only what is not ours");
    let ran = new.dev.run(&["restore", &place, "latest"]);
    assert!(ran.code == 5 && ran.stderr.contains("no finished backup"), "{}", ran.stderr);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_increment_writes_what_has_changed_and_each_backup_stands_without_the_others() {
    let (world, (_, place)) = (World::shared().await, memory());
    let table =
        world.table("backup-increments", json!({"partitioning": {"type": "hash", "shards": 2}})).await;
    put(&table, 0..1000, 0, 1000).await;
    let back_up = async |is_full: bool| {
        let wanted = Wanted { tables: vec!["backup-increments".into()], is_full, chunk_bytes: 64 << 10 };
        let id = undb_backup::begin(&world.client, &place, &wanted).await.expect("begun");
        let size = world.finish(&place, &id).await.expect("taken").size();
        (id, size.written_bytes, world.content("backup-increments").await)
    };
    let (first, unchanged) = (back_up(false).await, back_up(false).await);
    // Scattered: most chunks have one of them.
    put(&table, (0..1010).step_by(40), 1, 1000).await;
    assert!(table.delete(key(1)).await.expect("deleted") && table.persist(key(5)).await.expect("changed"));
    table.expire(key(2), Duration::from_millis(1)).await.expect("changed");
    let began = Instant::now();
    while table.get(key(2)).await.expect("read").is_some() {
        assert!(began.elapsed() < PATIENCE);
    }
    let (changed, full) = (back_up(false).await, back_up(true).await);
    let written = [first.1, unchanged.1, changed.1, full.1];
    assert!(
        written[0] > 1_000_000 && written[1] < 5000 && written[2] < 100_000 && written[3] > 990_000,
        "{written:?}"
    );
    undb_backup::delete(&place, &[unchanged.0, full.0]).await.expect("deleted");
    assert!(world.restored(&place, &first.0, "backup-first").await == first.2);
    undb_backup::delete(&place, &[first.0]).await.expect("deleted");
    assert!(
        changed.2.len() == 999 && world.restored(&place, &changed.0, "backup-changed").await == changed.2
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_changes_no_record_and_fills_in_only_beside_those_of_its_backup() {
    let (world, (_, place)) = (World::shared().await, memory());
    let table = world.filled("backup-filled-in", 2, 100).await;
    let (id, content) = (
        world.back_up(&place, "backup-filled-in").await.expect("taken").id,
        world.content("backup-filled-in").await,
    );
    let resumed = Restore { resumes: true, ..Restore::default() };
    for n in [0, 1, 50, 99] {
        table.delete(key(n)).await.expect("deleted");
    }
    // Another value, and keys that the backup does not have.
    for n in [7, 100, 101, 102] {
        put(&table, n..n + 1, 1, 100).await;
        let before = world.content("backup-filled-in").await;
        for wanted in [&Restore::default(), &resumed] {
            let refused = world.restore(&place, &id, wanted).await;
            assert!(matches!(refused, Err(Error::Occupied { .. })), "{n}: {refused:?}");
        }
        assert!(world.content("backup-filled-in").await == before, "{n}");
        table.delete(key(n)).await.expect("deleted");
    }
    let refused = world.restore(&place, &id, &resumed).await.expect_err("its records were deleted");
    assert!(refused.to_string().contains("no unfinished restore"), "{refused}");
    // An older release leaves the mark without a fence.
    world.mark_restoring("backup-filled-in", &id).await;
    let tally = world.restore(&place, &id, &resumed).await.expect("filled in")[0].tally;
    assert!(
        (tally.written, tally.found) == (5, 95) && world.content("backup-filled-in").await == content,
        "{tally:?}"
    );
    world.table("backup-ranged", json!({})).await;
    let refused = world.restore(&place, &id, &named("backup-ranged")).await.expect_err("a range table");
    assert!(refused.to_string().contains("different partitioning type"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_has_expired_since_is_left_out_and_a_table_that_goes_meanwhile_is_named() {
    let (world, (_, place)) = (World::single_store().await, memory());
    let table = world.filled("t", 1, 10).await;
    world.filled("goes", 1, 10).await;
    let all = undb_backup::begin(&world.client, &place, &Wanted::default()).await.expect("begun");
    let one = world.begin(&place, "goes").await.expect("begun");
    world.client.admin().delete("tables", "goes", true).await.expect("deleted");
    let began = Instant::now();
    while world.client.table("goes").await.is_ok() {
        assert!(began.elapsed() < PATIENCE);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(world.finish(&place, &all).await.expect("taken").gone, ["goes"]);
    assert!(world.finish(&place, &one).await.is_err(), "it was asked for by name");

    // Until a backup has been faster than the record's life.
    let mut life = Duration::from_secs(1);
    let id = loop {
        table.put_with("brief", "x", PutOptions::new().expiry(Expiry::After(life))).await.expect("written");
        let done = world.back_up(&place, "t").await.expect("taken");
        if done.size().records == 11 {
            break done.id;
        }
        life *= 2;
    };
    while table.get("brief").await.expect("read").is_some() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let tally = world.restore(&place, &id, &named("later")).await.expect("restored")[0].tally;
    assert!(tally.records() == 11 && world.content("later").await == world.content("t").await, "{tally:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_that_cannot_be_read_is_named_and_the_others_are_restored() {
    let world = World::single_store().await;
    let place = world.dir.path().join("backups").display().to_string();
    world.filled("t", 1, 10).await;
    // More copies than there are stores: it is never placed.
    let spec = json!({"replication": {"factor": 5}});
    let wide = json!({"apiVersion": "undb.io/v1alpha1", "kind": "Table", "metadata": {"name": "wide"}, "spec": spec});
    world.client.admin().apply(wide.to_string(), false).await.expect("applied");
    let ran = world.dev.run(&["backup", "create", &place, "--all", "--retry-for", "0", "--quiet"]);
    assert!(ran.code == 10 && ran.stderr.contains("wide cannot be read"), "{} {}", ran.code, ran.stderr);
    let backup = listed(&place).remove(0);
    assert!(backup["state"] == "partial" && backup["lacking"] == json!(["wide"]), "{backup}");
    let id = backup["id"].as_str().expect("an id");
    world.dev.good(&["restore", &place, id, "--table", "t", "--as", "again"]);
    assert!(world.content("again").await == world.content("t").await);
    let ran = world.dev.run(&["restore", &place, id, "--table", "wide"]);
    assert!(ran.code == 5 && ran.stderr.contains("lacks table wide"), "{} {}", ran.code, ran.stderr);
    assert_eq!(world.dev.run(&["restore", &place, id, "--resume"]).code, 10);
}

/// Written by the first build that took backups: a full one of `default`, deleted since, and an increment. It must never change.
#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_format_version_1_is_restored_for_ever() {
    let place = Place::open(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/backup/golden-v1")).expect("there");
    let (world, backups) = (World::shared().await, undb_backup::list(&place).await.expect("listed"));
    assert_eq!(verify(&place, &backups[1].id).await.expect("good").size().records, 4);
    let done = verify(&place, &backups[1].id).await.expect("good");
    assert!(done.cut().why_not().is_some_and(|why| why.contains("an older undb")), "{}", done.cut());
    let content = world.restored_without_cut(&place, &backups[1].id, "backup-golden").await;
    let found: Vec<_> =
        content.iter().map(|(key, (value, kind, _))| (&key.hash[..], value.len(), *kind)).collect();
    assert_eq!(found, [(&b"changed"[..], 3, 0), (b"hash", 17, 1), (b"hash", 5, 2), (b"kept", 1000, 0)]);
    let expiries: Vec<u64> = content.values().map(|(_, _, expire_at_ms)| *expire_at_ms).collect();
    assert_eq!(expiries, [0, world::FAR_MS, world::FAR_MS, 0]);
}

#[test]
fn a_file_is_refused_as_a_place_and_not_called_a_failure_that_may_pass() {
    let refused = Place::create(concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml"));
    assert!(matches!(&refused, Err(Error::Invalid(why)) if why.contains("is a file")), "{refused:?}");
}
