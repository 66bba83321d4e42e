//! What happens to a plan after it has been proposed.

use crate::support::*;
use undb_planner::*;

/// A plan that scales `cheap` out, moves `t` to it, and scales `fast` in.
fn planned() -> (Site, Plan) {
    let site = Site::new()
        .cluster("fast", 9)
        .bounds("fast", 3, 20, 3.0)
        .cluster("cheap", 4)
        .bounds("cheap", 4, 20, 1.0);
    let site = site.table("pinned", "fast", 150, &[]).table("t", "fast", 280, &["cheap"]).table(
        "u",
        "cheap",
        10,
        &[],
    );
    let plan = site.propose();
    let kinds: Vec<_> = plan.steps.iter().map(|step| step.action.kind()).collect();
    assert_eq!(kinds, [StepKind::ScaleOut, StepKind::Move, StepKind::ScaleIn]);
    (site, plan)
}

/// The same plan, approved, after `steps` of its steps have finished.
fn after(steps: usize) -> (Site, Plan, Progress) {
    let (mut site, plan) = planned();
    for step in &plan.steps[..steps] {
        site.start(&step.action);
        site.finish(&step.action);
    }
    (site, plan, Progress { approval: Approval::Approved, steps_started: steps, ..Progress::default() })
}

#[track_caller]
fn assert_waits(decision: Decision, expected: &str) {
    assert!(
        matches!(&decision, Decision::Waiting { reason, .. } if reason.contains(expected)),
        "{decision:?}"
    );
}

#[track_caller]
fn assert_stale(decision: Decision, expected: &str) {
    assert!(matches!(&decision, Decision::Stale { reason, .. } if reason.contains(expected)), "{decision:?}");
}

#[track_caller]
fn assert_superseded(review: Review, expected: &str) {
    assert!(matches!(&review, Review::Supersede { reason } if reason.contains(expected)), "{review:?}");
}

#[test]
fn each_step_starts_once_even_if_a_restart_loses_the_record_of_it() {
    for is_recorded in [true, false] {
        let (mut site, plan, mut progress) = after(0);
        for (step, Step { action, .. }) in plan.steps.iter().enumerate() {
            let decision = site.next_step(&plan, &progress);
            assert_eq!(decision, Decision::Start { step });
            site.start(action);
            if is_recorded {
                progress.steps_started = decision.steps_started();
            }
            assert_eq!(site.next_step(&plan, &progress), Decision::Running { step });
            site.finish(action);
        }
        assert_eq!(site.next_step(&plan, &progress), Decision::Done);
    }
}

#[test]
fn nothing_starts_before_approval_or_after_cancellation() {
    let (site, plan, progress) = after(1);
    let with = |approval| site.next_step(&plan, &Progress { approval, ..progress.clone() });
    assert_waits(with(Approval::Pending), "not been approved");
    assert_eq!(with(Approval::Cancelled), Decision::Cancelled);
}

#[test]
fn changed_load_after_approval_never_changes_the_steps() {
    let (mut site, plan, progress) = after(0);
    site = site.load("pinned", |_| 100.0);
    site.usage_of("pinned").reads_per_s = 1e5;
    site.stores("fast").for_each(|store| store.cpu_cores = 5.0);
    assert_ne!(site.propose().steps, plan.steps);
    for step in 0..2 {
        assert_eq!(site.next_step(&plan, &progress), Decision::Start { step });
        site.start(&plan.steps[step].action);
        site.finish(&plan.steps[step].action);
    }
    // The approved scale-in would now overload the remaining stores.
    assert_waits(
        site.next_step(&plan, &progress),
        "after the scale-in, StoreCluster fast would need 450% of its CPU",
    );
    let progress = Progress { waiting_seconds: 2 * 24 * 3600, ..progress };
    assert_stale(site.next_step(&plan, &progress), "could not start for 2 days");
}

#[test]
fn a_move_waits_while_its_target_has_filled_since_the_approval() {
    let (mut site, plan, progress) = after(1);
    site.usage_of("u").live_bytes = 200 * GIB;
    assert_waits(
        site.next_step(&plan, &progress),
        "with table t, StoreCluster cheap would need 96% of its disk",
    );
    site.usage_of("u").live_bytes = 10 * GIB;
    assert_eq!(site.next_step(&plan, &progress), Decision::Start { step: 1 });
    for store in site.stores("cheap") {
        (store.disk_bytes, store.trash_bytes, store.free_bytes) = (240 * GIB, 200 * GIB, 240 * GIB);
    }
    assert_waits(site.next_step(&plan, &progress), "StoreCluster cheap lacks 192.0 GiB of free disk space");
}

