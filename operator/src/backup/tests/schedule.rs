//! BackupSchedules, by a clock of the test's.

use super::*;

const FIRST: &str = "s-20260101-0000";

fn hourly() -> World {
    let world = World::new();
    world
        .put::<Schedules>("s", json!({"schedule": "30 * * * *", "keep": {"last": 2}, "backup": on_volume()}));
    world
}

impl World {
    /// The Backups after a pass over the schedule, so much later.
    async fn after(&self, time: Duration) -> Vec<String> {
        self.ctx.clock.advance(time);
        self.pass::<Schedules>("s").await;
        self.server.names(BACKUPS, NS)
    }
}

#[tokio::test]
async fn one_runs_at_a_time_and_times_that_were_missed_give_one_backup() {
    let world = hourly();
    assert_eq!(world.after(Duration::ZERO).await, [FIRST]);
    assert_eq!(world.after(10 * HOUR).await, [FIRST], "it has not ended");
    assert_eq!(world.take(FIRST, world.report()).await.place, "/backups/ns/s");
    assert_eq!(world.after(Duration::ZERO).await, [FIRST, "s-20260101-0930"]);
    world.take("s-20260101-0930", world.report()).await;
    assert_eq!(world.after(HOUR / 4).await.len(), 2);
    let status = world.get::<Schedules>("s")["status"].clone();
    assert_eq!((&status["nextScheduleTime"], &status["kept"]), (&json!("2026-01-01T10:30:00Z"), &json!(2)));
    assert_eq!(condition(&status, "Ready"), "True Reconciled");

    let suspend = |is_on: bool| {
        world.server.change(&resource::<Schedules>(), NS, "s", |s| s["spec"]["suspend"] = json!(is_on))
    };
    suspend(true);
    assert_eq!(world.after(5 * HOUR).await.len(), 2);
    suspend(false);
    assert_eq!(world.after(Duration::ZERO).await[2..], ["s-20260101-1430"]);
}

#[tokio::test]
async fn a_pass_that_is_cut_off_makes_no_second_backup_and_one_that_was_deleted_is_not_made_again() {
    let world = hourly();
    world.link.fail_once(Fault::AnswerLost, |call| call.is(Verb::Create, "backups.undb.io"));
    assert_eq!(world.after(Duration::ZERO).await, [FIRST]);
    assert_eq!(world.after(Duration::ZERO).await, [FIRST]);
    let backups = crate::apply::api::<undb_crd::Backup>(&world.ctx, NS);
    backups.delete(FIRST, &Default::default()).await.expect("deleted");
    assert!(world.after(HOUR / 4).await.is_empty());
}

#[tokio::test]
async fn an_object_goes_when_a_job_says_that_its_data_has_and_no_other_place_is_pruned() {
    let world = hourly();
    world.after(Duration::ZERO).await;
    let first = world.take(FIRST, world.report()).await;
    let second = world.after(HOUR).await.remove(1);
    let order =
        world.take(&second, Report { prune_error: Some("a file is missing".into()), ..world.report() }).await;
    let Work::Take(how) = order.work else { panic!("{order:?}") };
    assert_eq!((how.keep.map(|keep| keep.last), how.known), (Some(2), vec![first.id.clone()]));
    let third = world.after(HOUR).await.remove(2);
    assert_eq!(condition(&world.get::<Schedules>("s")["status"], "Ready"), "False PruneFailed");
    world.take(&third, Report { gone: vec![first.id], ..world.report() }).await;
    assert_eq!(world.after(Duration::ZERO).await, [second, third]);

    let mut copy = object("Backup", "copy", on_volume());
    copy["metadata"]["labels"] = json!({LABEL_SCHEDULE: "s"});
    world.server.put(BACKUPS, copy);
    assert_eq!(world.take("copy", world.report()).await.work, Work::Take(Default::default()));
}

