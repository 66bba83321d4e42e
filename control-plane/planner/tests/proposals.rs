//! Plans that restore the capacity rule or retire a StoreCluster. Four stores hold 240 GiB of live bytes and 15 cores.

use crate::support::*;
use undb_planner::*;

const NOTHING: [&str; 0] = [];

fn first_move(plan: &Plan) -> (&Move, &Step) {
    let as_move = |step| match step {
        &Step { action: Action::Move(ref change), .. } => Some((change, step)),
        _ => None,
    };
    plan.steps.iter().find_map(as_move).expect("a move")
}

#[test]
fn a_growing_table_gets_stores_two_weeks_before_it_needs_them() {
    let site =
        |gib| Site::new().cluster("a", 4).bounds("a", 4, 20, 1.0).table("t", "a", gib, &[]).growth("t", 5.0);
    assert_eq!(actions(&site(169).propose()), NOTHING);
    let plan = site(180).propose();
    let use_with = |stores, disk| Utilization { stores, disk_percent: Some(disk), cpu_percent: Some(0) };
    let expected = Step {
        action: Action::Scale(Scale { store_cluster: "a".into(), from: 4, to: 5 }),
        reason: "Within 14 days, StoreCluster a would need 84% of its disk (limit 80%) with one store lost."
            .into(),
        bytes: 108 * GIB,
        duration_seconds: 108 * 64,
        effects: vec![Effect { store_cluster: "a".into(), before: use_with(4, 84), after: use_with(5, 63) }],
    };
    assert_eq!((plan.steps, plan.shortfalls), (vec![expected], vec![]));
}

#[test]
fn growth_beyond_a_quota_gets_advice_and_no_stores() {
    let mut site =
        Site::new().cluster("a", 4).bounds("a", 4, 20, 1.0).table("t", "a", 180, &[]).growth("t", 5.0);
    site.usage_of("t").quota_bytes = Some(202 * GIB);
    let plan = site.propose();
    assert_eq!(actions(&plan), NOTHING);
    assert_eq!(
        plan.advice[0].message,
        "Table t reaches its quota of 202.0 GiB in 4 days. Raise spec.quota.bytes, or delete data."
    );
}

#[test]
fn stores_are_added_evenly_over_zones_and_only_where_they_help() {
    let site =
        |max| Site::new().cluster("a", 3).zones("a", 3).bounds("a", 3, max, 1.0).table("t", "a", 250, &[]);
    assert_eq!(actions(&site(20).propose()), ["scale a from 3 to 6 stores"]);
    // Each zone holds all of the data, and the third zone would still have one store.
    let plan = site(5).propose();
    assert_eq!(actions(&plan), NOTHING);
    assert_eq!(plan.shortfalls[0].stores_needed, Some(6));
}

#[test]
fn the_table_with_the_most_relief_per_copied_byte_moves_instead_of_adding_stores() {
    let site = Site::new().cluster("a", 4).bounds("a", 4, 20, 1.0).cluster("b", 4);
    let site =
        site.table("large", "a", 150, &["b"]).table("pinned", "a", 20, &[]).table("growing", "a", 60, &["b"]);
    assert_eq!(actions(&site.growth("growing", 2.0).propose()), ["move growing from a to b"]);
}

#[test]
fn a_table_goes_where_the_peak_comes_at_other_hours() {
    let site = Site::new().cluster("a", 4).cluster("b", 4).cluster("c", 4);
    let site = site.table("pinned", "a", 1, &[]).load("pinned", busy_from(8, 9.0));
    let site = site.table("t", "a", 1, &["b", "c"]).load("t", busy_from(8, 9.0));
    let site = site.table("day", "b", 1, &[]).load("day", busy_from(9, 7.0));
    let plan = site.table("night", "c", 1, &[]).load("night", busy_from(20, 14.0)).propose();
    assert_eq!(actions(&plan), ["move t from a to c"]);
    let cpu = |effect: &Effect| (effect.before.cpu_percent, effect.after.cpu_percent);
    let effects: Vec<_> = plan.steps[0].effects.iter().map(cpu).collect();
    assert_eq!(effects, [(Some(120), Some(60)), (Some(94), Some(94))]);
}

