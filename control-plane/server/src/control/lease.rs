//! The lease of cluster control: asked for by all, held by one, renewed at a third of its time.
//!
//! The holder trusts it for less time than metadata grants: from before the request was sent. Fencing by
//! epoch makes even a wrong trust harmless; this only keeps two from answering for long. The epoch goes up
//! exactly when the owner changes.
//!
//! A process at the address of the holder takes over at once: the holder is dead or fenced. Any other waits
//! for the lease to end, and so does a holder that was displaced and lives: two processes with one address would
//! take it from each other for ever.

use crate::client::MetaClient;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use undb_proto::v1::{self, meta_command::Op};
use undb_runtime::{Concern, Concerns};

/// Who we are to metadata, and whether we hold it.
pub(super) struct Lease {
    /// New with every process, so that an owner that restarts has another epoch.
    owner: String,
    address: String,
    ttl: Duration,
    // Leaf lock.
    held: Mutex<Option<(u64, Instant)>>,
    epoch: watch::Sender<Option<u64>>,
    // Leaf lock. What stands in the way, but for another process that decides; empty: nothing.
    problem: Mutex<String>,
    /// Whoever held the lease before is gone, at whatever address it was.
    is_alone: AtomicBool,
    /// The lease is to expire, so that another process gets it.
    stands_back: AtomicBool,
}

impl Lease {
    pub fn new(address: String, ttl_ms: u64) -> Self {
        let owner = format!("{address}/{}", crate::running::unique_id());
        let ttl = Duration::from_millis(ttl_ms);
        let (held, epoch, problem) = (Mutex::default(), watch::Sender::default(), Mutex::default());
        let (is_alone, stands_back) = Default::default();
        Self { owner, address, ttl, held, epoch, problem, is_alone, stands_back }
    }

    /// Lets the lease expire once. This process asks for it again afterwards, in case no other has taken it.
    pub fn stand_back(&self) {
        self.stands_back.store(true, Ordering::Relaxed);
    }

    /// This process has the directory of the only metadata member, so no other one decides. Said before metadata serves.
    pub fn note_alone(&self) {
        self.is_alone.store(true, Ordering::Relaxed);
    }

    /// The address to ask with: at first that of the holder, where it is known to be gone.
    fn address_for(&self, epoch: u64, holder: &str) -> String {
        let takes_over = epoch == 0 && !holder.is_empty() && self.is_alone.load(Ordering::Relaxed);
        if takes_over { holder.to_owned() } else { self.address.clone() }
    }

    pub fn owner(&self) -> &str {
        &self.owner
    }

    pub fn address(&self) -> &str {
        &self.address
    }

    /// The epoch while the lease is held.
    pub fn held(&self) -> Option<u64> {
        let held = *self.held.lock();
        held.filter(|(_, until)| Instant::now() < *until).map(|(epoch, _)| epoch)
    }

    /// For how long it is held without a renewal.
    pub fn left(&self) -> Duration {
        let held = *self.held.lock();
        held.map_or(Duration::ZERO, |(_, until)| until.saturating_duration_since(Instant::now()))
    }

    /// Why this process does not decide, for a person.
    pub fn why_not(&self) -> String {
        match &self.problem.lock()[..] {
            "" => "this process does not hold the control lease".into(),
            problem => format!("this process does not hold the control lease: {problem}"),
        }
    }

    /// True when that is news.
    fn note_problem(&self, problem: String) -> bool {
        let mut known = self.problem.lock();
        let is_new = *known != problem;
        *known = problem;
        is_new
    }

    /// Another process at this address has taken the lease since this one held it by `epoch`.
    fn is_displaced(&self, epoch: u64, now: &v1::ControlLease, now_ms: u64) -> bool {
        let other = now.epoch > epoch && now.owner != self.owner && now.address == self.address;
        epoch > 0 && other && now_ms < now.expires_at_ms
    }

    /// Follows who holds it: our epoch, or nobody of us.
    pub fn epochs(&self) -> watch::Receiver<Option<u64>> {
        self.epoch.subscribe()
    }