#[tokio::test]
async fn failures_do_not_pile_up_and_push_out_no_whole_backup() {
    let world = hourly();
    world.after(Duration::ZERO).await;
    world.take(FIRST, world.report()).await;
    for _ in 0..6 {
        let newest = world.after(HOUR).await.pop().expect("made");
        world.take(&newest, failure("access denied")).await;
    }
    assert_eq!(
        world.after(Duration::ZERO).await,
        [FIRST, "s-20260101-0330", "s-20260101-0430", "s-20260101-0530"]
    );
    let status = world.get::<Schedules>("s")["status"].clone();
    assert_eq!(
        (condition(&status, "Ready").as_str(), &status["lastSuccessful"]),
        ("False BackupFailed", &json!(FIRST))
    );
}

#[tokio::test]
async fn a_time_that_is_none_is_refused() {
    for schedule in ["61 * * * *", "0 0 30 2 *"] {
        let world = World::new();
        world
            .put::<Schedules>("s", json!({"schedule": schedule, "keep": {"last": 1}, "backup": on_volume()}));
        assert_eq!(
            condition(&world.pass::<Schedules>("s").await, "Stalled"),
            "True InvalidSpec",
            "{schedule}"
        );
        assert!(world.server.names(BACKUPS, NS).is_empty());
    }
}

#[tokio::test]
async fn a_prune_waits_for_a_restore_of_its_place_also_one_that_begins_while_the_backup_runs() {
    let world = hourly();
    let prunes = |order: Order| matches!(order.work, Work::Take(how) if how.keep.is_some());
    world.after(Duration::ZERO).await;
    world.take(FIRST, world.report()).await;
    let second = world.after(HOUR).await.remove(1);
    let elsewhere =
        json!({"place": {"claimName": "backups", "path": "ns/other"}, "id": "20270131-235959-0a1b2c3d"});
    world.put::<Restores>("other", json!({"from": elsewhere}));
    world.pass::<Backups>(&second).await;
    world.pass::<Backups>(&second).await;
    let begun = world.order(&second);
    assert!(prunes(begun.clone()));

    world.put::<Restores>("r", json!({"from": {"backup": FIRST}}));
    world.pass::<Backups>(&second).await;
    assert!(world.job(&second).is_none());
    let order = world.take(&second, world.report()).await;
    assert!(order.id == begun.id && !prunes(order));

    world.pass::<Restores>("r").await;
    world.pod_ends("r-check", 6, failure("table orders has records"));
    world.job_ends("r-check", "Failed");
    world.pass::<Restores>("r").await;
    let third = world.after(HOUR).await.remove(2);
    assert!(prunes(world.take(&third, world.report()).await));
}

#[tokio::test]
async fn the_keys_of_a_schedule_reach_the_jobs_of_its_backups_and_of_their_restores() {
    let world = World::new();
    let backup = json!({"to": {"claimName": "backups", "encryption": {"secretName": "backup-keys"}}});
    world.put::<Schedules>("s", json!({"schedule": "@daily", "keep": {"last": 2}, "backup": backup}));
    let has_keys = |prefix: &str| {
        let pod = world.job(prefix).expect(prefix)["spec"]["template"]["spec"].to_string();
        ["\"backup-keys\"", "--encryption-key-file=/etc/undb-encryption/keys", "\"/etc/undb-encryption\""]
            .iter()
            .all(|text| pod.contains(text))
    };
    world.after(Duration::ZERO).await;
    world.pass::<Backups>(FIRST).await;
    assert!(has_keys(FIRST));
    world.pod_ends(FIRST, 0, world.report());
    world.pass::<Backups>(FIRST).await;
    world.put::<Restores>("r", json!({"from": {"backup": FIRST}}));
    world.pass::<Restores>("r").await;
    assert!(has_keys("r-check"));
}

#[tokio::test]
async fn steps_are_read_as_a_cron_job_reads_them() {
    let world = World::new();
    world.put::<Schedules>(
        "s",
        json!({"schedule": "5/15 * * * *", "keep": {"last": 2}, "backup": on_volume()}),
    );
    world.after(HOUR / 6).await;
    assert_eq!(world.get::<Schedules>("s")["status"]["nextScheduleTime"], "2026-01-01T00:20:00Z");
}

