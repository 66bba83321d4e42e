//! How many disruption leases there are, as metrics.

use super::shared::Control;
use undb_proto::v1::DisruptionPhase as Phase;

/// Keeps the gauges of leases; never returns.
pub(super) async fn keep(control: Control) {
    const PHASES: [(Phase, &str); 4] = [
        (Phase::Draining, "draining"),
        (Phase::SafeToStop, "safe_to_stop"),
        (Phase::Stopped, "stopped"),
        (Phase::CatchingUp, "catching_up"),
    ];
    metrics::gauge!("undb_control_gate_off").set(f64::from(u8::from(control.0.tuning.unsafe_gate_off)));
    let mut seen = control.0.meta.seen();
    loop {
        seen.borrow_and_update();
        let (state, now_ms) = (control.0.meta.state(), control.now().wall_ms);
        for (phase, name) in PHASES {
            let count = state.disruption_leases().filter(|l| l.phase() == phase).count();
            metrics::gauge!("undb_control_disruption_leases", "phase" => name).set(count as f64);
        }
        let expired = state.disruption_leases().filter(|l| l.expires_at_ms <= now_ms).count();
        metrics::gauge!("undb_control_disruption_leases_expired").set(expired as f64);
        // Keep-alives of metadata wake this too, every 2 s: a lease expires without any change.
        if seen.changed().await.is_err() {
            return;
        }
    }
}
