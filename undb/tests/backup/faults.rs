//! Backups, prunes and restores that are cut off or stand still at each of their steps, and each file damaged.

use crate::backup::stepped::{Stepped, Stop};
use crate::backup::world::{World, copy_of, files, key, memory, named, put, verify};
use crate::harness::eventually;
use object_store::ObjectStoreExt;
use object_store::memory::InMemory;
use object_store::path::Path;
use serde_json::{Value, json};
use std::sync::Arc;
use undb_backup::format::Body;
use undb_backup::{Error, Place, Policy, Restore, State};

/// Table `t`, two backups of it that share chunks, and writes since the second.
async fn two_backups() -> (World, Arc<InMemory>, [String; 2]) {
    let (world, (store, place)) = (World::single_store().await, memory());
    let table = world.filled("t", 2, 80).await;
    let first = world.back_up(&place, "t").await.expect("taken").id;
    put(&table, [3, 40].into_iter(), 1, 100).await;
    let second = world.back_up(&place, "t").await.expect("taken").id;
    put(&table, [7, 80].into_iter(), 2, 100).await;
    assert!(table.delete(key(11)).await.expect("deleted"));
    (world, store, [first, second])
}

/// Those that are not deleted.
async fn ids(place: &Place) -> Vec<String> {
    let backups = undb_backup::list(place).await.expect("listed");
    backups
        .into_iter()
        .filter(|backup| !matches!(backup.state, State::Deleted))
        .map(|backup| backup.id)
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_that_is_cut_off_at_any_step_is_refused_or_whole_and_can_be_resumed() {
    let (world, before, [_, second]) = two_backups().await;
    let (content, mut refused) = (world.content("t").await, 0);
    for at in 0.. {
        let (store, place) = copy_of(&before);
        let stepped = Stepped::new(&store, at, Stop::Fails);
        let taken = world.back_up(&stepped.place(), "t").await;
        if !stepped.was_reached() {
            break;
        }
        assert!(matches!(taken, Err(Error::Storage { .. })), "step {at}: {taken:?}");
        verify(&place, &second).await.expect("the one before is not touched");
        let Some(id) = ids(&place).await.get(2).cloned() else { continue };
        if let Err(error) = verify(&place, &id).await {
            assert!(matches!(error, Error::Unfinished { .. }), "step {at}: {error}");
            let restored = world.restore(&place, &id, &named("never")).await;
            assert!(matches!(restored, Err(Error::Unfinished { .. })), "step {at}: {restored:?}");
            refused += 1;
        }
        // What it builds on goes before it is resumed.
        if at % 2 == 1 {
            undb_backup::delete(&place, &ids(&place).await[..2]).await.expect("deleted");
        }
        world.finish(&place, &id).await.expect("resumed");
        assert_eq!(verify(&place, &id).await.expect("good").size().records, 80, "step {at}");
        if at % 15 == 14 {
            assert!(world.restored(&place, &id, &format!("at-{at}")).await == content, "step {at}");
        }
    }
    assert!(refused > 15 && world.object("never").await.is_none(), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_stays_good_when_all_that_it_builds_on_is_deleted_at_any_of_its_steps() {
    let (world, before, earlier) = two_backups().await;
    let (mut shared, mut alone) = (0, 0);
    for at in 0.. {
        let (store, place) = copy_of(&before);
        let stepped = Stepped::new(&store, at, Stop::Waits);
        let (slow, deleting) = (stepped.place(), undb_backup::delete(&place, &earlier));
        let Some((taken, deleted)) = stepped.around(world.back_up(&slow, "t"), deleting).await else { break };
        deleted.expect("deleted");
        let id = taken.expect("taken").id;
        undb_backup::prune(&place, &Policy::default()).await.expect("pruned");
        assert_eq!(verify(&place, &id).await.expect("good").size().records, 80, "step {at}");
        let is_alone = files(&store).await.iter().all(|path| path.as_ref().starts_with(&id));
        *(if is_alone { &mut alone } else { &mut shared }) += 1;
    }
    assert!(shared > 10 && alone > 3, "{shared} and {alone}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_prune_that_stands_still_or_is_cut_off_at_any_step_damages_no_other_backup() {
    let (world, before, [first, second]) = two_backups().await;
    let (both, mut steps) = ([first.clone(), second.clone()], 0);
    for at in 0.. {
        let (store, place) = copy_of(&before);
        let stepped = Stepped::new(&store, at, Stop::Waits);
        let slow = stepped.place();
        let both_go = undb_backup::delete(&slow, &both);
        let Some((deleted, taken)) = stepped.around(both_go, world.back_up(&place, "t")).await else { break };
        deleted.expect("deleted");
        let id = taken.expect("taken").id;
        assert_eq!(verify(&place, &id).await.expect("good").size().records, 80, "step {at}");
        undb_backup::delete(&place, &[id]).await.expect("deleted");
        assert_eq!(files(&store).await, [], "step {at}");
        steps += 1;
    }
    let (pruned, place) = copy_of(&before);
    assert_eq!(undb_backup::prune(&place, &Policy::default()).await.expect("pruned").backups, [first]);
    assert!(steps > 15 && files(&pruned).await.len() < files(&before).await.len(), "{steps}");
    for at in 0.. {
        let (store, place) = copy_of(&before);
        if undb_backup::prune(&Stepped::new(&store, at, Stop::Fails).place(), &Policy::default())
            .await
            .is_ok()
        {
            break;
        }
        assert_eq!(ids(&place).await.last(), Some(&second));
        for id in ids(&place).await {
            verify(&place, &id).await.expect("what is listed is good");
        }
        undb_backup::prune(&place, &Policy::default()).await.expect("pruned");
        assert_eq!(files(&store).await, files(&pruned).await, "step {at}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_that_is_deleted_while_it_runs_never_says_that_it_is_whole() {
    let (world, (store, place)) = (World::single_store().await, memory());
    world.filled("t", 1, 40).await;
    let id = [world.begin(&place, "t").await.expect("begun")];
    undb_backup::prune(&place, &Policy::default()).await.expect("pruned");
    assert_eq!(ids(&place).await, id, "no policy takes one that may be running");
    // Before its first write, so that all it writes reads back.
    let stepped = Stepped::new(&store, 4, Stop::Waits);
    let slow = stepped.place();
    let ended = stepped.around(world.finish(&slow, &id[0]), undb_backup::delete(&place, &id)).await;
    assert!(matches!(ended, Some((Err(_), Ok(_)))), "{ended:?}");
    assert!(verify(&place, &id[0]).await.is_err());
    undb_backup::delete(&place, &id).await.expect("what it has written since");
    assert_eq!(files(&store).await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn any_file_that_is_missing_cut_flipped_or_exchanged_is_named_and_nothing_is_restored() {
    let (world, before, [first, second]) = two_backups().await;
    let place = Place::of(before.clone(), "memory");
    undb_backup::delete(&place, std::slice::from_ref(&first)).await.expect("deleted");
    let mut needed = files(&before).await;
    needed.retain(|path| !path.as_ref().contains("/parts/") && path.filename() != Some("deleted"));
    assert!(needed.len() > 8 && needed.iter().any(|path| path.as_ref().starts_with(&first)), "{needed:?}");
    let read = async |at: usize| {
        before.get(&needed[at % needed.len()]).await.expect("there").bytes().await.expect("read").to_vec()
    };
    for (at, path) in needed.iter().enumerate() {
        let (good, mut flipped) = (read(at).await, read(at).await);
        flipped[(48 + good.len()) / 2] ^= 0x10;
        for bad in [None, Some(good[..good.len() - 1].to_vec()), Some(flipped), Some(read(at + 1).await)] {
            let (store, place) = copy_of(&before);
            match bad {
                Some(bytes) => drop(store.put(path, bytes.into()).await.expect("written")),
                None => store.delete(path).await.expect("deleted"),
            }
            let restored = world.restore(&place, &second, &named("never")).await.map(drop);
            for outcome in [verify(&place, &second).await.map(drop), restored] {
                match outcome {
                    Err(Error::Damaged(what)) => assert!(what.contains(path.as_ref()), "{path}: {what}"),
                    Err(Error::Unfinished { .. }) if path.filename() == Some("done") => {}
                    other => panic!("{path}: {other:?}"),
                }
            }
        }
    }
    assert!(world.object("never").await.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn good_backups_are_not_pruned_for_a_damaged_one_and_the_next_does_not_inherit_what_is_missing() {
    let (world, before, [first, second]) = two_backups().await;
    let own = files(&before).await.into_iter().filter(|path| path.as_ref().starts_with(&second));
    for path in own.filter(|path| !path.as_ref().contains("/parts/") && path.filename() != Some("done")) {
        let (store, place) = copy_of(&before);
        store.delete(&path).await.expect("deleted");
        let left = files(&store).await;
        let pruned = undb_backup::prune(&place, &Policy::default()).await;
        assert!(
            matches!(pruned, Err(Error::Damaged(_))) && files(&store).await == left,
            "{path}: {pruned:?}"
        );
        verify(&place, &first).await.expect("good");
        verify(&place, &world.back_up(&place, "t").await.expect("taken").id).await.expect("good");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_that_is_cut_off_at_any_step_goes_on_only_when_told_to() {
    let (world, (store, place)) = (World::single_store().await, memory());
    world.filled("t", 2, 50).await;
    let (id, content) = (world.back_up(&place, "t").await.expect("taken").id, world.content("t").await);
    let pace = undb_backup::Pace { parallel: 1, ..Default::default() };
    // The records that the table had then; none: there is no such step.
    let cut_off = async |at: u64| {
        let (store, place) = copy_of(&store);
        let (name, stepped) = (format!("at-{at}"), Stepped::new(&store, at, Stop::Fails));
        let wanted = Restore { shards: Some(3), skips_verify: true, ..named(&name) };
        if Box::pin(undb_backup::restore(&world.client, &stepped.place(), &id, &wanted, &pace)).await.is_ok()
        {
            // The last steps only remove the pin.
            assert!(world.content(&name).await == content);
            return None;
        }
        if world.object(&name).await.is_none() {
            return Some(0);
        }
        let status = async || world.object(&name).await.expect("made")["status"].take();
        let cut_off = status().await;
        assert!(cut_off["restoring"] == id && cut_off["ready"] == false, "step {at}: {cut_off}");
        assert!(undb_backup::pinned(&place).await.expect("listed").contains(&id), "step {at}");
        let there = world.fenced_content(&name).await.len();
        if there > 0 {
            let again = world.restore(&place, &id, &wanted).await;
            assert!(matches!(again, Err(Error::Occupied { .. })), "step {at}: {again:?}");
        }
        let restored =
            world.restore(&place, &id, &Restore { resumes: true, ..wanted }).await.expect("resumed");
        assert_eq!(restored[0].tally.found, there as u64, "step {at}");
        assert!(world.content(&name).await == content && status().await["restoring"].is_null(), "step {at}");
        Some(there)
    };
    // Several at once: the first load of a new table waits for seconds.
    let mut found = Vec::new();
    while !found.contains(&None) {
        let steps = (found.len() as u64..).take(6);
        found.extend(futures::future::join_all(steps.map(&cut_off)).await);
    }
    let half_way = found.into_iter().flatten().filter(|there| *there > 0).count();
    assert!(half_way >= 2, "{half_way}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_that_is_resumed_takes_again_what_has_gone_since() {
    let (world, before, [_, second]) = two_backups().await;
    let all = files(&before).await;
    let done = all.iter().find(|path| path.as_ref() == format!("{second}/done")).expect("whole");
    for path in all.iter().filter(|path| path.as_ref().contains("/objects/")) {
        let (store, place) = copy_of(&before);
        store.delete(done).await.expect("deleted");
        store.delete(path).await.expect("deleted");
        world.finish(&place, &second).await.expect("resumed");
        let verified = verify(&place, &second).await;
        assert!(verified.is_ok(), "{path}: {verified:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_beyond_its_quota_is_refused_before_anything_is_made() {
    let (world, (store, place)) = (World::single_store().await, memory());
    put(&world.table("t", json!({})).await, 0..40, 0, 100).await;
    let id = world.back_up(&place, "t").await.expect("taken").id;
    // How far a real table gets beyond its quota depends on timing.
    let backup = undb_backup::list(&place).await.expect("listed").remove(0);
    let State::Whole(mut head, _) = backup.state else { panic!("not whole") };
    let mut object: Value = serde_json::from_str(&head.tables[0].object_json).expect("JSON");
    object["spec"]["quota"] = json!({"bytes": "1Ki"});
    head.tables[0].object_json = object.to_string();
    let (path, file) = (Path::from(format!("{id}/head")), Body::of(&head).seal().expect("small"));
    store.put(&path, file.into()).await.expect("written");

    let refused = world.restore(&place, &id, &named("again")).await.expect_err("too large");
    assert!(refused.to_string().contains("quota is 1024"), "{refused}");
    assert!(world.object("again").await.is_none());
    world.table("again", json!({})).await;
    assert_eq!(world.restored(&place, &id, "again").await.len(), 40);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_default_quota_that_is_too_small_is_refused_before_the_table_is_made() {
    let (world, (_store, place)) = (World::single_store().await, memory());
    world.filled("t", 1, 40).await;
    let id = world.back_up(&place, "t").await.expect("taken").id;
    let tenant = json!({"apiVersion": "undb.io/v1alpha1", "kind": "Tenant", "metadata": {"name": "shop"},
        "spec": {"tables": ["shop-*"], "defaultQuota": {"bytes": "1Ki"}}});
    let apply = async || {
        world.client.admin().apply(tenant.to_string(), false).await.map_err(|error| error.to_string())
    };
    eventually("the level to allow default quotas", apply).await;

    let refused = world.restore(&place, &id, &named("shop-copy")).await.expect_err("too large");
    assert!(refused.to_string().contains("default quota is 1024"), "{refused}");
    assert!(world.object("shop-copy").await.is_none());
    assert_eq!(world.restored(&place, &id, "elsewhere").await.len(), 40);
}

#[tokio::test(flavor = "multi_thread")]
async fn neither_an_increment_nor_a_resumed_backup_builds_on_a_rotten_file() {
    let (world, before, [_, second]) = two_backups().await;
    for path in files(&before).await.iter().filter(|path| path.as_ref().contains("/objects/")) {
        let mut bytes = before.get(path).await.expect("there").bytes().await.expect("read").to_vec();
        // In its checksum.
        bytes[20] ^= 1;
        for resumes in [false, true] {
            let (store, place) = copy_of(&before);
            store.put(path, bytes.clone().into()).await.expect("written");
            let taken = if resumes {
                store.delete(&Path::from(format!("{second}/done"))).await.expect("deleted");
                world.finish(&place, &second).await
            } else {
                world.back_up(&place, "t").await
            };
            let verified = verify(&place, &taken.expect("taken").id).await;
            assert!(verified.is_ok(), "{path}, {resumes}: {verified:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_is_not_whole_in_a_place_that_does_not_give_back_what_it_took() {
    let (world, (store, place)) = (World::single_store().await, memory());
    world.filled("t", 1, 1).await;
    let id = world.begin(&place, "t").await.expect("begun");
    // Between the write of its only chunk and the answer.
    let stepped = Stepped::new(&store, 5, Stop::Waits);
    let slow = stepped.place();
    let rot = async {
        let chunk = files(&store).await.into_iter().find(|path| path.as_ref().contains("/objects/"));
        store.put(&chunk.expect("written"), "rot".into()).await.expect("written");
    };
    let (taken, ()) = stepped.around(world.finish(&slow, &id), rot).await.expect("stopped");
    assert!(matches!(&taken, Err(Error::Storage { why, .. }) if why.contains("read back")), "{taken:?}");
    assert!(matches!(verify(&place, &id).await, Err(Error::Unfinished { .. })));
    world.finish(&place, &id).await.expect("resumed");
    verify(&place, &id).await.expect("good");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_that_a_restore_left_half_way_says_so_whatever_is_applied_and_is_in_no_backup() {
    let (world, (store, place)) = (World::start().await, memory());
    world.filled("t", 1, 50).await;
    let id = world.back_up(&place, "t").await.expect("taken").id;
    let spec =
        |bytes: &str| json!({"partitioning": {"type": "hash", "shards": 2}, "quota": {"bytes": bytes}});
    world.table("half", spec("1Gi")).await;
    let (wanted, mut at) = (Restore { skips_verify: true, ..named("half") }, 0);
    let marked = async || world.object("half").await.expect("there")["status"]["restoring"] == id;
    while !marked().await {
        world
            .restore(&Stepped::new(&store, at, Stop::Fails).place(), &id, &wanted)
            .await
            .expect_err("cut off");
        at += 1;
    }
    let apply = async |metadata: Value| {
        let table = json!({"apiVersion": "undb.io/v1alpha1", "kind": "Table", "metadata": metadata, "spec": spec("2Gi")});
        world.client.admin().apply(table.to_string(), false).await.expect("applied");
    };
    apply(json!({"name": "half"})).await;
    let notes = world.client.admin().status().await.expect("a status").notes;
    assert!(marked().await && notes.iter().any(|note| note.contains(&format!("{id} --resume"))), "{notes:?}");

    assert!(world.begin(&place, "half").await.expect_err("by name").to_string().contains("has not ended"));
    let all = undb_backup::begin(&world.client, &place, &Default::default()).await.expect("begun");
    let lacking = world.finish(&place, &all).await.expect("the others").lacking;
    assert!(lacking.len() == 1 && lacking[0].name == "half", "{lacking:?}");

    apply(json!({"name": "half", "annotations": {"undb.io/restoring": ""}})).await;
    assert!(!marked().await, "a person takes it as it is");
}
