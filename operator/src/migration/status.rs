//! What is reported of a TableMigration. Pure.
//!
//! Ready says that it has ended, so that `kubectl wait` returns; its reason says how.

use super::plan::Step;
use crate::conditions::Condition;
use crate::driver::Reported;
use undb_crd::TableMigrationStatus;
use undb_spec::{MigrationPhase, MigrationProgress};

/// Of Ready, while the Table has the edit and the control plane has not.
const EDITED: &str = "WaitingForTable";

fn word(phase: MigrationPhase) -> String {
    format!("{phase:?}")
}

pub fn has_ended(status: &TableMigrationStatus) -> bool {
    let ends = [MigrationPhase::Done, MigrationPhase::Cancelled, MigrationPhase::Superseded];
    status.phase.as_ref().is_some_and(|phase| ends.map(word).contains(phase))
}

/// It edits its Table once: who undoes that is not overruled.
pub fn has_edited(status: &TableMigrationStatus) -> bool {
    crate::conditions::find(&status.conditions, "Ready").is_some_and(|ready| ready.reason == EDITED)
}

/// `progress`: what the control plane said in this pass, if it has the migration.
pub fn report(
    step: &Step,
    progress: Option<&MigrationProgress>,
    status: &mut TableMigrationStatus,
    generation: Option<i64>,
    now_ms: u64,
) {
    let pending = || "Pending".to_owned();
    let (phase, reason, message) = match (step, progress) {
        (Step::Nothing, _) => {
            status.conditions.iter_mut().for_each(|condition| condition.observed_generation = generation);
            return status.observed_generation = generation;
        }
        // Half a step: the next pass says what came of it.
        (Step::Unmark(_), _) => return,
        (Step::End { phase, message }, _) => (word(*phase), word(*phase), (*message).to_owned()),
        (Step::Wait { reason, message }, _) => (pending(), (*reason).to_owned(), message.clone()),
        (Step::Steer, Some(progress)) => (word(progress.phase), word(progress.phase), sentence(progress)),
        (Step::Edit(_) | Step::Steer, _) => {
            (pending(), EDITED.to_owned(), "the Table was updated".to_owned())
        }
    };
    status.progress = progress.cloned().or(status.progress.take());
    let is_halted = phase == word(MigrationPhase::Halted);
    status.phase = Some(phase);
    let has_ended = has_ended(status);
    let conditions = [
        Condition::new("Ready", has_ended, &reason, &message),
        Condition::new("Reconciling", !has_ended && !is_halted, &reason, &message),
        match is_halted {
            true => Condition::new("Stalled", true, reason, message),
            false => Condition::new("Stalled", false, "NotStalled", ""),
        },
    ];
    status.set_conditions(conditions, generation, now_ms);
}

fn sentence(progress: &MigrationProgress) -> String {
    match progress.phase {
        MigrationPhase::Done => {
            format!("{} new replicas were verified against the old ones", progress.replicas_compared)
        }
        MigrationPhase::Cancelled => format!("the table is back on {}", progress.from),
        MigrationPhase::Superseded => "the Table was given another destination".into(),
        _ if !progress.reason.is_empty() => progress.reason.clone(),
        _ => format!("{} of {} shards have moved", progress.shards_done, progress.shards),
    }
}