#[tokio::test]
async fn a_backup_of_somebody_else_with_the_next_name_stalls_the_schedule() {
    let world = hourly();
    world.put::<Backups>(FIRST, on_volume());
    assert_eq!(condition(&world.pass::<Schedules>("s").await, "Stalled"), "True NameInUse");
}

#[tokio::test]
async fn the_metrics_follow_the_newest_complete_backup_even_while_the_schedule_is_invalid() {
    let (recorder, world) = (undb_runtime::admin::install_metrics(), World::new());
    let value = |name: &str| -> f64 {
        let series = format!("{name}{{resource_namespace=\"ns\",schedule=\"measured\"}} ");
        let page = recorder.render();
        page.lines().find_map(|line| line.strip_prefix(&series)).expect(name).parse().expect("a number")
    };
    let times = || {
        ["undb_backup_last_success_timestamp_seconds", "undb_backup_fresh_until_timestamp_seconds"]
            .map(|name| value(name) - (MADE_MS / 1000) as f64)
    };
    world.put::<Schedules>(
        "measured",
        json!({"schedule": "30 2 * * *", "keep": {"last": 2}, "backup": on_volume()}),
    );
    world.ctx.clock.advance(HOUR);
    world.pass::<Schedules>("measured").await;
    assert!(times()[0].is_nan() && times()[1] == 172_800.0, "{:?}", times());
    assert!(value("undb_backup_schedule_seen_timestamp_seconds") > 0.0);

    world.take("measured-20260101-0000", world.report()).await;
    world.pass::<Schedules>("measured").await;
    world.server.change(&resource::<Schedules>(), NS, "measured", |schedule| {
        schedule["spec"]["schedule"] = json!("0 0 30 2 *");
        schedule["spec"]["backup"]["freshForSeconds"] = json!(600);
    });
    let status = world.pass::<Schedules>("measured").await;
    assert!(condition(&status, "Stalled").starts_with("True"), "{status}");
    assert_eq!(times(), [3600.0, 4200.0]);
}

#[tokio::test]
async fn a_continuous_schedule_keeps_a_follower_and_a_restore_can_name_a_time() {
    const DEPLOYMENTS: &str = "deployments.apps";
    let world = hourly();
    let set = |is_on: bool| {
        world.server.change(&resource::<Schedules>(), NS, "s", |s| s["spec"]["continuous"] = json!(is_on))
    };
    set(true);
    assert_eq!(condition(&world.pass::<Schedules>("s").await, "Continuous"), "False NotRunning");
    let follower = world.server.get(DEPLOYMENTS, NS, "s-changes").expect("created");
    let args = &follower["spec"]["template"]["spec"]["containers"][0]["args"];
    assert_eq!(*args, json!(["backup", "follow", "/backups/ns/s", "--timeout", "60", "--all"]));
    world.server.change(DEPLOYMENTS, NS, "s-changes", |follower| {
        follower["status"] = json!({
            "observedGeneration": 9, "replicas": 1, "updatedReplicas": 1, "readyReplicas": 1, "availableReplicas": 1,
        });
    });
    assert_eq!(condition(&world.pass::<Schedules>("s").await, "Continuous"), "True Following");

    world.put::<Restores>(
        "r",
        json!({"from": {"schedule": "s", "time": "2026-01-01T00:00:05Z", "asReceived": true}}),
    );
    world.pass::<Restores>("r").await;
    let order = world.order("r-check");
    assert!(
        matches!(&order.work, Work::Check(target) if target.time_ms == Some(MADE_MS + 5000) && target.as_received),
        "{order:?}"
    );
    assert_eq!((order.place.as_str(), order.id.as_str()), ("/backups/ns/s", ""));

    set(false);
    world.pass::<Schedules>("s").await;
    assert_eq!(condition(&world.pass::<Schedules>("s").await, "Continuous"), "");
    assert!(world.server.names(DEPLOYMENTS, NS).is_empty());
}

