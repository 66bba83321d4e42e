//! The way into the audit log, for every role of the control plane.
//!
//! An act is written before its caller gets the answer. Refusals are counted here and written once a second, so a stranger
//! costs metadata one small command a second at most. What metadata does not take waits in memory, bounded: also in the first
//! moments of a cluster, until its level allows the log.

use crate::client::MetaClient;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tonic::service::Interceptor;
use undb_access::{REFUSALS_MAX, Refusal, Refusals};
use undb_proto::v1::{self, meta_command::Op};
use undb_runtime::{CallCheck, Tasks};

const WRITE_EVERY: Duration = Duration::from_secs(1);
const ACT_WITHIN: Duration = Duration::from_secs(5);
const WAITING_ACTS_MAX: usize = 1000;
/// A user makes an act wait by hanging up. So many may be of one tenant, and so much room is left to administrators.
const WAITING_SHARE: usize = 100;

/// How a process reaches metadata.
#[tonic::async_trait]
pub(crate) trait Sink: Send + Sync + 'static {
    /// True when it is worth a try.
    fn is_open(&self) -> bool;
    async fn note(&self, op: Op) -> Result<(), String>;
}

#[tonic::async_trait]
impl Sink for MetaClient {
    fn is_open(&self) -> bool {
        let is_following = self.seen().borrow().following;
        is_following && self.state().is_serving()
    }

    async fn note(&self, op: Op) -> Result<(), String> {
        self.propose(0, op).await.map(drop).map_err(|error| error.to_string())
    }
}

/// Clones are the same.
#[derive(Clone)]
pub(crate) struct Audit(Arc<Inner>);

struct Inner {
    place: &'static str,
    sink: Box<dyn Sink>,
    // Leaf lock.
    refusals: Mutex<Refusals>,
    // Leaf lock.
    waiting_acts: Mutex<VecDeque<v1::AuditEntry>>,
    // Held by whoever takes acts off that queue.
    writes_waiting: tokio::sync::Mutex<()>,
}

impl Audit {
    /// `place` stands in every entry that names no other.
    pub fn start(place: &'static str, sink: impl Sink, tasks: &Tasks) -> Self {
        let inner = Inner {
            place,
            sink: Box::new(sink),
            refusals: Mutex::default(),
            waiting_acts: Mutex::default(),
            writes_waiting: tokio::sync::Mutex::default(),
        };
        let audit = Self(Arc::new(inner));
        tasks.spawn_until_end("audit", audit.clone().keep());
        audit
    }

    pub fn refuse(&self, refusal: Refusal<'_>) {
        self.0.refusals.lock().note(refusal);
    }

    /// `check`, with its refusals written down.
    pub fn noting(&self, check: &CallCheck) -> impl Interceptor + Clone + use<> {
        let audit = self.clone();
        undb_guard::noting(check.clone(), move |refusal| audit.refuse(refusal))
    }

    /// An act that has failed. It is counted among the refusals, since the operator repeats what fails.
    pub fn failed(&self, entry: v1::AuditEntry, result: String) {
        self.0.refusals.lock().add(v1::AuditEntry { result, ..entry });
    }

    /// What another process has refused.
    pub fn tell(&self, place: &str, refusals: &[v1::AuditEntry]) {
        for entry in refusals.iter().take(REFUSALS_MAX) {
            self.0.refusals.lock().add(v1::AuditEntry { place: place.into(), ..entry.clone() });
        }
    }

    /// Before the act is begun.
    pub fn begin(&self, entry: v1::AuditEntry) -> Act {
        let result = "not known: the call has ended before its answer".into();
        Act { audit: self.clone(), entry: Some(v1::AuditEntry { result, ..entry }) }
    }

    async fn keep(self) {
        loop {
            tokio::time::sleep(WRITE_EVERY).await;
            if !self.0.sink.is_open() {
                continue;
            }
            let refusals = self.0.refusals.lock().take();
            if !refusals.is_empty() && !self.write(refusals.clone()).await {
                refusals.into_iter().for_each(|entry| self.0.refusals.lock().add(entry));
            }
            self.write_waiting().await;
        }
    }

    /// True when the acts that waited are written. They go before any later one: the order of acts matters.
    async fn write_waiting(&self) -> bool {
        let _turn = self.0.writes_waiting.lock().await;
        // Not those that come meanwhile, of which there may be no end.
        let waiting = Vec::from(self.0.waiting_acts.lock().clone());
        for acts in waiting.chunks(REFUSALS_MAX) {
            if !self.write(acts.to_vec()).await {
                return false;
            }
            self.0.waiting_acts.lock().drain(..acts.len());
        }
        true
    }

    async fn write(&self, entries: Vec<v1::AuditEntry>) -> bool {
        let mut entries: Vec<_> = entries.into_iter().map(undb_access::cut).collect();
        for entry in entries.iter_mut().filter(|entry| entry.place.is_empty()) {
            entry.place = self.0.place.into();
        }
        let written = self.0.sink.note(Op::NoteAudit(v1::NoteAudit { entries })).await;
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
        let Some(entry) = &mut self.entry else { return };
        entry.result = result;
        let (entry, audit) = (entry.clone(), self.audit.clone());
        let written = async { audit.write_waiting().await && audit.write(vec![entry.clone()]).await };
        if audit.0.sink.is_open() && tokio::time::timeout(ACT_WITHIN, written).await == Ok(true) {
            self.entry = None;
            log(&entry);
        }
    }

    pub fn failed(mut self, result: String) {
        if let Some(entry) = self.entry.take() {
            self.audit.failed(entry, result);
        }
    }

    pub fn changed_nothing(mut self) {
        self.entry = None;
    }
}

impl Drop for Act {
    fn drop(&mut self) {
        let Some(entry) = self.entry.take().map(undb_access::cut) else { return };
        log(&entry);
        let mut waiting = self.audit.0.waiting_acts.lock();
        if has_room(&waiting, &entry.tenant) {
            waiting.push_back(entry);
        }
    }
}

/// `tenant` is empty for administrators.
fn has_room(waiting: &VecDeque<v1::AuditEntry>, tenant: &str) -> bool {
    if tenant.is_empty() {
        return waiting.len() < WAITING_ACTS_MAX;
    }
    let own = waiting.iter().filter(|entry| entry.tenant == tenant).count();
    own < WAITING_SHARE && waiting.len() < WAITING_ACTS_MAX - WAITING_SHARE
}

/// The log of the process has every act too: that of metadata is bounded, and this process may end before it is written.
fn log(entry: &v1::AuditEntry) {
    let v1::AuditEntry { who, from, what, result, .. } = undb_access::cut(entry.clone());
    tracing::info!(who, from, what, result, "administrative act");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_who_hang_up_leave_room_for_the_acts_of_others() {
        let mut waiting = VecDeque::new();
        let mut flood = |tenant: &str| {
            let before = waiting.len();
            while has_room(&waiting, tenant) {
                waiting.push_back(v1::AuditEntry { tenant: tenant.into(), ..Default::default() });
            }
            waiting.len() - before
        };
        assert_eq!((flood("loud"), flood("quiet")), (WAITING_SHARE, WAITING_SHARE));
        (0..20).for_each(|n| _ = flood(&format!("tenant-{n}")));
        assert_eq!(flood(""), WAITING_SHARE);
    }
}
