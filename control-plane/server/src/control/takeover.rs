//! Moves the control lease away from a holder that is cut off from the stores, in either direction.
//!
//! A store calls a standby only after a call to the holder has failed, and is then redirected to the holder. A store that
//! keeps returning can therefore reach this process, but not the holder. The holder could not decide this itself, because to
//! it those stores look dead, and it must keep the lease when they are.
//!
//! A holder that hears stores but cannot call them knows that they are alive, so it lets its lease expire.
//!
//! If most stores can reach a standby but not the holder for 20 seconds (`tuning.disconnected_ms`), the standby takes the
//! lease over. The stores' `control` setting must include the standby. A holder that cannot call any store lets its lease
//! expire, at most once in ten minutes.

use super::duty::{cannot_call, heard_stores};
use super::shared::Control;
use std::collections::HashMap;
use std::time::Duration;
use undb_proto::v1;

/// A store that has not called for this long has reached the holder. It covers the timeouts of several calls.
const GAP_MS_MAX: u64 = 10_000;
/// A process takes over at most once in this many times `disconnected_ms`, in case every holder is merely overloaded.
const COOLDOWN_FACTOR: u64 = 30;
/// The holder calls some stores this many times in `disconnected_ms`, and yields if none of the calls is answered.
const FAILED_ROUNDS_MAX: u32 = 4;
/// It is also the timeout of those calls, which must be long enough for a busy store.
const CALL_INTERVAL_MIN: Duration = Duration::from_secs(5);

/// The stores that this process keeps redirecting to the holder of one lease epoch.
#[derive(Default)]
pub(super) struct Redirects {
    epoch: u64,
    /// The first and the last time of each store's current series of redirects.
    series: HashMap<u64, (u64, u64)>,
    next_takeover_ms: u64,
}

impl Redirects {
    fn record(&mut self, epoch: u64, store_id: u64, now_ms: u64) {
        if std::mem::replace(&mut self.epoch, epoch) != epoch {
            self.series.clear();
        }
        let (first_ms, last_ms) = self.series.entry(store_id).or_insert((now_ms, now_ms));
        if now_ms.saturating_sub(*last_ms) > GAP_MS_MAX {
            *first_ms = now_ms;
        }
        *last_ms = now_ms;
    }

    /// Returns the epoch to end, if most of the `stores` have been redirected for `patience_ms`.
    fn due(&mut self, stores: usize, patience_ms: u64, now_ms: u64) -> Option<u64> {
        self.series.retain(|_, (_, last_ms)| now_ms.saturating_sub(*last_ms) <= GAP_MS_MAX);
        let cut_off = self
            .series
            .values()
            .filter(|(first_ms, last_ms)| last_ms.saturating_sub(*first_ms) >= patience_ms);
        (cut_off.count() * 2 > stores && now_ms >= self.next_takeover_ms).then(|| {
            self.next_takeover_ms = now_ms.saturating_add(patience_ms.saturating_mul(COOLDOWN_FACTOR));
            self.epoch
        })
    }
}

impl Control {
    /// Returns the epoch of this process's lease, or records that the store is redirected.
    pub(super) fn owned_or_redirect(&self, store_id: u64) -> Result<u64, v1::Error> {
        self.owned().map_err(|(error, _)| {
            let state = self.0.meta.state();
            let lease = state.control_lease();
            // While the metadata is down, the lease expires and every process refuses the stores.
            if self.now().wall_ms < lease.expires_at_ms && state.store(store_id).is_some() {
                self.0.redirects.lock().record(lease.epoch, store_id, self.monotonic_ms());
            }
            error
        })
    }

    /// Returns the epoch of the lease that this process should take over now.
    pub(super) fn takeover_due(&self) -> Option<u64> {
        let state = Some(self.0.meta.state()).filter(|state| state.is_serving())?;
        let stores = state.stores().filter(super::duty::is_expected).count();
        let epoch =
            self.0.redirects.lock().due(stores, self.0.tuning.disconnected_ms, self.monotonic_ms())?;
        let holder = &state.control_lease().address;
        tracing::warn!(holder, "most stores cannot reach the holder of the control lease; taking it over");
        Some(epoch)
    }
}

/// Gives a standby the chance to take over while this process holds the lease and cannot call any store. It never returns.
pub(super) async fn yield_if_cut_off(control: Control) {
    let patience = Duration::from_millis(control.0.tuning.disconnected_ms);
    let (interval, mut failed_rounds) = ((patience / FAILED_ROUNDS_MAX).max(CALL_INTERVAL_MIN), 0);
    for round in 0..usize::MAX {
        let is_cut_off = async {
            let Some(lease) = control.0.lease.held() else { return false };
            let (heard, _) = control.view(&control.0.meta.state(), heard_stores);
            cannot_call(&control, lease, &heard, round, interval).await
        };
        let (is_cut_off, ()) = tokio::join!(is_cut_off, tokio::time::sleep(interval));
        failed_rounds = if is_cut_off { failed_rounds + 1 } else { 0 };
        if failed_rounds >= FAILED_ROUNDS_MAX {
            tracing::error!(
                "the holder of the control lease cannot call any store, and lets the lease expire; check the stores' \
                 `advertise` settings and the network"
            );
            control.0.lease.stand_back();
            tokio::time::sleep(patience.saturating_mul(COOLDOWN_FACTOR as u32)).await;
            failed_rounds = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds at which a takeover is due, if `cut_off` of four stores are redirected at this interval.
    fn takeovers(cut_off: u64, interval_s: usize, epoch_at: fn(u64) -> u64) -> Vec<u64> {
        let mut redirects = Redirects::default();
        let is_due = |second: &u64| {
            (0..cut_off).for_each(|store| redirects.record(epoch_at(*second), store, second * 1000));
            redirects.due(4, 20_000, second * 1000).is_some()
        };
        (0..700).step_by(interval_s).filter(is_due).collect()
    }

    #[test]
    fn a_takeover_needs_a_majority_that_keeps_failing_to_reach_one_holder() {
        assert_eq!(takeovers(3, 5, |_| 1), [20, 620]);
        assert!(takeovers(2, 5, |_| 1).is_empty(), "half of the stores reach the holder");
        assert!(takeovers(4, 15, |_| 1).is_empty(), "the stores reach the holder in between");
        assert!(takeovers(4, 5, |second| second / 15).is_empty(), "each new holder gets the full time");
    }
}
