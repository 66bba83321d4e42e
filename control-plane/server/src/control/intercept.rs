//! What rules have stopped lately, for the counter and for `undb status`; and a person's word on it.
//!
//! The rules are in `undb_meta::intercept`. What is remembered here goes with the process; what people decide does not.

use super::quotas::spec_of;
use super::shared::Control;
use crate::error::CallError;
use std::collections::BTreeMap;
use undb_meta::intercept::{PASS_MS, TableChange};
use undb_meta::plan::{Held, Subject, View};
use undb_meta::{Feature, Reject};
use undb_proto::v1::{self, ErrorCode, Mode, Rule, intercept::Step, meta_command::Op};
use undb_proto::wire_error;

/// The same is held by plan after plan, and counts again only after it was not for so long.
const SAME_MS: u64 = 60_000;
const SHOWN_MS: u64 = 3600 * 1000;

/// Times are of the monotonic clock.
#[derive(Default)]
pub(super) struct Stopped {
    last_ms: BTreeMap<(Rule, Subject), u64>,
    swept_ms: u64,
    by_rule: BTreeMap<Rule, Latest>,
}

#[derive(Default)]
struct Latest {
    count: u64,
    at_ms: u64,
    what: String,
}

impl Stopped {
    /// True when it is not the same as a moment ago.
    fn note(&mut self, held: Held, now_ms: u64) -> bool {
        let is_recent = |at_ms: u64| now_ms.saturating_sub(at_ms) < SAME_MS;
        if !is_recent(self.swept_ms) {
            self.last_ms.retain(|_, at_ms| is_recent(*at_ms));
            self.swept_ms = now_ms;
        }
        let is_new = !self.last_ms.insert((held.rule, held.subject), now_ms).is_some_and(is_recent);
        let latest = self.by_rule.entry(held.rule).or_default();
        *latest = Latest { count: latest.count + u64::from(is_new), at_ms: now_ms, what: held.what };
        is_new
    }

    fn lines(&self, now_ms: u64) -> Vec<String> {
        let shown = self.by_rule.iter().filter(|(_, latest)| now_ms.saturating_sub(latest.at_ms) < SHOWN_MS);
        let line = |(rule, latest): (&Rule, &Latest)| {
            let ago = ago(now_ms, latest.at_ms);
            format!("{} ({} so far, the last {ago}): {}", rule.name(), latest.count, latest.what)
        };
        shown.map(line).collect()
    }
}

fn ago(now_ms: u64, at_ms: u64) -> String {
    match now_ms.saturating_sub(at_ms) / 1000 {
        s @ 0..120 => format!("{s} s ago"),
        s @ 120..7200 => format!("{} min ago", s / 60),
        s => format!("{} h ago", s / 3600),
    }
}

impl Control {
    /// Of rules that this process has applied.
    pub(super) fn note_held(&self, held: impl IntoIterator<Item = Held>) {
        let (mut stopped, now_ms) = (self.0.stopped.lock(), self.monotonic_ms());
        for held in held {
            let rule = held.rule;
            if stopped.note(held, now_ms) {
                crate::count_intercepted("control", rule);
            }
        }
    }

    /// The same of one that refuses a person.
    pub(super) fn held(&self, subject: Subject, reject: Reject) -> v1::Error {
        self.note_held([Held { rule: reject.rule, subject, what: reject.message.clone() }]);
        reject.into()
    }

    /// The same of the gate, where shards would not bear a stop.
    pub(super) fn note_denial(&self, subject: Subject, denial: &undb_meta::gate::Denial) {
        self.note_held(denial.blocking.first().map(|first| {
            let what = format!("the gate keeps a store for shard {}: {}", first.shard_id, first.reason);
            Held { rule: Rule::LastCopy, subject, what }
        }));
    }

    /// Of a store or of metadata, which have counted it themselves.
    pub(super) fn note_refused(&self, subject: Subject, by: &str, error: &CallError) {
        if let CallError::Refused(error) = error
            && error.rule() != Rule::Unspecified
        {
            let held = Held { rule: error.rule(), subject, what: format!("{by} refused: {}", error.message) };
            self.0.stopped.lock().note(held, self.monotonic_ms());
        }
    }

