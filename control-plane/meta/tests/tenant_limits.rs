//! Metadata keeps a tenant within its limits, whichever command makes a table appear or grow.

use crate::world::run::Run;
use serde_json::{Value, json};
use undb_meta::plan::first_shards;
use undb_meta::{DEFAULT_NAME, Reject, State};
use undb_proto::v1::{self, change_rights::Change, meta_command::Op, reshape_shard::Step};
use undb_spec::{ByteSize, QuotaSpec, SYSTEM_TABLE, TenantResources};

pub fn put_tenant(run: &mut Run, name: &str, pattern: &str, spec: Value) {
    let (name, tables, spec_json) = (name.into(), vec![pattern.into()], json!({"spec": spec}).to_string());
    let change = Some(Change::PutTenant(v1::TenantRecord { name, tables, spec_json, revision: 0 }));
    run.apply(Op::ChangeRights(v1::ChangeRights { change }));
}

fn limit_shop(run: &mut Run, limits: Value) {
    put_tenant(run, "shop", "shop-*", json!({"limits": limits}));
}

fn with_quota(quota: Value) -> Value {
    json!({"spec": {"quota": quota}})
}

/// Prepares the command as cluster control does, without proposing it.
fn creation(run: &mut Run, name: &str, shards: u32, object: Value) -> Op {
    let table_id = run.apply(Op::AllocateIds(v1::AllocateIds { count: shards + 1 })).first_id;
    let table = v1::TableRecord {
        table_id,
        name: name.into(),
        spec_json: object.to_string(),
        replication: 3,
        store_cluster: DEFAULT_NAME.into(),
        options: Some(v1::TableOptions::default()),
        ..Default::default()
    };
    let shards = first_shards(table_id, table_id + 1, &undb_types::hash_split_points(shards));
    Op::CreateTable(v1::CreateTable { table: Some(table), shards })
}

fn create(run: &mut Run, name: &str, shards: u32, object: Value) -> Result<(), Reject> {
    let op = creation(run, name, shards, object);
    run.try_apply(op).map(drop)
}

/// Returns both commands that can change the spec of a table.
fn changes(run: &Run, name: &str, object: Value) -> [Op; 2] {
    let known = run.state.live_table(name).expect("a live table");
    let table = Some(v1::TableRecord { spec_json: object.to_string(), ..known.clone() });
    let expected_revision = known.revision;
    [
        Op::AlterTable(v1::AlterTable { table: table.clone(), expected_revision, shrinks: true }),
        Op::MoveTable(v1::MoveTable { table, expected_revision, ..Default::default() }),
    ]
}

fn alter(run: &mut Run, name: &str, object: Value) {
    let [alter, _] = changes(run, name, object);
    run.apply(alter);
}

fn split_by_hand(run: &mut Run, table: &str) -> Result<(), Reject> {
    let table_id = run.state.live_table(table).expect("a live table").table_id;
    let first = run.state.table_shards(table_id)[0];
    let (shard_id, expected_revision) = (first.shard.as_ref().expect("a shard").shard_id, first.revision);
    let step = Some(Step::BeginSplit("k".into()));
    run.try_apply(Op::ReshapeShard(v1::ReshapeShard { shard_id, expected_revision, by_hand: true, step }))
        .map(drop)
}

fn used(run: &Run, tenant: &str) -> TenantResources {
    let usage = run.state.tenant_usage(tenant).expect("a tenant with limits");
    assert_eq!(run.state.tenant_usages()[tenant], usage);
    usage.used
}

fn quota(run: &Run, table: &str) -> Option<QuotaSpec> {
    run.state.quota_of(run.state.live_table(table).expect("a live table"))
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, Reject>, words: &str) {
    let reject = result.expect_err("a refusal");
    assert!(reject.code == v1::ErrorCode::Conflict && reject.message.contains(words), "{reject}");
}

