//! Where cluster control applies the rules, and a person's word on them. What they have stopped is in `stopped.rs`.
//!
//! The rules are in `undb_meta::intercept`. What is remembered here goes with the process; what people decide does not.

use super::health::problem::Cause;
use super::shared::Control;
use super::stopped::{RECENT_MS, SHOWN_MS, ago};
use crate::error::CallError;
use undb_meta::Reject;
use undb_meta::intercept::{PASS_MS, TableChange};
use undb_meta::plan::{Held, Subject, View};
use undb_proto::v1::{self, ErrorCode, Mode, Rule, intercept::Step, meta_command::Op};
use undb_proto::wire_error;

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
            let what = format!(
                "the availability gate blocks the disruption of a store because of shard {}: {}",
                first.shard_id, first.reason
            );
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

    /// Of a store, or of a router and its clients, which have counted it themselves. `by` comes before each text.
    pub(super) fn note_reported(&self, by: &str, reported: &[v1::Intercepted]) {
        let (mut stopped, now_ms) = (self.0.stopped.lock(), self.monotonic_ms());
        for news in reported {
            stopped.add(
                &v1::Intercepted { what: format!("{by}{}", news.what), ms_ago: 0, ..news.clone() },
                now_ms,
            );
        }
    }

    /// Refuses a change of a table that is held. `quota_bytes`: its quota as it is to be.
    pub(super) fn check_table_change(
        &self,
        known: &v1::TableRecord,
        replication: u32,
        quota_bytes: Option<u64>,
    ) -> Result<(), v1::Error> {
        let state = self.0.meta.state();
        let before = state.quota_of(known).and_then(|quota| quota.bytes);
        let lower_quota_bytes = quota_bytes.filter(|now| before.is_none_or(|before| *now < before.0));
        let live_bytes = lower_quota_bytes.map_or(0, |_| self.view(&state, |view| live_bytes(view, known)));
        let change = TableChange { replication, lower_quota_bytes, live_bytes };
        let checked = state.check_table_change(known, change, self.now().wall_ms);
        checked.map_err(|reject| self.held(Subject::Table(known.table_id), reject))
    }

    /// Writes a person's word down.
    pub(super) async fn decide(&self, request: v1::InterceptRequest) -> Result<String, v1::Error> {
        let epoch = self.owned().map_err(|(error, _)| error)?;
        let state = self.0.meta.state();
        let (step, message) = if request.mode != 0 {
            (Step::SetMode(request.mode), format!("the cluster is {}", request.mode().name()))
        } else {
            let (pass, message) = pass_of(&state, request.rule(), &request.table)?;
            (
                Step::Allow(pass),
                format!(
                    "for {} minutes, {} does not block {message}",
                    PASS_MS / 60_000,
                    request.rule().name()
                ),
            )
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
            let message =
                format!("{why}. Meanwhile, lost replicas are still recreated, but nothing else moves");
            status.problems.insert(0, message.clone());
            status.causes.insert(0, Cause::Frozen.problem("frozen", message));
            status.healthy = false;
        }
        let (of_workers, stopped) = (self.0.gather.intercepted(state), self.0.stopped.lock());
        status.intercepted = stopped.lines(&of_workers, self.monotonic_ms(), SHOWN_MS);
        status.blocked = stopped.lines(&of_workers, self.monotonic_ms(), RECENT_MS);
        drop(stopped);
        let now_ms = self.now().wall_ms;
        let line = |word: &v1::Word| {
            format!("{}: {} {}: {}", ago(now_ms, word.at_ms), word.who, word.what, word.reason)
        };
        status.decisions = state.interception().history.iter().map(line).collect();
    }
}

/// With the end of the answer to the person.
fn pass_of(state: &undb_meta::State, rule: Rule, name: &str) -> Result<(v1::Pass, String), v1::Error> {
    let pass = v1::Pass { rule: rule as i32, ..Default::default() };
    let missing = || wire_error(ErrorCode::TableNotFound, format!("there is no table {name}"));
    let table_id = state.live_table(name).map(|table| table.table_id).ok_or_else(missing);
    let of_route = || {
        let message = format!(
            "route updates of table {name}; routers apply them immediately, and clients with their next \
             digest"
        );
        (v1::Pass { route_of: name.into(), ..pass.clone() }, message)
    };
    Ok(match rule {
        Rule::TooLarge if name.is_empty() => {
            (pass.clone(), "moves, splits or merges started by cluster control".into())
        }
        Rule::ManySilent if name.is_empty() => {
            (pass.clone(), "repairs: the replicas of unresponsive stores are replaced as usual".into())
        }
        Rule::TooLarge => table_id.map(|_| of_route())?,
        Rule::UnfinishedTransactions => {
            let waits =
                |table: &&v1::TableRecord| table.name == name && table.closed_at_ms != 0 && !table.purging;
            let message =
                format!("no purge of a table {name} is waiting; `undb status` lists the blocked changes");
            let table =
                state.tables().find(waits).ok_or_else(|| wire_error(ErrorCode::TableNotFound, message))?;
            (
                v1::Pass { table_id: table.table_id, ..pass.clone() },
                format!(
                    "the purge of table {name}; its unfinished transactions can stay incomplete in other tables"
                ),
            )
        }
        // That metadata lacks the table is what is held.
        Rule::EmptiesTable => of_route(),
        _ => (
            v1::Pass { table_id: table_id?, ..pass.clone() },
            format!("changes to table {name}; apply the change again"),
        ),
    })
}

/// By the replica that has most: a shard may have no leader just now.
fn live_bytes(view: &View<'_>, table: &v1::TableRecord) -> u64 {
    let of_shard =
        |shard: &v1::Shard| view.reports_of(shard.shard_id).map(|(_, report)| report.live_bytes).max();
    let shards = view.state.shards_of_table(table.table_id).filter_map(|record| record.shard.as_ref());
    shards.filter_map(of_shard).fold(0, u64::saturating_add)
}