#[test]
fn passing_obstacles_make_a_step_wait() {
    type Case = (usize, fn(&mut Site), &'static str);
    let cases: [Case; 9] = [
        (0, |site| site.usage.is_lively = false, "not lively"),
        (0, |site| site.usage_of("u").shards_unavailable = 2, "2 unavailable shards"),
        (0, |site| site.spec("cheap").paused = true, "is paused"),
        (1, |site| site.usage_of("t").is_incomplete = true, "have not reported"),
        (1, |site| site.usage_of("u").is_moving = true, "table u is moving"),
        (1, |site| site.stores("cheap").for_each(|store| store.capacity_bytes = 0), "no store"),
        (2, |site| site.usage.stores[0].state = StoreState::Down, "only 8 of its 9 stores"),
        (2, |site| site.usage_of("pinned").replication = 5, "after the scale-in"),
        (2, |site| site.stores("fast").for_each(|store| store.disk_bytes = 200 * GIB), "remaining stores"),
    ];
    for (steps, change, expected) in cases {
        let (mut site, plan, progress) = after(steps);
        change(&mut site);
        assert_waits(site.next_step(&plan, &progress), expected);
    }
}

#[test]
fn a_changed_or_reverted_spec_ends_the_plan_before_another_step_starts() {
    type Case = (usize, fn(&mut Site), &'static str);
    let cases: [Case; 8] = [
        (0, |site| site.spec("cheap").replicas = 5, "cheap was changed from 4 to 5"),
        (0, |site| site.spec("fast").planning = None, "no longer allows 3"),
        (0, |site| site.specs.tables.clear(), "no longer lists cheap"),
        (0, |site| site.usage_of("t").id = 99, "table t has been deleted"),
        (0, |site| site.specs.store_clusters.clear(), "cheap has been deleted"),
        (1, |site| site.usage_of("t").store_cluster = "other".into(), "changed from fast to other"),
        (1, |site| site.spec("cheap").replicas = 4, "cheap was changed from 6 to 4"),
        (2, |site| site.usage_of("t").store_cluster = "fast".into(), "changed from cheap to fast"),
    ];
    for (steps, change, expected) in cases {
        let (mut site, plan, progress) = after(steps);
        change(&mut site);
        assert_stale(site.next_step(&plan, &progress), expected);
    }
}

#[test]
fn a_move_follows_its_migration() {
    let (mut site, plan, mut progress) = after(1);
    progress.steps_started = 2;
    progress.migrations.insert(1, MigrationState::Running);
    site.stores("cheap").take(1).for_each(|store| store.state = StoreState::Down);
    assert_eq!(
        site.next_step(&plan, &progress),
        Decision::Running { step: 1 },
        "the Table is not edited yet"
    );
    progress.migrations.insert(1, MigrationState::Abandoned);
    assert_stale(site.next_step(&plan, &progress), "cancelled");
}

#[test]
fn an_unapproved_plan_stays_for_a_day_while_it_meets_the_rule() {
    let (mut site, plan) = planned();
    site.usage_of("t").live_bytes = 380 * GIB;
    assert_ne!(site.propose().steps, plan.steps);
    assert_eq!(site.review(&plan), Review::Keep);
    assert_superseded(
        review(&plan, &site.usage, &site.history, &site.specs, NOW_MS + DAY_MS),
        "within a day",
    );
    assert_superseded(site.clone().load("pinned", |_| 11.0).review(&plan), "fast would need 110% of its CPU");
    assert_superseded(site.clone().cluster("c", 4).table("v", "c", 300, &[]).review(&plan), "StoreCluster c");
    assert_superseded(site.clone().bounds("cheap", 4, 5, 1.0).review(&plan), "no longer allows 6");
    site.start(&plan.steps[0].action);
    assert_superseded(site.review(&plan), "by other means");
}

#[test]
fn a_plan_with_a_shortfall_stays_until_a_new_plan_would_solve_it() {
    let site = Site::new().cluster("a", 4).bounds("a", 4, 5, 1.0).table("t", "a", 480, &[]);
    let plan = site.propose();
    assert_eq!((plan.shortfalls.len(), site.review(&plan)), (1, Review::Keep));
    assert_superseded(site.bounds("a", 4, 9, 1.0).review(&plan), "120% of its disk");
}