#[test]
fn a_move_that_the_added_stores_make_needless_is_left_out() {
    let site = Site::new().cluster("a", 3).zones("a", 3).bounds("a", 3, 9, 1.0).cluster("b", 4);
    let site = site.table("pinned", "a", 260, &[]).table("t", "a", 30, &["b"]);
    assert_eq!(actions(&site.propose()), ["scale a from 3 to 6 stores"]);
}

#[test]
fn a_target_is_scaled_out_before_the_move_if_the_source_cannot_grow() {
    let site = Site::new().cluster("a", 4).cluster("b", 4).bounds("b", 4, 9, 1.0);
    let plan = site.table("t", "a", 300, &["b"]).propose();
    assert_eq!(actions(&plan), ["scale b from 4 to 5 stores", "move t from a to b"]);
    assert!(
        plan.is_approved_by(&[StepKind::Move, StepKind::ScaleOut])
            && !plan.is_approved_by(&[StepKind::ScaleOut])
    );
    assert!(!Plan::default().is_approved_by(&[StepKind::Move]));
}

#[test]
fn a_table_that_has_just_moved_moves_again_only_as_a_last_resort() {
    let mut site = Site::new().cluster("a", 4).cluster("b", 4).table("pinned", "a", 200, &[]).table(
        "t",
        "a",
        60,
        &["b"],
    );
    site.history_of("t").moved_at_ms = Some(NOW_MS - 13 * DAY_MS);
    assert_eq!(actions(&site.propose()), ["move t from a to b"]);
    let mut site = site.bounds("a", 4, 9, 1.0);
    assert_eq!(actions(&site.propose()), ["scale a from 4 to 5 stores"]);
    site.history_of("t").moved_at_ms = Some(NOW_MS - 14 * DAY_MS);
    assert_eq!(actions(&site.propose()), ["move t from a to b"]);
}

#[test]
fn a_shortfall_states_what_is_lacking_and_does_not_hold_up_the_rest() {
    let site =
        Site::new().cluster("a", 4).bounds("a", 4, 5, 1.0).table("t", "a", 480, &[]).load("t", |_| 25.0);
    let plan = site.cluster("b", 4).bounds("b", 4, 9, 1.0).table("u", "b", 250, &[]).propose();
    assert_eq!(actions(&plan), ["scale a from 4 to 5 stores", "scale b from 4 to 5 stores"]);
    let message = "StoreCluster a would need 120% of its disk (limit 80%) and 125% of its CPU at the peak with one store \
        lost. It lacks 960.0 GiB of disk and 6.00 CPU cores. Raise spec.planning.maxReplicas to 7, or list a StoreCluster \
        that has room in its tables' spec.planning.storeClusters.";
    let [shortfall] = plan.shortfalls.as_slice() else { panic!("{plan:?}") };
    assert_eq!((shortfall.message.as_str(), shortfall.cpu_millicores), (message, 6000));
    assert!(shortfall.disk_bytes.abs_diff(2 * DISK_BYTES) < 10);
}

#[test]
fn a_full_plan_keeps_steps_for_scale_outs_and_reports_the_rest() {
    let mut site = Site::new().cluster("a", 4).cluster("b", 40).cluster("c", 4).bounds("c", 4, 9, 1.0);
    for table in 0..100 {
        site = site.table(&format!("t{table}"), "a", 5, &["b"]);
    }
    let plan = site.table("u", "c", 250, &[]).propose();
    assert_eq!((plan.steps.len(), actions(&plan)[0].as_str()), (STEPS_MAX, "scale c from 4 to 5 stores"));
    assert_eq!(plan.shortfalls.iter().map(|s| s.store_cluster.as_str()).collect::<Vec<_>>(), ["a"]);

    let mut site = Site::new();
    for name in (0..40).map(|cluster| format!("c{cluster}")) {
        site = site.cluster(&name, 4).bounds(&name, 4, 9, 1.0).table(&name, &name, 250, &[]);
    }
    let plan = site.propose();
    assert_eq!((plan.steps.len(), plan.shortfalls.len()), (STEPS_MAX, 8));
    assert!(
        plan.shortfalls[0].message.ends_with("a later plan adds the stores."),
        "{:?}",
        plan.shortfalls[0]
    );
}

