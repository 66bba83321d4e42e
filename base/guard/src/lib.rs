//! How stores, routers and proxies judge tickets by themselves (docs/operate/access-control.md).
//!
//! ```text
//! heartbeats, routers --Trust--> Guard --> a file, for a start without the control plane (`kept`)
//! a call --ticket--> Entrance --> Caller          refusals --> Guard --> the audit log
//! ```
//! Never: asks anybody before it answers; sees a user's secret; reads a clock. What a ticket opens says `undb-access`.

mod entrance;
mod kept;

pub use entrance::{Caller, Entrance, noting};

use parking_lot::{Mutex, RwLock};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Notify;
use undb_access::{Learned, Pass, Refusal, Refusals, Refused, UNKNOWN, Verifier, read_unverified};
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;

type Sink = Box<dyn Fn(Refusal<'_>) + Send + Sync>;

/// The last trust record of a process, and what it has refused.
pub struct Guard {
    /// Label of its metric.
    place: &'static str,
    // Leaf locks.
    verifier: RwLock<Verifier>,
    refusals: Mutex<Refusals>,
    /// Takes refusals instead of `refusals`.
    sink: Option<Sink>,
    generation: AtomicU64,
    learned: Notify,
}

impl Guard {
    /// Refuses every ticket until it has learned something. Refusals wait for [`Guard::take_refusals`].
    pub fn new(place: &'static str) -> Self {
        Self {
            place,
            verifier: RwLock::default(),
            refusals: Mutex::default(),
            sink: None,
            generation: AtomicU64::new(0),
            learned: Notify::new(),
        }
    }

    /// The same, for a process that writes to the audit log itself.
    pub fn telling(place: &'static str, sink: impl Fn(Refusal<'_>) + Send + Sync + 'static) -> Self {
        Self { sink: Some(Box::new(sink)), ..Self::new(place) }
    }

    /// Takes a record, unless it is older.
    pub fn learn(&self, trust: &v1::Trust) {
        let learned = self.verifier.write().learn(trust);
        if learned != Learned::Nothing {
            self.generation.fetch_add(1, Ordering::Release);
            self.learned.notify_one();
        }
    }

    /// Forgets a record of another cluster, as a file may be that has outlived its own. Else the old tickets would count for
    /// ever, and no new one.
    pub fn belong_to(&self, cluster_id: &str) {
        let mut verifier = self.verifier.write();
        if verifier.forget_unless_of(cluster_id) {
            self.generation.fetch_add(1, Ordering::Release);
            self.learned.notify_one();
        }
    }

    /// While this stays the same, so does every answer of [`Guard::check`]. Read it before the check.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// What it judges by now.
    pub fn verifier(&self) -> Verifier {
        self.verifier.read().clone()
    }

    /// Costs a signature. A ticket that is not proven to be ours is noted for the audit log; one that is over is not, since
    /// its holder logs in again and is judged there.
    pub fn verify(&self, ticket: &[u8], from: Option<IpAddr>) -> Result<Arc<Pass>, Refused> {
        let verifier = self.verifier();
        let is_foreign = || {
            let ours = verifier.trust(verifier.version()).map(|trust| trust.cluster_id);
            ours.is_some() && read_unverified(ticket).map(|ticket| ticket.cluster_id) != ours
        };
        let refused = match verifier.verify(ticket) {
            Ok(pass) => return Ok(Arc::new(pass)),
            Err(Refused::UnknownKey) if is_foreign() => Refused::Forged,
            Err(refused) => refused,
        };
        self.count(refused.word());
        match refused {
            Refused::Forged => {
                self.note_stranger(from, "show a ticket", "it is forged, or belongs to another cluster")
            }
            Refused::UnknownKey => {
                self.note_stranger(from, "show a ticket", "its signing key is not known here")
            }
            Refused::Expired | Refused::Withdrawn => {}
        }
        Err(refused)
    }

    /// Whether a ticket that was verified still counts.
    pub fn check(&self, pass: &Pass) -> Result<(), Refused> {
        let checked = self.verifier.read().check(pass);
        checked.inspect_err(|refused| self.count(refused.word()))
    }

    /// The answer to a user who asks for more than its ticket opens. `what` names no key.
    pub fn deny(&self, pass: &Pass, from: Option<IpAddr>, what: &str, why: &str) -> v1::Error {
        let v1::Ticket { tenant, subject, .. } = pass.ticket();
        self.count("denied");
        self.note(Refusal { tenant, who: subject, from, what, why });
        let message =
            format!("{subject} may not {what}: {why}; `undb access whoami` shows the caller's permissions");
        wire_error(ErrorCode::PermissionDenied, message)
    }

    /// Somebody was refused who has shown nothing that counts.
    pub fn note_stranger(&self, from: Option<IpAddr>, what: &str, why: &str) {
        self.note(Refusal { tenant: "", who: UNKNOWN, from, what, why });
    }

    /// What was refused since they were last taken.
    pub fn take_refusals(&self) -> Vec<v1::AuditEntry> {
        self.refusals.lock().take()
    }

    /// They could not be told.
    pub fn put_back(&self, entries: Vec<v1::AuditEntry>) {
        let mut refusals = self.refusals.lock();
        entries.into_iter().for_each(|entry| refusals.add(entry));
    }

    /// For the audit log.
    pub fn note(&self, refusal: Refusal<'_>) {
        match &self.sink {
            Some(sink) => sink(refusal),
            None => self.refusals.lock().note(refusal),
        }
    }

    fn count(&self, reason: &'static str) {
        metrics::counter!("undb_tickets_refused_total", "place" => self.place, "reason" => reason)
            .increment(1);
    }
}
