//! What rules have stopped lately anywhere in the cluster, and what a person can do about each, for `undb status`. Pure.
//!
//! ```text
//! stores --heartbeats--------------------+
//! clients --after a digest--> routers ---+--> the holder of the control lease <--asked for a status-- other workers
//! ```
//! One entry for each place and rule, however many processes there are. It goes with this process, so `health` also records
//! events. The lines give no counts, because a report that is sent again cannot be told from a new one.

use std::collections::BTreeMap;
use undb_meta::plan::{Held, Subject};
use undb_proto::v1::{self, Place, Rule};

/// The same is held by plan after plan, and counts again only after it was not for so long.
const SAME_MS: u64 = 60_000;
pub(super) const SHOWN_MS: u64 = 3600 * 1000;
/// What is still blocked is reported again within this time.
pub(super) const RECENT_MS: u64 = 30_000;

/// Times are of the monotonic clock.
#[derive(Default)]
pub(super) struct Stopped {
    last_ms: BTreeMap<(Rule, Subject), u64>,
    swept_ms: u64,
    by_rule: BTreeMap<(Place, Rule), Latest>,
}

#[derive(Default)]
struct Latest {
    count: u64,
    at_ms: u64,
    what: String,
}

impl Stopped {
    /// Of this process. True when it is not the same as a moment ago.
    pub fn note(&mut self, held: Held, now_ms: u64) -> bool {
        let is_recent = |at_ms: u64| now_ms.saturating_sub(at_ms) < SAME_MS;
        if !is_recent(self.swept_ms) {
            self.last_ms.retain(|_, at_ms| is_recent(*at_ms));
            self.swept_ms = now_ms;
        }
        let is_new = !self.last_ms.insert((held.rule, held.subject), now_ms).is_some_and(is_recent);
        let (place, rule, count) = (Place::Control as i32, held.rule as i32, u64::from(is_new));
        self.add(&v1::Intercepted { place, rule, count, what: held.what, ms_ago: 0 }, now_ms);
        is_new
    }

    /// What has just been reported.
    pub fn add(&mut self, news: &v1::Intercepted, now_ms: u64) {
        let latest = self.by_rule.entry((news.place(), news.rule())).or_default();
        let count = latest.count.saturating_add(news.count);
        *latest = Latest { count, at_ms: now_ms, what: news.what.clone() };
    }

    /// Of the last hour.
    pub fn entries(&self, now_ms: u64) -> Vec<v1::Intercepted> {
        let entry = |((place, rule), latest): (&(Place, Rule), &Latest)| v1::Intercepted {
            place: *place as i32,
            rule: *rule as i32,
            count: latest.count,
            what: latest.what.clone(),
            ms_ago: now_ms.saturating_sub(latest.at_ms),
        };
        self.by_rule.iter().map(entry).filter(|entry| entry.ms_ago < SHOWN_MS).collect()
    }

    /// Returns the latest entry of each place and rule within the given time, including those of the other workers.
    pub fn merged(
        &self,
        of_workers: &[v1::Intercepted],
        now_ms: u64,
        within_ms: u64,
    ) -> Vec<v1::Intercepted> {
        let mut all = self.entries(now_ms);
        all.extend_from_slice(of_workers);
        all.retain(|entry| entry.ms_ago < within_ms);
        all.sort_by_key(|entry| (entry.place, entry.rule, entry.ms_ago));
        all.dedup_by_key(|entry| (entry.place, entry.rule));
        all
    }

    /// Returns a line for each entry of [`Self::merged`].
    pub fn lines(&self, of_workers: &[v1::Intercepted], now_ms: u64, within_ms: u64) -> Vec<String> {
        self.merged(of_workers, now_ms, within_ms).iter().map(line).collect()
    }
}

fn line(entry: &v1::Intercepted) -> String {
    let (place, rule, last) = (entry.place(), entry.rule(), ago(entry.ms_ago, 0));
    let said = format!("{} ({}, {last}): {}", rule.name(), place.name(), entry.what);
    match advice(place, rule) {
        Some(advice) => format!("{said}. {advice}"),
        None => said,
    }
}

