//! The mode is set, a held change is let through, and what the mode holds is refused.
//!
//! The plan holds the same things back by itself. But it decides from a copy that is a moment old, beside other workers
//! and people: only here is it certain that no move, split, merge or purge begins once a freeze has been answered. Leases:
//! `disruption.rs`. A drain's next learner cannot be told from a repair here, and is held by the plan alone.

use super::{Done, unchanged};
use crate::intercept::{Change, PASS_MS, UNFORCED_WINDOW_MS};
use crate::{Feature, Reject, State};
use undb_proto::v1::{self, Mode, Rule, intercept::Step, meta_command::Op};

/// Decisions that are remembered.
const HISTORY_MAX: usize = 32;
const PASSES_MAX: usize = 1000;
const NAME_BYTES_MAX: usize = 253;
const WHO_BYTES_MAX: usize = 100;
const REASON_BYTES_MAX: usize = 500;
const CONTROL: &str = "cluster control";

impl State {
    pub(super) fn run_unless_held(&mut self, op: Op) -> Done {
        let Some(kind) = Change::of(&op) else { return self.run(op) };
        if let Some(rule) = kind.held_by(self.mode(), self.unforced_left(self.now_ms)) {
            return Err(
                Reject::conflict(format!("blocked by a safety check: {}", self.why_held(rule))).by(rule)
            );
        }
        let (result, mut change) = self.run(op)?;
        if kind == Change::Unforced && change != v1::MetaChange::default() {
            let cluster = &mut self.cluster;
            if self.now_ms >= cluster.unforced_since_ms.saturating_add(UNFORCED_WINDOW_MS) {
                (cluster.unforced_since_ms, cluster.unforced) = (self.now_ms, 0);
            }
            cluster.unforced = cluster.unforced.saturating_add(1);
            change.cluster = Some(cluster.clone());
        }
        Ok((result, change))
    }

    pub(super) fn intercept(&mut self, op: v1::Intercept) -> Done {
        self.require(Feature::Interception, "setting a mode or overriding a safety check")?;
        let step = op.step.ok_or_else(|| Reject::invalid("the request names no step"))?;
        let mut record = self.interception.clone();
        let at_ms = self.now_ms;
        let of_person = |what: String| word_of_person(&op.who, &op.reason, what, at_ms);
        let of_control = |what: &str| {
            let (who, reason) = (CONTROL.into(), op.reason.clone());
            v1::Word { at_ms, who, what: what.into(), reason }
        };
        let word = match step {
            Step::SetMode(mode) => {
                let mode = Mode::try_from(mode).ok().filter(|mode| *mode != Mode::Unspecified);
                let mode =
                    mode.ok_or_else(|| Reject::invalid("the mode must be lively, steady or frozen"))?;
                let word = of_person(format!("set the mode {}", mode.name()))?;
                // Who lost the answer asks again.
                if record.self_freeze.is_none() && record.why.as_ref().is_some_and(|why| is_same(why, &word))
                {
                    return unchanged(v1::MetaResult::default());
                }
                if record.self_freeze.take().is_some() {
                    record.excused_stores.clone_from(&op.excused_stores);
                }
                (record.mode, record.why) = (mode as i32, Some(word.clone()));
                Some(word)
            }
            Step::Allow(pass) => Some(of_person(self.add_pass(&mut record, pass)?)?),
            // What control has concluded before a person spoke must not undo that.
            _ if op.expected_revision != record.revision => {
                return Err(Reject::conflict("the mode was changed concurrently"));
            }
            Step::Freeze(freeze) => {
                record.self_freeze = Some(v1::SelfFreeze { at_ms, ..freeze });
                Some(of_control("froze the cluster"))
            }
            Step::Thaw(_) => record.self_freeze.take().map(|_| of_control("ended its freeze")),
            Step::ExcuseFewer(_) => {
                record.excused_stores.retain(|id| op.excused_stores.contains(id));
                None
            }
        };
        remember(&mut record.history, word);
        record.revision = self.next_revision();
        self.interception = record.clone();
        Ok((v1::MetaResult::default(), v1::MetaChange { interception: Some(record), ..Default::default() }))
    }

    /// Says what was done.
    fn add_pass(&self, record: &mut v1::Interception, pass: v1::Pass) -> Result<String, Reject> {
        let (rule, route_of) = (pass.rule(), &pass.route_of);
        let is_name = route_of.len() <= NAME_BYTES_MAX && !route_of.chars().any(char::is_control);
        if rule == Rule::UnfinishedTransactions {
            self.require(Feature::PurgeFence, "overriding unfinished_transactions")?;
        }
        let whom = match (rule, pass.table_id, route_of.is_empty()) {
            (Rule::OneCopy | Rule::QuotaBelowUse | Rule::UnfinishedTransactions, id, true) => {
                let table = self.table(id).ok_or_else(|| Reject::conflict("the table no longer exists"))?;
                format!("table {}", table.name)
            }
            (Rule::TooLarge | Rule::ManySilent, 0, true) => "cluster control".to_owned(),
            (Rule::TooLarge | Rule::EmptiesTable, 0, false) if is_name => {
                format!("the route of table {route_of}")
            }
            _ => {
                return Err(Reject::invalid(
                    "one_copy, quota_below_use, too_large, empties_table and unfinished_transactions can be \
                     overridden for a table, and too_large and many_silent without a table; for other rules, `undb status` shows \
                     what to do",
                ));
            }
        };
        let is_other =
            |old: &v1::Pass| (old.rule, old.table_id, &old.route_of) != (pass.rule, pass.table_id, route_of);
        record.passes.retain(|old| old.until_ms > self.now_ms && is_other(old));
        if record.passes.len() >= PASSES_MAX {
            return Err(Reject::conflict(format!(
                "{PASSES_MAX} overrides are already active; each expires after an hour"
            )));
        }
        record.passes.push(v1::Pass { until_ms: self.now_ms.saturating_add(PASS_MS), ..pass });
        Ok(format!("let {whom} pass the rule {}", rule.name()))
    }
}

fn word_of_person(who: &str, reason: &str, what: String, at_ms: u64) -> Result<v1::Word, Reject> {
    // They are printed on the terminals of others.
    let fits = |text: &str, bytes_max: usize| {
        !text.trim().is_empty() && text.len() <= bytes_max && !text.chars().any(char::is_control)
    };
    if !fits(who, WHO_BYTES_MAX) || !fits(reason, REASON_BYTES_MAX) {
        return Err(Reject::invalid(format!(
            "give your name (up to {WHO_BYTES_MAX} bytes) and a reason (up to {REASON_BYTES_MAX} bytes), \
             each on one line"
        )));
    }
    Ok(v1::Word { at_ms, who: who.into(), what, reason: reason.into() })
}

fn is_same(a: &v1::Word, b: &v1::Word) -> bool {
    (&a.who, &a.what, &a.reason) == (&b.who, &b.what, &b.reason)
}

/// A network that comes and goes must not push out what people have said.
fn remember(history: &mut Vec<v1::Word>, word: Option<v1::Word>) {
    history.extend(word);
    if history.len() > HISTORY_MAX {
        let older = &history[..HISTORY_MAX * 3 / 4];
        let at = older.iter().position(|word| word.who == CONTROL).unwrap_or(0);
        history.remove(at);
    }
}