#[test]
fn of_two_concurrent_creations_only_one_takes_the_last_place() {
    let mut run = Run::new(1);
    limit_shop(&mut run, json!({"tables": 2}));
    run.create_table("shop-a", 1);
    let [first, second] = ["shop-b", "shop-c"].map(|name| creation(&mut run, name, 1, json!({})));
    run.apply(first.clone());
    let before = run.state.clone();
    assert_eq!(
        run.try_apply(second).expect_err("no place is left").message,
        "tenant shop uses 2 of its limit of 2 (spec.limits.tables), and table shop-c needs 1 more; delete a table, or \
         ask a cluster administrator to raise the limit"
    );
    assert_eq!(run.state, before);
    // The winner may have lost its answer, and a table of no tenant is not limited.
    run.apply(first);
    run.create_table("bank", 1);
    assert_eq!(used(&run, "shop").tables, Some(2));
}

#[test]
fn a_table_counts_against_every_tenant_that_matches_it_unless_it_is_a_system_table() {
    let mut run = Run::new(1);
    put_tenant(&mut run, "all", "*", json!({"limits": {"shards": 5}, "defaultQuota": {"bytes": "1Gi"}}));
    put_tenant(&mut run, "exact", "shop", json!({"limits": {"tables": 0}}));
    limit_shop(&mut run, json!({"shards": 3}));
    assert_refused(create(&mut run, "shop", 1, json!({})), "tenant exact uses 0 of its limit of 0");
    assert_refused(create(&mut run, "shop-a", 4, json!({})), "tenant shop uses 0 of its limit of 3");
    run.create_table("shop-a", 2);
    run.create_table("bank", 3);
    assert_refused(create(&mut run, "shop-b", 1, json!({})), "tenant all uses 5 of its limit of 5");
    let system = json!({"metadata": {"annotations": {SYSTEM_TABLE: "history"}}});
    create(&mut run, "history", 1, system).expect("no limit applies");
    assert_eq!(["all", "exact", "shop"].map(|tenant| used(&run, tenant).shards), [Some(5), Some(0), Some(2)]);
    assert_eq!(quota(&run, "history"), None);

    let change = Some(Change::DeleteTenant("all".into()));
    run.apply(Op::ChangeRights(v1::ChangeRights { change }));
    run.create_table("shop-b", 1);
    assert_eq!(State::from_image(run.state.image()).expect("a valid image"), run.state);
}

#[test]
fn no_command_raises_or_removes_a_quota_beyond_a_limited_sum() {
    for field in ["bytes", "requestsPerSecond", "bytesPerSecond"] {
        let mut run = Run::new(1);
        let of = |amount: u64| with_quota(json!({field: amount}));
        limit_shop(&mut run, json!({field: 100}));
        assert_refused(
            create(&mut run, "shop-a", 1, json!({})),
            &format!("would have no spec.quota.{field};"),
        );
        create(&mut run, "shop-a", 1, of(60)).expect("it fits");
        assert_refused(create(&mut run, "shop-b", 1, of(41)), "uses 60 of its limit of 100");
        assert_refused(create(&mut run, "shop-b", 1, of(u64::MAX)), "uses 60 of its limit of 100");
        create(&mut run, "shop-b", 1, of(30)).expect("it fits");
        for op in changes(&run, "shop-b", of(41)) {
            assert_refused(run.try_apply(op), "table shop-b needs 11 more");
        }
        for op in changes(&run, "shop-b", json!({})) {
            assert_refused(run.try_apply(op), "would have no spec.quota");
        }
        alter(&mut run, "shop-b", of(40));
    }
}

#[test]
fn a_default_fills_each_omitted_field_and_counts_against_the_limit() {
    let mut run = Run::new(1);
    run.create_table("shop-old", 1);
    create(&mut run, "shop-own", 1, with_quota(json!({"bytes": 50}))).expect("no limit yet");
    limit_shop(&mut run, json!({"bytes": 70}));
    let warnings = |run: &Run| run.state.tenant_usage("shop").expect("limited").warnings();
    assert_eq!(warnings(&run)[0].0, "QuotaMissing");
    alter(&mut run, "shop-old", json!({"spec": {"ttlSeconds": 9}}));

    let before = run.state.clone();
    let default = json!({"bytes": 20, "softBytes": 10, "requestsPerSecond": 7});
    put_tenant(&mut run, "shop", "shop-*", json!({"limits": {"bytes": 70}, "defaultQuota": default}));
    put_tenant(&mut run, "all", "*", json!({"defaultQuota": {"bytes": 30, "requestsPerSecond": 5}}));
    let expected = |bytes: u64, soft: Option<u64>| QuotaSpec {
        bytes: Some(ByteSize(bytes)),
        soft_bytes: soft.map(ByteSize),
        requests_per_second: Some(5),
        bytes_per_second: None,
    };
    assert_eq!(quota(&run, "shop-old"), Some(expected(20, Some(10))));
    assert_eq!(quota(&run, "shop-own"), Some(expected(50, None)));
    assert_eq!(run.state.default_quotas_changed_since(&before).len(), 2);
    assert_eq!(warnings(&run)[0].0, "LimitReached");
    assert_refused(create(&mut run, "shop-new", 1, json!({})), "table shop-new needs 20 more");
}