#[test]
fn a_long_move_waits_for_the_quietest_hours_unless_the_disk_would_fill_first() {
    let site = |pinned_gib| {
        let site = Site::new().cluster("a", 4).cluster("b", 4).table("pinned", "a", pinned_gib, &[]);
        let site = site.load("pinned", |hour| if (4..22).contains(&(hour % 24)) { 5.0 } else { 1.0 });
        site.table("t", "a", 150, &["b"]).growth("t", 5.0)
    };
    let plan = site(30).propose();
    let (change, step) = first_move(&plan);
    assert_eq!((change.window.as_deref(), change.bytes_per_second), (Some("22:00-04:00"), 0));
    assert_eq!((step.bytes, step.duration_seconds), (450 * GIB, 7200));
    assert_eq!(first_move(&site(88).propose()).0.window, None);
    assert_eq!(first_move(&site(30).load("pinned", |_| 5.0).propose()).0.window, None);
}

#[test]
fn disks_of_different_sizes_count_as_measured() {
    let plan_with = |disks: [u64; 4]| {
        let mut site = Site::new().cluster("a", 4).table("t", "a", 200, &[]);
        for (store, disk) in site.stores("a").zip(disks) {
            (store.capacity_bytes, store.free_bytes) = (disk * GIB, disk * GIB);
        }
        site.propose().shortfalls.first().map(|shortfall| shortfall.disk_bytes.div_ceil(GIB / 2) / 2)
    };
    assert_eq!(plan_with([480, 480, 480, 480]), None);
    // The total is higher, but once the largest store is lost, the smallest must hold a replica of everything.
    assert_eq!(plan_with([240, 960, 960, 960]), Some(480));
}

#[test]
fn space_that_other_programs_take_and_measured_amplification_count() {
    let site = || Site::new().cluster("a", 4).table("t", "a", 200, &[]);
    let mut shared = site();
    shared.stores("a").for_each(|store| store.free_bytes /= 2);
    let mut amplified = site();
    for store in amplified.stores("a") {
        (store.live_bytes, store.disk_bytes, store.free_bytes) = (150 * GIB, 330 * GIB, 150 * GIB);
    }
    let mut with_trash = amplified.clone();
    with_trash.stores("a").for_each(|store| store.trash_bytes = 150 * GIB);
    let mut after_collection = with_trash.clone();
    let history = after_collection.history.store_clusters.get_mut("a").expect("history");
    history.space_amplification.set(NOW.minus(30), 2.2);
    let shortfalls =
        [site(), shared, amplified, with_trash, after_collection].map(|site| site.propose().shortfalls.len());
    assert_eq!(shortfalls, [0, 1, 1, 0, 1]);
}

#[test]
fn stores_that_are_too_small_to_measure_are_planned_with_their_cap() {
    let shortfalls = |gib: u64, percent: u32| {
        let mut site = Site::new().cluster("a", 4).table("t", "a", gib, &[]);
        site.stores("a").for_each(|store| store.space_amplification_max_percent = percent);
        site.propose().shortfalls.len()
    };
    // With one store lost, 80 % of the disks hold 240 GiB at a cap of 1.6, 192 GiB at 2, and 295 GiB at 1.3.
    assert_eq!([160, 200].map(|percent| shortfalls(220, percent)), [0, 1]);
    assert_eq!([130, 160].map(|percent| shortfalls(270, percent)), [0, 1]);
}

#[test]
fn without_history_present_use_counts_and_nothing_is_removed() {
    let mut site = Site::new().cluster("a", 4).bounds("a", 3, 20, 1.0).table("t", "a", 1, &[]);
    site = site.cluster("idle", 9).bounds("idle", 3, 20, 1.0);
    site.history = History::default();
    assert_eq!(site.propose(), Plan { created_ms: NOW_MS, ..Plan::default() });
    site.usage_of("t").reads_per_s = 1000.0;
    site.stores("a").for_each(|store| store.cpu_cores = 5.5);
    assert_eq!(actions(&site.propose()), ["scale a from 4 to 6 stores"]);
}

