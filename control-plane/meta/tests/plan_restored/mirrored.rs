//! The mirror of a control process beside the cold backup: which of them counts, and for what.

use super::{backup, cluster, sources};
use crate::tenant_limits::put_tenant;
use crate::world::run::Run;
use serde_json::json;
use undb_meta::State;
use undb_meta::cold::Backup;
use undb_meta::rebuild::{ControlMirror, Rebuilt, Sources, rebuild};
use undb_proto::v1;

pub fn of_holder(state: &State) -> Option<ControlMirror> {
    let head = v1::MirrorHead { address: "control:1".into(), is_holder: true, ..Default::default() };
    Some(ControlMirror { head, state: state.clone() })
}

fn rebuilt(run: &Run, backup: Option<Backup>, control: Option<ControlMirror>) -> Rebuilt {
    rebuild(&Sources { control, ..sources(run, backup) }).expect("rebuilt")
}

fn kinds(rebuilt: &Rebuilt) -> Vec<&str> {
    rebuilt.findings.iter().map(|finding| &finding.kind[..]).collect()
}

/// Each is a tenant, its policy, its router group, and a token of the user `ann`.
fn declare(run: &mut Run, names: &[&str]) {
    let mut ann = v1::UserRecord { name: "ann".into(), ..Default::default() };
    let (mut rights, revision) = (v1::Rights::default(), run.state.revision() + 1);
    let mut groups = v1::RouterGroups { revision, ..Default::default() };
    for name in names.iter().map(|name| (*name).to_owned()) {
        rights.tenants.push(v1::TenantRecord { name: name.clone(), ..Default::default() });
        rights.policies.push(v1::PolicyRecord { name: name.clone(), ..Default::default() });
        groups.groups.push(v1::RouterGroup { name: name.clone(), ..Default::default() });
        ann.tokens.push(v1::TokenRecord { note: name, ..Default::default() });
    }
    rights.users.push(ann);
    let (rights, router_groups) = (Some(rights), Some(groups));
    let image = v1::MetaImage { revision, rights, router_groups, ..run.state.image() };
    run.state = State::from_image(image).expect("whole");
}

/// The names of tenants, policies and tokens, which must be the same.
fn rights(state: &State) -> Vec<String> {
    let tenants = Vec::from_iter(state.tenants().values().map(|tenant| tenant.name.clone()));
    assert_eq!(Vec::from_iter(state.policies().values().map(|policy| policy.name.clone())), tenants);
    let tokens = state.users().values().flat_map(|user| &user.tokens);
    assert_eq!(Vec::from_iter(tokens.map(|token| token.note.clone())), tenants);
    tenants
}

#[test]
fn all_that_people_declare_comes_back_from_the_backup_alone_and_from_the_last_mirror_alone() {
    let mut run = cluster(1);
    declare(&mut run, &["a", "b"]);
    let declared = |state: &State| {
        let tables = Vec::from_iter(state.tables().map(|t| (t.spec_json.clone(), t.options.clone())));
        let classes = Vec::from_iter(state.store_clusters().map(|c| (c.name.clone(), c.spec_json.clone())));
        (tables, classes, state.image().rights, state.router_groups().groups.clone())
    };
    for back in [rebuilt(&run, backup(&run.state), None), rebuilt(&run, None, of_holder(&run.state))] {
        assert_eq!((declared(&back.state), kinds(&back)), (declared(&run.state), vec![]));
    }
}

#[test]
fn a_tenants_limits_and_use_come_back_from_the_backup_and_from_a_later_mirror() {
    let mut run = cluster(1);
    let spec = |tables: u64| json!({"limits": {"tables": tables}, "defaultQuota": {"bytes": "1Gi"}});
    put_tenant(&mut run, "shop", "t*", spec(5));
    let earlier = backup(&run.state);
    put_tenant(&mut run, "shop", "t*", spec(1));
    let mut standby = of_holder(&run.state);
    standby.iter_mut().for_each(|mirror| mirror.head.is_holder = false);
    let usage = run.state.tenant_usage("shop").expect("a tenant with limits");
    let another = v1::TableRecord { name: "t2".into(), ..Default::default() };
    for (kept, mirror) in [(backup(&run.state), None), (None, of_holder(&run.state)), (earlier, standby)] {
        let state = rebuilt(&run, kept, mirror).state;
        assert_eq!(state.tenant_usage("shop").as_ref(), Some(&usage));
        let reject = state.check_tenant_limits(&another, 1).expect_err("no place is left");
        assert!(reject.message.contains("uses 1 of its limit of 1"), "{reject}");
    }
}