#[test]
fn a_deleted_table_frees_its_place_and_needs_one_to_come_back() {
    let mut run = Run::new(1);
    limit_shop(&mut run, json!({"shards": 3}));
    let delete = |name: &str| Op::DeleteTable(v1::DeleteTable { name: name.into(), ..Default::default() });
    let undelete = || Op::UndeleteTable(v1::UndeleteTable { name: "shop-a".into() });
    run.create_table("shop-a", 3);
    run.apply(delete("shop-a"));
    run.create_table("shop-b", 1);
    assert_refused(run.try_apply(undelete()), "table shop-a needs 3 more");
    run.apply(delete("shop-b"));
    run.apply(undelete());
    assert_eq!(used(&run, "shop").shards, Some(3));
}

/// Returns a cluster whose tables `shop-a` and `shop-b` have one shard and a size quota of 100 each.
fn serving() -> Run {
    let mut run = Run::new(1);
    (0..3).for_each(|_| _ = run.add_store());
    for name in ["shop-a", "shop-b"] {
        create(&mut run, name, 1, with_quota(json!({"bytes": 100}))).expect("no limit yet");
    }
    run.settle(10);
    run
}

#[test]
fn a_manual_split_takes_its_place_when_it_begins() {
    let mut run = serving();
    limit_shop(&mut run, json!({"shards": 3}));
    split_by_hand(&mut run, "shop-a").expect("one place is left");
    assert_refused(split_by_hand(&mut run, "shop-b"), "uses 3 of its limit of 3 (spec.limits.shards)");
    run.settle(10);
    assert_eq!((run.state.shard_count(), used(&run, "shop").shards), (3, Some(3)));
}

#[test]
fn a_lowered_limit_deletes_nothing_and_stops_neither_shrinking_nor_splits_nor_repairs() {
    let mut run = serving();
    limit_shop(&mut run, json!({"tables": 0, "shards": 0, "bytes": 0}));
    alter(&mut run, "shop-a", with_quota(json!({"bytes": 50})));

    run.copy_bytes = run.settings.sizes.split_bytes + 1;
    run.round(0);
    run.copy_bytes = 1000;
    run.settle(20);
    let after = used(&run, "shop");
    assert_eq!((after.tables, after.shards, after.bytes), (Some(2), Some(4), Some(ByteSize(150))));

    let lost = run.state.stores().next().expect("a store").store_id;
    run.add_store();
    run.store(lost).up = false;
    run.settle(300);
    assert_eq!(run.state.replica_count(lost), 0);
    assert!(
        run.state.shards().filter_map(|record| record.shard.as_ref()).all(|shard| shard.replicas.len() == 3)
    );
}

#[test]
fn below_its_level_a_limit_has_no_effect_as_in_older_builds() {
    let mut run = Run::new(1);
    put_tenant(&mut run, "shop", "shop-*", json!({"limits": {"tables": 1}, "defaultQuota": {"bytes": 20}}));
    let (mut image, level) = (run.state.image(), 5);
    let cluster = image.cluster.get_or_insert_default();
    (cluster.level, cluster.level_coming) = (level - 1, level - 1);
    run.state = State::from_image(image).expect("a valid image");
    run.create_table("shop-a", 1);
    run.create_table("shop-b", 1);
    assert_eq!((run.state.tenant_usage("shop"), quota(&run, "shop-a")), (None, None));

    let before = run.state.clone();
    run.apply(Op::RaiseLevel(v1::RaiseLevel { level, stores: Vec::new(), kept: true }));
    assert_eq!(run.state.default_quotas_changed_since(&before).len(), 2);
    assert_refused(create(&mut run, "shop-c", 1, json!({})), "uses 2 of its limit of 1");
}