    /// Refuses a change of a table that is held. `quota_bytes`: its quota as it is to be.
    pub(super) fn check_table_change(
        &self,
        known: &v1::TableRecord,
        replication: u32,
        quota_bytes: Option<u64>,
    ) -> Result<(), v1::Error> {
        let before = spec_of(known).and_then(|quota| quota.bytes);
        let lower_quota_bytes = quota_bytes.filter(|now| before.is_none_or(|before| *now < before.0));
        let state = self.0.meta.state();
        let live_bytes = lower_quota_bytes.map_or(0, |_| self.view(&state, |view| live_bytes(view, known)));
        let change = TableChange { replication, lower_quota_bytes, live_bytes };
        let checked = state.check_table_change(known, change, self.now().wall_ms);
        checked.map_err(|reject| self.held(Subject::Table(known.table_id), reject))
    }

    /// Writes a person's word down.
    pub(super) async fn decide(&self, request: v1::InterceptRequest) -> Result<String, v1::Error> {
        let epoch = self.owned().map_err(|(error, _)| error)?;
        let state = self.0.meta.state();
        // Here too: a member of an older build would not say what to do.
        state.require(Feature::Interception, "a mode, or letting a change through,")?;
        let (step, message) = if request.mode != 0 {
            (Step::SetMode(request.mode), format!("the cluster is {}", request.mode().name()))
        } else {
            let name = &request.table;
            let missing = || wire_error(ErrorCode::TableNotFound, format!("there is no table {name}"));
            let table_id = state.live_table(name).ok_or_else(missing)?.table_id;
            let (rule, minutes) = (request.rule().name(), PASS_MS / 60_000);
            let message =
                format!("for {minutes} minutes {rule} holds no change of table {name}; ask for it again");
            (Step::Allow(v1::Pass { rule: request.rule, table_id, until_ms: 0 }), message)
        };
        let excused_stores = self.view(&state, |view| {
            view.part().map(|store| store.store_id).filter(|id| !view.is_fresh(*id)).collect()
        });
        let v1::InterceptRequest { who, reason, .. } = request;
        let op = v1::Intercept {
            who: who.clone(),
            reason: reason.clone(),
            excused_stores,
            step: Some(step),
            expected_revision: 0,
        };
        self.0.meta.propose(epoch, Op::Intercept(op)).await?;
        tracing::info!(who, reason, outcome = message, "a person has decided");
        self.0.reports.stirred.notify_one();
        Ok(message)
    }

    /// Adds the mode, what was held and what was decided.
    pub(super) fn tell_interception(&self, state: &undb_meta::State, status: &mut v1::StatusResponse) {
        status.set_mode(state.mode());
        // First: it explains why what is listed behind it does not move.
        if let Some(why) = state.why_not_lively().filter(|_| state.mode() == Mode::Frozen) {
            status
                .problems
                .insert(0, format!("{why}. Lost copies are made again meanwhile; nothing else moves"));
        }
        status.intercepted = self.0.stopped.lock().lines(self.monotonic_ms());
        let now_ms = self.now().wall_ms;
        let line = |word: &v1::Word| {
            format!("{}: {} {}: {}", ago(now_ms, word.at_ms), word.who, word.what, word.reason)
        };
        status.decisions = state.interception().history.iter().map(line).collect();
    }
}

/// By the replica that has most: a shard may have no leader just now.
fn live_bytes(view: &View<'_>, table: &v1::TableRecord) -> u64 {
    let of_shard =
        |shard: &v1::Shard| view.reports_of(shard.shard_id).map(|(_, report)| report.live_bytes).max();
    let shards = view.state.shards_of_table(table.table_id).filter_map(|record| record.shard.as_ref());
    shards.filter_map(of_shard).fold(0, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_every_plan_holds_counts_once_and_is_shown_for_an_hour() {
        let mut stopped = Stopped::default();
        let held = |id| Held { rule: Rule::Frozen, subject: Subject::Shard(id), what: format!("shard {id}") };
        let new = (0..200).filter(|second| stopped.note(held(1), second * 1000)).count();
        assert_eq!((new, stopped.note(held(2), 200_000)), (1, true));
        assert_eq!(stopped.lines(205_000), ["frozen (2 so far, the last 5 s ago): shard 2"]);
        assert!(stopped.lines(200_000 + SHOWN_MS).is_empty());
    }
}
