//! What the plan holds back, and when the cluster freezes itself (`crate::intercept`).
//!
//! A store is *gone* while it is silent and nobody has an answer to that yet: it has replicas of live tables, is under no
//! lease, and is neither being drained nor given up. So stores that die one by one over months freeze nothing, nor does a roll;
//! and a freeze ends at the latest when the patience with its stores does. Costs two passes over the stores, and of a silent
//! one the replicas of deleted tables.
//!
//! ## The automatic freeze
//!
//! A store counts if it has been unresponsive for `disconnected_ms` (20 seconds) and holds replicas of a table that is not
//! deleted. It does not count if it is under a disruption lease, drained, replaced, or already declared down.
//!
//! Losing two of five stores, or the largest of three unequal zones, causes a freeze. So does a cold start in which the stores
//! come up more than `disconnected_ms` after cluster control. Losing one of three stores or equal zones does not, and neither
//! does a rolling update or a store that returns with an empty disk.
//!
//! The previous mode returns once at most a third of the stores is unavailable, because the others have come back, been removed
//! or been declared down. While cluster control keeps running, that takes at most four times `down_ms` (two hours). A new
//! control process first waits to hear from the stores. `undb mode lively` ends the freeze immediately, and the stores that are
//! unavailable at that moment cannot trigger another freeze unless they return and then fail again.

use super::{Action, Due, Planner, Subject, View};
use crate::intercept::Change;
use crate::state::shard_of;
use undb_proto::v1::{self, Mode, Rule, intercept::Step, reshape_request};

/// One store is no sign of anything, whatever part of the cluster it is.
const GONE_MIN: u32 = 2;
/// What the budget of a minute holds is looked at again so often.
const BUDGET_AGAIN_MS: u64 = 5_000;

/// Something that would be done but for a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    pub rule: Rule,
    pub subject: Subject,
    /// For a person.
    pub what: String,
}

impl View<'_> {
    /// Some: more than a third are gone.
    fn many_gone(&self, is_silent: impl Fn(u64) -> bool) -> Option<v1::SelfFreeze> {
        let excused = &self.state.interception().excused_stores;
        let (mut gone, mut of) = (0, 0);
        for id in self.part().map(|store| store.store_id) {
            let is_there = !is_silent(id) || self.lease(id).is_some();
            let is_gone =
                !is_there && self.lost(id).is_none() && !excused.contains(&id) && self.is_missed(id);
            gone += u32::from(is_gone);
            of += u32::from(is_there || is_gone);
        }
        (gone >= GONE_MIN && gone * 3 > of).then_some(v1::SelfFreeze { gone, of, at_ms: 0 })
    }

    /// Replicas of deleted tables are not: on Kubernetes they go with their StoreCluster, and nobody removes its stores.
    /// But a deletion does not end the freeze that is to hold it.
    fn is_missed(&self, store_id: u64) -> bool {
        let record = self.state.interception();
        let counts = |table: &v1::TableRecord| {
            table.state() != v1::TableState::TableDeleted
                || (record.self_freeze.is_some() && table.revision > record.revision)
        };
        self.state
            .shards_on(store_id)
            .any(|shard| self.state.table(shard_of(shard).table_id).is_some_and(counts))
    }

    /// What control should write down about the mode, if anything.
    fn mode_step(&self) -> Option<v1::Intercept> {
        let record = self.state.interception();
        let is_disconnected = |id: u64| self.silent_ms(id) >= self.settings.disconnected_ms;
        // IMPORTANT: a freeze ends by what stores say. To a control process that has just begun none is disconnected.
        let is_unheard = |id: u64| !self.is_fresh(id) || is_disconnected(id);
        let is_excused = |id: &u64| is_unheard(*id) && self.part().any(|store| store.store_id == *id);
        let excused_stores: Vec<u64> = record.excused_stores.iter().copied().filter(is_excused).collect();
        let (step, reason) = if excused_stores.len() < record.excused_stores.len() {
            (
                Step::ExcuseFewer(v1::Empty {}),
                "a store that an administrator had exempted is back or removed".to_owned(),
            )
        } else if record.self_freeze.is_none() {
            let freeze = self.many_gone(is_disconnected)?;
            (Step::Freeze(freeze), format!("{} of {} stores are unavailable at once", freeze.gone, freeze.of))
        } else if self.many_gone(is_unheard).is_none() {
            (Step::Thaw(v1::Empty {}), "enough stores are back, removed or replaced".to_owned())
        } else {
            return None;
        };
        let expected_revision = record.revision;
        Some(v1::Intercept {
            expected_revision,
            reason,
            excused_stores,
            step: Some(step),
            who: String::new(),
        })
    }
}