#[test]
fn a_missing_report_is_not_read_as_zero() {
    let mut site =
        Site::new().cluster("a", 4).bounds("a", 3, 20, 1.0).cluster("b", 9).table("t", "a", 250, &["b"]);
    let table = site.usage_of("t");
    (table.live_bytes, table.is_incomplete) = (0, true);
    let store = site.stores("a").next().expect("a store");
    *store = StoreUsage { store_cluster: "a".into(), state: StoreState::Down, ..StoreUsage::default() };
    assert_eq!(actions(&site.propose()), ["scale a from 4 to 5 stores"]);

    site.stores("a").for_each(|store| store.capacity_bytes = 0);
    let plan = site.propose();
    assert_eq!(
        (plan.steps.len(), plan.shortfalls.len(), plan.advice[0].kind),
        (0, 0, AdviceKind::UnknownCapacity)
    );
}

#[test]
fn stores_that_are_still_starting_are_not_requested_again() {
    let mut site = Site::new().cluster("a", 4).bounds("a", 4, 20, 1.0).table("t", "a", 250, &[]);
    site.spec("a").replicas = 5;
    assert_eq!(actions(&site.propose()), NOTHING);
}

#[test]
fn advice_is_ordered_by_urgency_and_limited() {
    let mut site = Site::new().cluster("a", 4).table("idle", "a", 2, &[]);
    site = site
        .table("small", "a", 2, &[])
        .load("small", |_| 0.1)
        .table("hot", "a", 2, &[])
        .load("hot", |_| 0.1);
    site.usage_of("small").live_keys = 2 * GIB / 20;
    site.usage_of("hot").hot_keys = 2;
    let found: Vec<_> =
        site.propose().advice.into_iter().map(|advice| (advice.kind, advice.subject)).collect();
    let expected =
        [(AdviceKind::HotKey, "hot"), (AdviceKind::Engine, "small"), (AdviceKind::IdleTable, "idle")];
    assert_eq!(found, expected.map(|(kind, name)| (kind, name.to_string())));
    for table in 0..ADVICE_MAX {
        site = site.table(&format!("t{table}"), "a", 1, &[]);
    }
    let plan = site.propose();
    assert_eq!((plan.advice.len(), plan.advice_omitted), (ADVICE_MAX, 3));
}

#[test]
fn retiring_moves_every_table_that_may_move_and_names_the_rest() {
    let site = Site::new().cluster("old", 6).cluster("new", 4).bounds("new", 4, 9, 1.0);
    let mut site =
        site.table("t", "old", 100, &["new"]).table("u", "old", 200, &["new"]).table("_usage", "old", 1, &[]);
    site.usage_of("_usage").is_system = true;
    let plan = site.retire("old").expect("a plan");
    assert_eq!(
        actions(&plan),
        ["scale new from 4 to 5 stores", "move u from old to new", "move t from old to new"]
    );
    assert_eq!((plan.retires.as_deref(), plan.shortfalls.len()), (Some("old"), 0));
    assert_eq!(site.review(&plan), Review::Keep);

    let plan = site.table("pinned", "old", 10, &[]).retire("old").expect("a plan");
    let message = "StoreCluster old still holds 1 table after this plan. List another running StoreCluster in \
        spec.planning.storeClusters of these tables: pinned.";
    assert_eq!((plan.steps.len(), plan.shortfalls[0].message.as_str()), (3, message));
    assert_eq!(Site::new().retire("old"), Err(Error::UnknownStoreCluster("old".into())));
}

#[test]
fn a_plan_is_camel_case_json_and_reads_back_unchanged() {
    let site = Site::new().cluster("a", 4).cluster("b", 4).bounds("b", 4, 9, 1.0);
    let plan = site.table("t", "a", 300, &["b"]).propose();
    let json = serde_json::to_value(&plan).expect("serializable");
    assert_eq!(
        json["steps"][0]["action"],
        serde_json::json!({"scale": {"storeCluster": "b", "from": 4, "to": 5}})
    );
    let change = serde_json::json!({"table": "t", "tableId": 1, "from": "a", "to": "b", "bytesPerSecond": 0});
    assert_eq!(json["steps"][1]["action"]["move"], change);
    assert_eq!(json["steps"][1]["effects"][0]["before"]["diskPercent"], 100);
    assert_eq!(serde_json::from_value::<Plan>(json).expect("readable"), plan);
}
