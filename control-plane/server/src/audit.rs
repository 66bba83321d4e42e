//! The way into the audit log, for every role of the control plane.
//!
//! An act is written before its caller gets the answer. Refusals are counted here and written once a second, so a stranger
//! costs metadata one small command a second at most. What metadata does not take waits in memory, bounded.

use crate::client::MetaClient;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use undb_access::{REFUSALS_MAX, Refusal, Refusals};
use undb_proto::v1::{self, meta_command::Op};
use undb_runtime::Tasks;

const WRITE_EVERY: Duration = Duration::from_secs(1);
const ACT_WITHIN: Duration = Duration::from_secs(5);
const WAITING_ACTS_MAX: usize = 1000;

/// Clones are the same.
#[derive(Clone)]
pub(crate) struct Audit(Arc<Inner>);

struct Inner {
    place: &'static str,
    meta: MetaClient,
    // Leaf lock.
    refusals: Mutex<Refusals>,
    // Leaf lock.
    waiting_acts: Mutex<VecDeque<v1::AuditEntry>>,
}

impl Audit {
    /// `place` stands in every entry that names no other.
    pub fn start(place: &'static str, meta: MetaClient, tasks: &Tasks) -> Self {
        let inner = Inner { place, meta, refusals: Mutex::default(), waiting_acts: Mutex::default() };
        let audit = Self(Arc::new(inner));
        tasks.spawn_until_end("audit", audit.clone().keep());
        audit
    }

    pub fn refuse(&self, refusal: Refusal<'_>) {
        self.0.refusals.lock().note(refusal);
    }

    /// What another process has refused.
    pub fn tell(&self, place: &str, refusals: &[v1::AuditEntry]) {
        for entry in refusals.iter().take(REFUSALS_MAX) {
            self.0.refusals.lock().add(v1::AuditEntry { place: place.into(), ..entry.clone() });
        }
    }

    /// Before the act is begun.
    pub fn begin(&self, entry: v1::AuditEntry) -> Act {
        let result = "not known: the caller has left before the answer".into();
        Act { audit: self.clone(), entry: Some(v1::AuditEntry { result, ..entry }) }
    }

    async fn keep(self) {
        loop {
            tokio::time::sleep(WRITE_EVERY).await;
            let is_following = self.0.meta.seen().borrow().following;
            if !is_following {
                continue;
            }
            let refusals = self.0.refusals.lock().take();
            if !self.0.meta.state().uses_access() {
                continue;
            }
            if !refusals.is_empty() && !self.write(refusals.clone()).await {
                refusals.into_iter().for_each(|entry| self.0.refusals.lock().add(entry));
            }
            let acts: Vec<_> = self.0.waiting_acts.lock().iter().take(REFUSALS_MAX).cloned().collect();
            let len = acts.len();
            if len > 0 && self.write(acts).await {
                self.0.waiting_acts.lock().drain(..len);
            }
        }
    }

    async fn write(&self, entries: Vec<v1::AuditEntry>) -> bool {
        let mut entries: Vec<_> = entries.into_iter().map(undb_access::cut).collect();
        for entry in entries.iter_mut().filter(|entry| entry.place.is_empty()) {
            entry.place = self.0.place.into();
        }
        let written = self.0.meta.propose(0, Op::NoteAudit(v1::NoteAudit { entries })).await;
        if let Err(error) = &written {
            metrics::counter!("undb_audit_write_failures_total").increment(1);
            tracing::debug!(%error, "audit log not written");
        }
        written.is_ok()
    }
}

/// An act under way. One that is dropped is written too: nobody escapes the log by hanging up.
pub(crate) struct Act {
    audit: Audit,
    entry: Option<v1::AuditEntry>,
}

impl Act {
    pub async fn done(mut self, result: String) {
        // The first tenant begins the log, and this process may not have heard of it yet.
        let is_on = self.audit.0.meta.state().uses_access();
        let Some(entry) =
            self.entry.as_mut().filter(|entry| is_on || entry.what.starts_with("apply tenant "))
        else {
            return;
        };
        entry.result = result;
        if tokio::time::timeout(ACT_WITHIN, self.audit.write(vec![entry.clone()])).await == Ok(true) {
            self.entry = None;
        }
    }

    /// Counted among the refusals, since the operator repeats what fails.
    pub fn failed(mut self, result: String) {
        if let Some(entry) = self.entry.take() {
            self.audit.0.refusals.lock().add(v1::AuditEntry { result, ..entry });
        }
    }

    pub fn changed_nothing(mut self) {
        self.entry = None;
    }
}

impl Drop for Act {
    fn drop(&mut self) {
        let Some(entry) = self.entry.take().filter(|_| self.audit.0.meta.state().uses_access()) else {
            return;
        };
        let entry = undb_access::cut(entry);
        // The log of the process has it, should the process end before metadata does.
        tracing::warn!(who = entry.who, what = entry.what, "an act waits to be written to the audit log");
        let mut waiting = self.audit.0.waiting_acts.lock();
        if waiting.len() < WAITING_ACTS_MAX {
            waiting.push_back(entry);
        }
    }
}
