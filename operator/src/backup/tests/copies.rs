//! The condition ThreeTwoOne, as passes over Tables set it.

use super::*;

const MINUTE: Duration = Duration::from_secs(60);

/// With a Table `orders` that is ready.
fn world(factor: u32) -> World {
    let world = World::new();
    world.put::<Tables>("orders", json!({"replication": {"factor": factor}}));
    let status = json!({"ready": true, "tableId": 9, "shards": 2, "shardsAvailable": 2});
    world.control.with(|state| state.objects = vec![json!({"status": status}).to_string()]);
    world
}

fn far_away() -> Value {
    json!({"to": {"url": "s3://far", "elsewhere": true}, "freshForSeconds": 3600})
}

impl World {
    async fn backed_up(&self, name: &str, spec: Value, report: Report) {
        self.put::<Backups>(name, spec);
        self.take(name, report).await;
    }

    /// So much later; twice, so that the next one finds the Table quiet.
    async fn three_two_one(&self, later: Duration) -> String {
        self.ctx.clock.advance(later);
        let status = self.pass::<Tables>("orders").await;
        assert_eq!(self.pass::<Tables>("orders").await, status);
        assert_eq!(condition(&status, "Ready"), "True Reconciled");
        condition(&status, "ThreeTwoOne")
    }
}

#[tokio::test]
async fn it_says_what_is_missing_and_a_backup_counts_while_it_is_fresh() {
    let world = world(1);
    assert_eq!(world.three_two_one(MINUTE).await, "False LacksThreeTwoOne");
    world.backed_up("near", on_volume(), world.report()).await;
    world.backed_up("beside", json!({"to": {"claimName": "backups", "path": "b"}}), world.report()).await;
    assert_eq!(world.three_two_one(MINUTE).await, "False LacksThreeOne", "one volume is one copy");
    world.backed_up("far", far_away(), world.report()).await;
    assert_eq!(world.three_two_one(MINUTE).await, "True Met");
    assert_eq!(world.three_two_one(58 * MINUTE).await, "True Met");
    assert_eq!(world.three_two_one(MINUTE).await, "False LacksThreeOne");
    assert_eq!(world.three_two_one(48 * HOUR).await, "False LacksThreeTwoOne");
}

#[tokio::test]
async fn a_backup_that_may_not_have_the_table_does_not_count() {
    let world = world(3);
    let mut of_another = far_away();
    of_another["tables"] = json!(["users"]);
    let lacking = |count: u64, name: &str| Report {
        lacking_count: count,
        lacking: vec![name.into()],
        ..world.report()
    };
    world.backed_up("another", of_another, world.report()).await;
    world.backed_up("failed", far_away(), failure("no")).await;
    world.backed_up("lower-ids", far_away(), Report { table_id_max: 8, ..world.report() }).await;
    world.backed_up("earlier", far_away(), Report { begun_ms: MADE_MS - 1000, ..world.report() }).await;
    world.backed_up("no-cut", far_away(), world.inconsistent_report()).await;
    world.backed_up("without-it", far_away(), lacking(1, "orders")).await;
    world.backed_up("without-many", far_away(), lacking(11, "users")).await;
    assert_eq!(world.three_two_one(MINUTE).await, "False LacksTwoOne");
    world.backed_up("without-users", far_away(), lacking(1, "users")).await;
    assert_eq!(world.three_two_one(MINUTE).await, "True Met");
}

#[tokio::test]
async fn all_tables_share_one_list_and_the_next_backup_writes_no_status() {
    let world = world(3);
    let names: Vec<String> = (0..20).map(|n| format!("t{n}")).collect();
    names.iter().for_each(|name| world.put::<Tables>(name, json!({})));
    world.backed_up("first", far_away(), world.report()).await;
    let round = async || {
        world.link.clear();
        for name in &names {
            assert_eq!(condition(&world.pass::<Tables>(name).await, "ThreeTwoOne"), "True Met");
        }
        world.link.calls().len()
    };
    round().await;
    round().await;
    world.ctx.clock.advance(MINUTE);
    world.backed_up("second", far_away(), world.report()).await;
    assert_eq!(round().await, 1);
}

#[tokio::test]
async fn backups_that_cannot_be_read_fail_no_table() {
    let world = world(3);
    world.link.fail_once(Fault::Unreachable, |call| call.is(Verb::List, "backups.undb.io"));
    assert_eq!(world.three_two_one(MINUTE).await, "");
    assert_eq!(world.three_two_one(MINUTE).await, "False LacksTwoOne");
}

#[tokio::test]
async fn it_does_not_stay_met_while_nobody_can_look() {
    let world = world(3);
    world.backed_up("far", far_away(), world.report()).await;
    assert_eq!(world.three_two_one(MINUTE).await, "True Met");
    world.control.with(|state| state.down = true);
    let status = world.pass::<Tables>("orders").await;
    assert_eq!(condition(&status, "ThreeTwoOne"), "Unknown ControlPlaneUnreachable");
    world.control.with(|state| state.down = false);
    assert_eq!(world.three_two_one(MINUTE).await, "True Met");
}

#[tokio::test]
async fn replicas_that_are_still_to_be_made_do_not_count() {
    let world = world(3);
    let status = json!({"ready": true, "tableId": 9, "shards": 2, "shardsAvailable": 2, "shardsUnderReplicated": 2, "migration": {}});
    world.control.with(|state| state.objects = vec![json!({"status": status}).to_string()]);
    world.backed_up("far", far_away(), world.report()).await;
    assert_eq!(world.three_two_one(MINUTE).await, "False LacksThree");
}

#[tokio::test]
async fn a_backup_from_before_a_restore_or_from_an_earlier_cluster_does_not_count() {
    let world = world(3);
    for (name, is_restored) in [("restored", true), ("recreated", false)] {
        world.backed_up(name, far_away(), world.report()).await;
        assert_eq!(world.three_two_one(MINUTE).await, "True Met");
        let now_ms = world.ctx.clock.now_ms();
        let mut table = json!({"status": {"ready": true, "tableId": 9, "shards": 2, "shardsAvailable": 2}});
        match is_restored {
            true => {
                table["metadata"] = json!({"annotations": {(undb_spec::RESTORED_AT): now_ms.to_string()}})
            }
            false => table["status"]["createdAtMs"] = now_ms.into(),
        }
        world.control.with(|state| state.objects = vec![table.to_string()]);
        assert_eq!(world.three_two_one(MINUTE).await, "False LacksTwoOne", "{name}");
    }
}

#[tokio::test]
async fn a_table_is_not_ready_before_its_restore_has_ended() {
    let world = world(3);
    let from = json!({"place": {"claimName": "theirs"}, "id": "20270131-235959-0a1b2c3d"});
    world.put::<Restores>("other", json!({"from": from, "tables": ["orders"], "newName": "copy"}));
    world.put::<Restores>("r", json!({"from": from}));
    for step in ["r-check", "r-fill"] {
        world.pass::<Restores>("r").await;
        assert_eq!(condition(&world.pass::<Tables>("orders").await, "Ready"), "False Restoring");
        let mounts =
            &world.job(step).expect("created")["spec"]["template"]["spec"]["containers"][0]["volumeMounts"];
        assert_eq!(mounts[1]["readOnly"] == true, step == "r-check", "only the fill pins its backup");
        world.pod_ends(step, 0, world.report());
        world.job_ends(step, "Complete");
        world.pass::<Restores>("r").await;
    }
    assert_eq!(condition(&world.pass::<Tables>("orders").await, "Ready"), "True Reconciled");
}