/// How a person lets it through; or why nobody can, and what to do instead. None: the refusal says it.
fn advice(place: Place, rule: Rule) -> Option<&'static str> {
    let is_route = matches!(place, Place::Router | Place::Client);
    Some(match rule {
        Rule::Unspecified | Rule::OneCopy | Rule::QuotaBelowUse => return None,
        Rule::Frozen | Rule::Steady | Rule::ManyGone => "To unblock it, run `undb mode lively --reason WHY`",
        Rule::ManySilent => {
            "Check the network; if the stores are really lost, run `undb allow many_silent --reason WHY`"
        }
        Rule::TooLarge if is_route => {
            "The route is accepted when the stores confirm it; if they are permanently lost, run `undb \
             allow too_large --table NAME --reason WHY`"
        }
        Rule::TooLarge => {
            "It continues in the next minute, or immediately after `undb allow too_large --reason WHY`"
        }
        Rule::EmptiesTable if is_route => {
            "If metadata has lost the table, see docs/operate/disaster-recovery.md. If the table should be \
             gone, run `undb allow empties_table --table NAME --reason WHY`"
        }
        Rule::EmptiesTable => {
            "The change would lose the table's data; to start with an empty table, delete it and apply it \
             again"
        }
        Rule::GoesBack => {
            "The newer state is kept, and the outdated process catches up. If this persists, metadata may \
             be an old copy: see docs/operate/disaster-recovery.md"
        }
        Rule::Hole => {
            "Some keys would belong to no shard or to two shards, so the last good ranges are kept; check \
             the table with `undb explain`"
        }
        Rule::LastCopy | Rule::NoQuorum => {
            "The change proceeds when enough other replicas are available; bring stores back, or add stores"
        }
        Rule::UnfinishedTransactions => {
            "It continues when that shard is available. If the shard is permanently lost, recover it, or run `undb \
             allow unfinished_transactions --table NAME --reason WHY` for the deleted table"
        }
        Rule::LaggingLeader => "The change proceeds when that replica has caught up",
        Rule::TakenAddress => "Two processes must not run as the same store; stop the wrong one",
        Rule::OldOrder => {
            "The command came from a replaced control process, and the current one decides again; if this \
             persists, stop the old control process"
        }
        Rule::OtherStore => "The sender has an outdated address, and learns the new one automatically",
        Rule::OtherCluster => {
            "Check the sender's endpoint; to connect it to a different cluster, restart it without its cache"
        }
        Rule::LostLog => "The replica could undo acknowledged writes; cluster control recreates it",
        Rule::FullDisk => {
            "The remaining space is reserved for Raft votes and deletes; writes resume when space is freed"
        }
        Rule::NoRouter | Rule::SilentRouter => {
            "This clears when the router answers; check that `undb run router` is running"
        }
        Rule::SilentStore => "Other replicas are used meanwhile; this clears when the store answers",
    })
}

pub(super) fn ago(now_ms: u64, at_ms: u64) -> String {
    format!("{} ago", super::health::problem::span(now_ms.saturating_sub(at_ms)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(id: u64) -> Held {
        Held { rule: Rule::Frozen, subject: Subject::Shard(id), what: format!("shard {id}") }
    }

    #[test]
    fn what_every_plan_holds_counts_once_and_is_shown_for_an_hour() {
        let mut stopped = Stopped::default();
        let new = (0..200).filter(|second| stopped.note(held(1), second * 1000)).count();
        assert_eq!((new, stopped.note(held(2), 200_000)), (1, true));
        assert_eq!(
            stopped.lines(&[], 205_000, RECENT_MS),
            ["frozen (control, 5 s ago): shard 2. To unblock it, run \
                 `undb mode lively --reason WHY`"]
        );
        assert!(stopped.lines(&[], 200_000 + RECENT_MS, RECENT_MS).is_empty());
        assert_eq!(stopped.lines(&[], 200_000 + RECENT_MS, SHOWN_MS).len(), 1);
        assert!(stopped.lines(&[], 200_000 + SHOWN_MS, SHOWN_MS).is_empty());
    }

    #[test]
    fn workers_add_up_to_one_line_and_each_place_has_its_own_with_its_own_advice() {
        let (mut holder, mut worker) = (Stopped::default(), Stopped::default());
        holder.note(held(1), 1000);
        worker.note(held(2), 70_000);
        let (place, rule) = (Place::Router as i32, Rule::TooLarge as i32);
        for count in [1, 0] {
            holder.add(&v1::Intercepted { place, rule, count, what: "table t".into(), ms_ago: 0 }, 9000);
        }
        let lines = holder.lines(&worker.entries(72_000), 9000, SHOWN_MS);
        assert_eq!(lines.len(), 2);
        assert!(lines[0].starts_with("frozen (control, 2 s ago): shard 2"), "{lines:?}");
        assert!(
            lines[1].starts_with("too_large (router, 0 s ago)") && lines[1].contains("--table"),
            "{lines:?}"
        );
    }
}