#[test]
fn a_tenant_whose_patterns_differ_from_the_backup_keeps_its_limits_for_the_common_ones() {
    let mut run = cluster(1);
    let put = |run: &mut Run, tables: Vec<String>| {
        let spec_json = json!({"spec": {"tables": tables, "limits": {"tables": 1}}}).to_string();
        let tenant = v1::TenantRecord { name: "shop".into(), tables, spec_json, revision: 0 };
        let change = Some(v1::change_rights::Change::PutTenant(tenant));
        run.apply(v1::meta_command::Op::ChangeRights(v1::ChangeRights { change }));
    };
    put(&mut run, vec!["t*".into(), "withdrawn".into()]);
    let earlier = backup(&run.state);
    put(&mut run, vec!["t*".into(), "granted".into()]);
    let mut standby = of_holder(&run.state);
    standby.iter_mut().for_each(|mirror| mirror.head.is_holder = false);
    let state = rebuilt(&run, earlier, standby).state;
    let tenant = state.tenants().get("shop").expect("the tenant");
    assert!(tenant.tables == ["t*"] && !tenant.spec_json.contains("granted"), "{tenant:?}");
    assert_eq!(state.tenant_limits("shop").tables, Some(1));
}

#[test]
fn the_last_mirror_brings_what_happened_while_the_database_was_down() {
    let mut run = cluster(1);
    declare(&mut run, &["a", "withdrawn"]);
    let kept = backup(&run.state);
    declare(&mut run, &["a", "granted"]);
    run.create_table("new", 2);
    run.settle(10);
    assert_eq!(rights(&rebuilt(&run, kept.clone(), None).state), ["a", "withdrawn"], "without it");
    let back = rebuilt(&run, kept, of_holder(&run.state));
    assert_eq!((rights(&back.state), kinds(&back)), (vec!["a".to_owned(), "granted".into()], vec![]));
    let said = back.mirror.lines.join("\n");
    assert!(said.contains("table new") && said.contains("policy withdrawn"), "{said}");
    assert!(!back.mirror.changed.contains("policy a"), "{said}");
}

#[test]
fn a_stale_mirror_revives_no_right_and_no_table_whether_the_backup_is_later_earlier_or_lost() {
    let mut run = cluster(1);
    declare(&mut run, &["a", "early"]);
    let earlier = backup(&run.state);
    declare(&mut run, &["a", "withdrawn"]);
    run.create_table("dropped", 2);
    run.settle(10);
    let stale = run.state.clone();
    declare(&mut run, &["a"]);
    run.delete_now("dropped".into());
    run.settle(30);
    let cases = [(backup(&run.state), &["a"][..]), (earlier, &["a"][..]), (None, &[][..])];
    for (kept, wanted) in cases {
        // It stood by, or a store has seen its successor.
        for (is_holder, later_leases) in [(false, 0), (true, 1)] {
            let mut found = Sources { control: of_holder(&stale), ..sources(&run, kept.clone()) };
            found.control.iter_mut().for_each(|mirror| mirror.head.is_holder = is_holder);
            found.stocks[0].seen_control_lease += later_leases;
            let back = rebuild(&found).expect("rebuilt");
            assert_eq!(rights(&back.state), wanted);
            assert!(back.state.tables().all(|table| table.name == "t"), "{:?}", back.findings);
        }
    }
}

#[test]
fn a_mirror_names_a_table_that_only_missing_stores_have_and_raises_the_floors() {
    let mut run = cluster(1);
    let kept = backup(&run.state);
    run.create_table("new", 1);
    run.settle(10);
    run.world.stores.values_mut().for_each(|store| store.up = false);
    assert!(rebuilt(&run, kept.clone(), None).state.live_table("new").is_none(), "without it");
    let mut image = run.state.image();
    image.cluster.get_or_insert_default().next_id = 1 << 40;
    image.control_lease.get_or_insert_default().epoch = 1 << 41;
    image.revision = 1 << 42;
    let back = rebuilt(&run, kept, of_holder(&State::from_image(image).expect("whole")));
    let hole = back.findings.iter().find(|found| found.kind == "Hole" && found.table == "new");
    assert_eq!(hole.expect("named").store_ids.len(), 3);
    let state = &back.state;
    assert!(state.cluster().next_id > 1 << 40 && state.control_lease().epoch > 1 << 41);
    assert!(state.revision() > 1 << 42);
}

#[test]
fn the_mirror_of_an_earlier_cluster_of_the_same_id_does_not_count() {
    let (mut earlier, run) = (cluster(1), cluster(2));
    declare(&mut earlier, &["theirs"]);
    let back = rebuilt(&run, None, of_holder(&earlier.state));
    assert!(kinds(&back).contains(&"Ignored") && back.state.tenants().is_empty(), "{:?}", back.findings);
}