impl Planner<'_> {
    /// First of all rules: a plan that freezes the cluster is made as in a frozen one.
    pub(super) fn mind_mode(&mut self) {
        if let Some(op) = self.view.mode_step() {
            if matches!(op.step, Some(Step::Freeze(_))) {
                self.mode = Mode::Frozen;
            }
            let reason = op.reason.clone();
            self.push(Action::Intercept(op), reason);
        }
        if let Some(v1::SelfFreeze { gone, of, .. }) = self.view.state.interception().self_freeze {
            self.note_held(
                Rule::ManyGone,
                Subject::Cluster,
                format!("{gone} of {of} stores became unavailable at once"),
            );
        }
    }

    /// Counts the stores that would be down by now if fewer were silent.
    pub(super) fn note_patience(&mut self) {
        let view = &self.view;
        if view.patience_ms() == view.settings.down_ms {
            return;
        }
        let is_spared = |id: &u64| {
            view.waited_ms(*id) >= view.settings.down_ms
                && view.lease(*id).is_none()
                && view.lost(*id).is_none()
        };
        let spared: Vec<u64> = view.part().map(|store| store.store_id).filter(is_spared).collect();
        for id in spared {
            let what = format!(
                "the replicas of store {id} are not replaced yet: so many stores are unresponsive that the \
                 fault may lie with cluster control or its network"
            );
            self.note_held(Rule::ManySilent, Subject::Store(id), what);
        }
    }

    /// True when the action is not to be done now. Every task comes past here.
    pub(super) fn holds(&mut self, action: &Action, reason: &str) -> bool {
        let (kind, shard_id) = match action {
            Action::Balance(op) => (Some(Change::Unforced), op.shard_id),
            Action::Reshape(op) => (Change::of_reshape(op), op.shard_id),
            Action::OrderReshape { request, .. } => {
                let begins = matches!(request.step, Some(reshape_request::Step::FindMiddle(_)));
                (begins.then_some(Change::Unforced), request.shard_id)
            }
            Action::DestroyReplica { shard_id, store_id, .. } => {
                (self.may_keep(*shard_id, *store_id).then_some(Change::Wanted), *shard_id)
            }
            Action::BeginPurge(_) => (Some(Change::Wanted), 0),
            _ => (None, 0),
        };
        let Some(kind) = kind else { return false };
        let Some(rule) = kind.held_by(self.mode, self.unforced_left) else {
            self.unforced_left -= usize::from(kind == Change::Unforced);
            return false;
        };
        if rule == Rule::TooLarge {
            self.again(Due::Rule(super::balance::RULE), BUDGET_AGAIN_MS);
        }
        if shard_id != 0 {
            self.wait(shard_id, 0, format!("{reason}; blocked: {}", self.view.state.why_held(rule)));
        }
        self.note_held(rule, action.subject(), format!("{}: {reason}", action.name()));
        true
    }

    /// An old copy can wait, unless its shard lacks one or a new one is to come to its store: that takes no second, and may be
    /// the only one that is left. What a merge or a purge leaves behind belongs to something that has begun.
    fn may_keep(&self, shard_id: u64, store_id: u64) -> bool {
        let state = self.view.state;
        let Some(shard) = state.shard(shard_id).map(shard_of) else { return false };
        if shard.replicas.iter().any(|r| r.store_id == store_id) {
            return false;
        }
        state.table(shard.table_id).is_some_and(|table| !table.purging && !self.view.is_urgent(table, shard))
    }

    /// True when a replica that is to leave its store stays for now. Only one that serves does, of a shard that lacks none.
    pub(super) fn holds_leaving(&mut self, table: &v1::TableRecord, shard: &v1::Shard, reason: &str) -> bool {
        let is_served =
            |r: &v1::Replica| self.view.report(r.store_id, r.replica_id).is_some_and(|r| r.fault.is_empty());
        let is_held = self.mode == Mode::Frozen
            && !self.view.is_urgent(table, shard)
            && shard.replicas.iter().all(is_served);
        if is_held {
            self.note_held(
                Rule::Frozen,
                Subject::Shard(shard.shard_id),
                format!("shard {}: {reason}", shard.shard_id),
            );
        }
        is_held
    }

    /// True when no further copy of a table that moves begins.
    pub(super) fn holds_migration(&mut self, table: &v1::TableRecord) -> bool {
        if self.mode == Mode::Frozen {
            self.note_held(
                Rule::Frozen,
                Subject::Table(table.table_id),
                format!("table {} is waiting to move", table.name),
            );
        }
        self.mode == Mode::Frozen
    }

    pub(super) fn note_held(&mut self, rule: Rule, subject: Subject, what: String) {
        self.plan.held.push(Held { rule, subject, what });
    }
}
