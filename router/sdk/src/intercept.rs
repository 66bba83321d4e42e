//! What rules have stopped in this client, and what a person has let through (docs/concepts/safety-checks.md).
//!
//! The digests of a router bring the passes. What was stopped is reported to the router at once, because the client may exit soon.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;
use undb_access::Stops;
use undb_proto::v1::{self, Place, Rule};

/// A pass counts only while a router repeats it, so the client's clock does not matter.
const PASSES_LAST: Duration = Duration::from_secs(35);

/// Of one client. Both are leaf locks.
#[derive(Debug, Default)]
pub(crate) struct Intercepts {
    pub stops: Mutex<Stops>,
    /// Notified for each new stop.
    pub noted: tokio::sync::Notify,
    passes: Mutex<Option<(Instant, Vec<v1::Pass>)>>,
}

impl Intercepts {
    /// Counts a change that a rule has stopped.
    pub fn note(&self, rule: Rule, what: &str) {
        metrics::counter!("undb_intercepted_changes_total", "place" => "client", "rule" => rule.name())
            .increment(1);
        self.stops.lock().note(Place::Client, rule, what);
        self.noted.notify_one();
    }

    /// These are the passes from now on. Returns the tables of those that are new.
    pub fn take_passes(&self, passes: Vec<v1::Pass>) -> Vec<String> {
        let is_new = |pass: &&v1::Pass| !self.lets_through(pass.rule(), &pass.route_of);
        let tables = passes.iter().filter(is_new).map(|pass| pass.route_of.clone()).collect();
        *self.passes.lock() = Some((Instant::now(), passes));
        tables
    }

    /// True when a person has said that this rule is not to hold the route of this table.
    pub fn lets_through(&self, rule: Rule, table: &str) -> bool {
        let fits = |pass: &v1::Pass| pass.rule() == rule && pass.route_of == table;
        let known = self.passes.lock();
        known.as_ref().is_some_and(|(at, passes)| at.elapsed() < PASSES_LAST && passes.iter().any(fits))
    }
}