#[tokio::test]
async fn a_schedule_reports_each_change_to_the_verdict_until_it_is_deleted() {
    let world = hourly();
    let reports = || world.control.with(|state| state.declared.get(crate::declared::BACKUP_REPORTS, ""));
    let known = || serde_json::from_str::<Value>(&reports()[0]).expect("a report");
    let applies =
        || world.control.with(|state| state.calls.iter().filter(|c| c.starts_with("apply")).count());
    world.after(Duration::ZERO).await;
    assert_eq!(known()["metadata"]["name"], "backupschedule/s");
    assert!(known()["spec"]["succeededAtMs"].is_null());

    world.take(FIRST, world.report()).await;
    for _ in 0..4 {
        world.after(Duration::ZERO).await;
    }
    assert_eq!((&known()["spec"]["succeededAtMs"], applies()), (&json!(MADE_MS), 2));

    let parent = crate::read::control_plane(&world.ctx, NS, None).await.expect("it exists");
    let sweep = async || {
        world.ctx.clock.advance(HOUR);
        crate::access::sweep(&world.ctx, &parent, &world.control).await.expect("swept");
        reports().len()
    };
    assert_eq!(sweep().await, 1);
    let schedules = crate::apply::api::<undb_crd::BackupSchedule>(&world.ctx, NS);
    schedules.delete("s", &Default::default()).await.expect("deleted");
    assert_eq!(sweep().await, 0);
}

#[tokio::test]
async fn a_backup_that_is_no_consistent_cut_is_reported_to_the_verdict_as_a_failure() {
    let world = hourly();
    world.after(Duration::ZERO).await;
    world.take(FIRST, world.inconsistent_report()).await;
    for _ in 0..2 {
        world.after(Duration::ZERO).await;
    }
    let reports = world.control.with(|state| state.declared.get(crate::declared::BACKUP_REPORTS, ""));
    let spec = serde_json::from_str::<Value>(&reports[0]).expect("a report")["spec"].take();
    assert!(spec["succeededAtMs"].is_null(), "{spec}");
    assert!(spec["error"].as_str().is_some_and(|error| error.contains("NOT a consistent cut")), "{spec}");
}

#[tokio::test]
async fn a_schedule_of_encrypted_tables_needs_a_key_or_a_permission_that_an_older_image_ignores() {
    let world = hourly();
    let stores =
        object("StoreCluster", "default", json!({"replicas": 3, "encryption": {"secretName": "keys"}}));
    world.server.put("storeclusters.undb.io", stores);
    world.server.put("tables.undb.io", object("Table", "public", json!({"storeCluster": "plain"})));
    let ready_with = async |more: Value| {
        let mut backup = on_volume();
        backup.as_object_mut().expect("an object").extend(more.as_object().cloned().expect("an object"));
        world.server.change(&resource::<Schedules>(), NS, "s", |s| s["spec"]["backup"] = backup.clone());
        condition(&world.pass::<Schedules>("s").await, "Ready")
    };
    assert_eq!(ready_with(json!({"allowUnencrypted": true})).await, "False NoBackupYet");
    world.pass::<Backups>(FIRST).await;
    let container = world.job(FIRST).expect("a Job")["spec"]["template"]["spec"]["containers"][0].take();
    assert!(container["env"].to_string().contains("UNDB_BACKUP_ALLOW_UNENCRYPTED"), "{container}");
    assert!(!container["args"].to_string().contains("nencrypted"), "{container}");

    assert_eq!(ready_with(json!({})).await, "False EncryptionRequired");
    assert_eq!(ready_with(json!({"tables": ["public", "other"]})).await, "False EncryptionRequired");
    assert_eq!(ready_with(json!({"tables": ["public"]})).await, "False NoBackupYet");
}