    fn set(&self, held: Option<(u64, Instant)>) {
        *self.held.lock() = held;
        let epoch = held.map(|(epoch, _)| epoch);
        let changed = self.epoch.send_if_modified(|known| std::mem::replace(known, epoch) != epoch);
        if changed {
            match epoch {
                Some(epoch) => tracing::info!(epoch, "control lease acquired"),
                None => tracing::warn!("control lease lost"),
            }
            metrics::gauge!("undb_control_lease_held").set(f64::from(u8::from(epoch.is_some())));
        }
    }
}

/// Acquires and renews; never returns. The others ask as often as the holder, which is how a takeover
/// begins.
pub(super) async fn keep(
    lease: &Lease,
    meta: &MetaClient,
    now_ms: impl Fn() -> u64,
    takeover_due: impl Fn() -> Option<u64>,
) {
    meta.ready().await;
    let mut last_epoch = 0;
    loop {
        if lease.stands_back.swap(false, Ordering::Relaxed) {
            lease.set(None);
            tokio::time::sleep(2 * lease.ttl).await;
        }
        if lease.is_displaced(last_epoch, meta.state().control_lease(), now_ms()) {
            let problem = format!(
                "another control process uses the same address {}; give each process its own `advertise` \
                 address",
                lease.address
            );
            if lease.note_problem(problem.clone()) {
                tracing::error!(problem, in_status = true, "control lease taken by another process");
            }
            Concerns::of_process().note(Concern::warning("shared address", problem), lease.ttl);
            lease.set(None);
            tokio::time::sleep(lease.ttl / 3).await;
            continue;
        }
        let address = lease.address_for(last_epoch, &meta.state().control_lease().address);
        let is_own = address == lease.address;
        let acquire = v1::AcquireControlLease {
            owner: lease.owner.clone(),
            address,
            ttl_ms: u64::try_from(lease.ttl.as_millis()).unwrap_or(u64::MAX),
        };
        let op = match takeover_due() {
            Some(epoch) => Op::TakeControlLease(v1::TakeControlLease { epoch, acquire: Some(acquire) }),
            None => Op::AcquireControlLease(acquire),
        };
        let asked = Instant::now();
        match meta.propose(0, op).await {
            Ok(result) => {
                let epoch = result.control_lease.map_or(0, |l| l.epoch);
                last_epoch = epoch;
                lease.note_problem(String::new());
                lease.set(Some((epoch, asked + lease.ttl)));
                if !is_own {
                    continue; // Everybody is sent to the address in the lease.
                }
            }
            Err(error) => {
                let other = error.code() == v1::ErrorCode::Conflict;
                lease.note_problem(if other { String::new() } else { error.to_string() });
                // CONFLICT: somebody else holds it. Otherwise ours runs until its time is over.
                if other || lease.held().is_none() {
                    lease.set(None);
                }
                tracing::debug!(%error, "control lease not granted");
            }
        }
        tokio::time::sleep(lease.ttl / 3).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_displaced_owner_waits_for_the_end_of_the_lease_of_the_other_one_at_its_address() {
        let lease = Lease::new("a:1".into(), 10_000);
        let other = v1::ControlLease {
            epoch: 6,
            owner: "a:1/other".into(),
            address: "a:1".into(),
            expires_at_ms: 100,
        };
        assert!(lease.is_displaced(5, &other, 99));
        assert!(!lease.is_displaced(5, &other, 100), "it has ended");
        assert!(
            !lease.is_displaced(0, &other, 99),
            "a process that begins takes over from a dead one at once"
        );
        let renewed = v1::ControlLease { epoch: 5, owner: lease.owner().into(), ..other.clone() };
        assert!(!lease.is_displaced(5, &renewed, 99));
        assert!(!lease.is_displaced(5, &v1::ControlLease { address: "b:1".into(), ..other }, 99));
    }

    #[test]
    fn who_cannot_hold_the_lease_says_what_metadata_answered() {
        let lease = Lease::new("a:1".into(), 10_000);
        assert_eq!(lease.why_not(), "this process does not hold the control lease");
        assert!(
            lease.note_problem("the disk is full".into()) && !lease.note_problem("the disk is full".into())
        );
        assert!(lease.why_not().ends_with(": the disk is full"));
    }
}
