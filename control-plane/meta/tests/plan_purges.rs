//! A purge waits until no other table can need a commit record of the purged table.

use crate::world::run::Run;
use prost::Message;
use undb_meta::plan::plan_and_waits;
use undb_proto::v1::{self, Rule, intercept::Step, meta_command::Op};

/// The tables `home` and `other`, with one shard each.
struct Tables {
    run: Run,
    home_id: u64,
    other_id: u64,
}

impl Tables {
    fn with_home_deleted() -> Self {
        let mut run = Run::new(1);
        for _ in 0..3 {
            run.add_store();
        }
        for name in ["home", "other"] {
            run.create_table(name, 1);
        }
        run.settle(10);
        let [home_id, other_id] =
            ["home", "other"].map(|name| run.state.live_table(name).expect("live").table_id);
        run.delete_now("home".into());
        Self { run, home_id, other_id }
    }

    /// Runs for half a minute, in which `edit` changes each report of a replica, given its table. Returns what blocks the purge.
    fn blocker(&mut self, edit: impl Fn(u64, &mut v1::ReplicaReport)) -> Option<String> {
        let (run, mut blocker) = (&mut self.run, None);
        for _ in 0..30 {
            run.hear();
            for id in run.world.stores.keys().copied() {
                let mut reports = run.world.reports(id);
                for report in &mut reports {
                    edit(report.shard.as_ref().map_or(0, |shard| shard.table_id), report);
                }
                run.seen.note_report(id, run.now_ms, run.settings.disconnected_ms, reports);
            }
            let plan = plan_and_waits(&run.state, &run.seen, &run.settings, run.now());
            blocker = plan.held.into_iter().find(|held| held.rule == Rule::UnfinishedTransactions);
            plan.tasks.into_iter().for_each(|task| run.execute(task));
        }
        assert_eq!(run.state.table(self.home_id).is_some_and(|table| !table.purging), blocker.is_some());
        blocker.map(|held| held.what)
    }

    fn blocker_with_commit_record(&mut self) -> Option<String> {
        let (home_id, other_id) = (self.home_id, self.other_id);
        self.blocker(|table_id, report| {
            report.participant_table_ids.extend((table_id == home_id).then_some(other_id))
        })
    }
}

#[test]
fn a_purge_waits_until_another_table_has_finished_its_part() {
    let mut tables = Tables::with_home_deleted();
    let why = tables.blocker_with_commit_record().expect("blocked");
    assert!(why.contains("deleted table home") && why.contains("table other has not finished"), "{why}");
    assert_eq!(tables.blocker(|_, _| {}), None);
}

#[test]
fn an_override_or_the_purge_of_the_other_table_ends_the_wait() {
    let mut tables = Tables::with_home_deleted();
    assert!(tables.blocker_with_commit_record().is_some());
    let pass = v1::Pass {
        rule: Rule::UnfinishedTransactions as i32,
        table_id: tables.home_id,
        ..Default::default()
    };
    let (who, reason, step) = ("a test".into(), "the store is lost".into(), Some(Step::Allow(pass)));
    tables.run.apply(Op::Intercept(v1::Intercept { who, reason, step, ..Default::default() }));
    assert_eq!(tables.blocker_with_commit_record(), None);

    let mut tables = Tables::with_home_deleted();
    assert!(tables.blocker_with_commit_record().is_some());
    tables.run.delete_now("other".into());
    assert_eq!(tables.blocker_with_commit_record(), None);
}

#[test]
fn a_table_without_a_leader_is_purged_only_when_no_other_table_can_have_a_lock() {
    let mut tables = Tables::with_home_deleted();
    let home_id = tables.home_id;
    assert!(
        tables.blocker(|_, report| report.is_leader = false).is_some(),
        "nothing is known of the other table"
    );
    let with_locks_of = |lock_home_id: u64| {
        move |table_id: u64, report: &mut v1::ReplicaReport| match table_id == home_id {
            true => report.is_leader = false,
            false => report.home_table_ids = vec![lock_home_id],
        }
    };
    assert!(tables.blocker(with_locks_of(home_id)).is_some());
    assert_eq!(tables.blocker(with_locks_of(home_id + 1000)), None);
}

#[test]
fn a_report_from_before_the_fence_does_not_begin_a_purge() {
    let mut tables = Tables::with_home_deleted();
    let home_id = tables.home_id;
    let blocker = tables.blocker(|table_id, report| match table_id == home_id {
        true => report.options_revision = 0,
        false => report.home_table_ids = vec![home_id],
    });
    assert!(blocker.is_some());
    let table = tables.run.state.table(home_id).expect("it is kept");
    assert_eq!(undb_meta::restore_fence(table), undb_types::PURGE_FENCE);
}

#[test]
fn the_command_that_closes_a_table_and_its_record_are_the_golden_ones() {
    let op = Some(Op::BeginPurge(v1::BeginPurge { table_id: 7, clock_ms: 9, only_closes: true }));
    assert_eq!(
        v1::MetaCommand { op, ..Default::default() }.encode_to_vec(),
        b"\xea\x01\x06\x08\x07\x10\x09\x18\x01"
    );
    assert_eq!(v1::TableRecord { closed_at_ms: 5, ..Default::default() }.encode_to_vec(), b"\x80\x05\x05");
}
