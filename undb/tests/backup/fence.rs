//! A table that is being restored, and what other clients, backups, links and prunes may do with it.

use crate::backup::stepped::{Stepped, Stop};
use crate::backup::world::{World, copy_of, files, key, memory, named, put, verify};
use crate::harness::undb;
use object_store::memory::InMemory;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use undb_backup::{Event, Pace, Place, Policy, Restore, Wanted};
use undb_sdk::{BulkRecord, Client, Options, RestoreMark, Timeouts};
use undb_types::KeyRange;

/// Stops a restore after its first shard, as if the process had been killed.
async fn restore_one_shard(world: &World, place: &Place, id: &str, wanted: &Restore) {
    let (sender, mut shards) = tokio::sync::mpsc::unbounded_channel();
    let listener = move |event| {
        if matches!(event, Event::Said(words) if words.contains("records are restored")) {
            sender.send(()).expect("the test is waiting");
        }
    };
    let pace = Pace { parallel: 1, listener: Arc::new(listener), ..Pace::default() };
    tokio::select! {
        ended = undb_backup::restore(&world.client, place, id, wanted, &pace) => panic!("{ended:?}"),
        _ = shards.recv() => {}
    }
}

/// Checks that the stores refuse every kind of request from an ordinary client.
async fn expect_fenced(world: &World, name: &str) {
    let second = Duration::from_secs(1);
    let options = Options::new([world.dev.api.clone()]).timeouts(Timeouts {
        read: second,
        write: second,
        ..Timeouts::default()
    });
    let table = Client::connect(options).await.expect("connected").table(name).await.expect("a table");
    let load = async || {
        let key = key(999).encode(table.partitioning())?;
        let mut loader = table.loader(&key).await?;
        loader.add(BulkRecord { key, ..BulkRecord::default() }).await?;
        loader.commit(None).await
    };
    let all = KeyRange::all();
    crate::harness::eventually("every refusal to name the restore", async || {
        let (put, delete, get, export, load) = tokio::join!(
            table.put("new", "x"),
            table.delete(key(1)),
            table.get(key(2)),
            table.export(&all),
            load()
        );
        let outcomes = [put.map(drop), delete.map(drop), get.map(drop), export.map(drop), load];
        let errors = outcomes.map(|outcome| outcome.expect_err("refused").to_string());
        errors.into_iter().find(|error| !error.contains("being restored")).map_or(Ok(()), Err)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_half_restored_table_refuses_clients_backups_and_links_and_keeps_its_source() {
    let mut world = World::start().await;
    let dir = world.dir.path().join("backups").display().to_string();
    let place = Place::create(&dir).expect("created");
    world.filled("t", 1, 90).await;
    let (id, content) = (world.back_up(&place, "t").await.expect("taken").id, world.content("t").await);
    let mut spec = json!({"partitioning": {"type": "hash", "shards": 4}, "changes": {}});
    let table = world.table("half", spec.clone()).await;
    let early = world.begin(&place, "half").await.expect("the table is still empty");
    restore_one_shard(&world, &place, &id, &named("half")).await;

    let stale = world.object("half").await.expect("a table");
    spec["ttlSeconds"] = 9000.into();
    world.apply(json!({"name": "half"}), spec).await;
    // A step of a restore that read the table before that apply does not undo it.
    let mark = RestoreMark { table_id: table.id(), fence: 7, ..RestoreMark::default() };
    world.client.admin().mark_restore(stale.to_string(), mark, false).await.expect("marked");
    world.dev = world.dev.kill_and_restart(&world.dir.path().join("data"));
    expect_fenced(&world, "half").await;

    let refused = world.finish(&place, &early).await.expect_err("half restored");
    assert!(refused.to_string().contains("has not ended"), "{refused}");
    let link = json!({"apiVersion": "undb.io/v1alpha1", "kind": "TableLink", "metadata": {"name": "half"}, "spec": {
        "table": "half", "site": "a", "primary": {"site": "a", "epoch": 1},
        "sites": [{"name": "a", "id": 1, "endpoint": world.dev.api}]}});
    let refused = world.client.admin().apply(link.to_string(), false).await.expect_err("half restored");
    assert!(refused.to_string().contains("cannot be linked yet"), "{refused}");
    world.back_up(&place, "t").await.expect("a newer backup");
    let prune = || undb(&["backup", "prune", &dir, "--keep-last", "1"]);
    assert!(prune().stderr.contains("is kept until its restore"));
    assert!(undb(&["backup", "delete", &dir, &id]).stderr.contains("is being restored"));

    let resume = Restore { resumes: true, ..named("half") };
    let tally = world.restore(&place, &id, &resume).await.expect("resumed")[0].tally;
    assert!(tally.found > 0 && tally.written > 0 && world.content("half").await == content, "{tally:?}");
    assert_eq!(world.object("half").await.expect("a table")["spec"]["ttlSeconds"], 9000);
    let refused = world.finish(&place, &early).await.expect_err("it began before the restore");
    assert!(refused.to_string().contains("was restored during"), "{refused}");
    assert!(table.delete(key(1)).await.expect("the table is open"));
    assert!(world.restore(&place, &id, &resume).await.expect("repeated")[0].was_finished);
    assert_eq!(table.get(key(1)).await.expect("read"), None);
    assert!(prune().text().contains(&format!("backup {id} is deleted")));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_table_is_fenced_from_its_creation_and_an_abandoned_restore_releases_everything() {
    let (world, (store, place)) = (World::single_store().await, memory());
    world.filled("t", 4, 90).await;
    let id = world.back_up(&place, "t").await.expect("taken").id;
    let eager = async {
        let open = async || world.client.table("new").await.map_err(|error| error.to_string());
        crate::harness::eventually("the table", open).await.put("early", "x").await
    };
    let wanted = named("new");
    let (restored, written) = tokio::join!(world.restore(&place, &id, &wanted), eager);
    assert_eq!(restored.expect("the write waited for the restore")[0].tally.written, 90);
    assert!(written.is_ok() && world.content("new").await.len() == 91, "{written:?}");

    // As with a read-only location or an older release, this restore leaves no pin. The next backup writes one.
    restore_one_shard(&world, &copy_of(&store).1, &id, &named("kept")).await;
    let pruned = async || {
        world.back_up(&place, "t").await.expect("taken");
        undb_backup::prune(&place, &Policy::default()).await.expect("pruned").backups.contains(&id)
    };
    assert!(!pruned().await);
    world.mark_restoring("kept", "").await;
    put(&world.client.table("kept").await.expect("a table"), 100..120, 0, 10).await;
    assert!(pruned().await);
    prune_races_with_a_pin(&world, &store).await;
}

/// A restore that begins at any step of a prune either finds its backup deleted, or keeps all of its files.
async fn prune_races_with_a_pin(world: &World, before: &Arc<InMemory>) {
    use object_store::ObjectStoreExt;
    let place = Place::of(before.clone(), "memory");
    let id = world.back_up(&place, "t").await.expect("taken").id;
    let full = Wanted { tables: vec!["t".into()], is_full: true, ..Wanted::default() };
    world
        .finish(&place, &undb_backup::begin(&world.client, &place, &full).await.expect("begun"))
        .await
        .expect("taken");
    let mut kept = 0;
    for at in 0.. {
        let ((store, place), policy) = (copy_of(before), Policy::default());
        let stepped = Stepped::new(&store, at, Stop::Waits);
        let slow = stepped.place();
        let pin = async {
            store.put(&format!("restores/{id}/c/0.preparing").into(), "".into()).await.expect("pinned");
            undb_backup::find_whole(&place, &id).await.is_ok()
        };
        let Some((_, has_begun)) = stepped.around(undb_backup::prune(&slow, &policy), pin).await else {
            break;
        };
        if has_begun {
            store.delete(&format!("{id}/deleted").into()).await.expect("removed");
            assert!(verify(&place, &id).await.is_ok(), "step {at}: {:?}", files(&store).await);
            kept += 1;
        }
    }
    assert!(kept > 5, "{kept}");
}
