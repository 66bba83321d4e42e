//! Axes with round values and round times.

use super::{DAY_MS, HOUR_MS, MINUTE_MS};
use crate::web::view::units::{Unit, time};
use maud::{Markup, html};

/// This many time labels fit on a phone.
const TIME_TICKS_MAX: u64 = 6;
const DATE_TICKS_MAX: u64 = 4;

/// Returns two to five evenly spaced round values, from zero to at least `peak`.
pub(super) fn value_ticks(peak: f64, unit: Unit) -> Vec<f64> {
    let peak = peak.max(if unit == Unit::Cores { 0.01 } else { 4.0 });
    let scale = if unit.is_binary() { 1024_f64.powf(peak.log(1024.0).floor()) } else { 1.0 };
    let least = peak / scale / 4.0;
    let magnitude = 10_f64.powf(least.log10().floor());
    let factor = [1.0, 2.0, 2.5, 5.0].into_iter().find(|factor| factor * magnitude >= least).unwrap_or(10.0);
    let step = factor * magnitude * scale;
    (0..=(peak / step).ceil() as u32).map(|at| f64::from(at) * step).collect()
}

/// Renders the time labels below a plot.
pub(super) fn time_axis(from_ms: u64, span_ms: u64) -> Markup {
    let times = [1, 3, 5, 15, 30].map(|n| n * MINUTE_MS).into_iter().chain([1, 2, 3, 6].map(|n| n * HOUR_MS));
    let mut times = times.map(|step| (step, TIME_TICKS_MAX, "%H:%M"));
    let mut dates = [1, 2, 7, 14, 30].into_iter().map(|n| (n * DAY_MS, DATE_TICKS_MAX, "%b %-d"));
    let fits = |(step, ticks, _): &(u64, u64, &str)| span_ms / step <= *ticks;
    let (step, _, pattern) =
        times.find(fits).or_else(|| dates.find(fits)).unwrap_or((100 * DAY_MS, 0, "%b %Y"));
    let ticks = (from_ms.div_ceil(step)..).map(|n| n * step).take_while(|at| *at <= from_ms + span_ms);
    html! {
        @for at_ms in ticks {
            @let x = position((at_ms - from_ms) as f64 / span_ms.max(1) as f64);
            line.tick x1=(x) x2=(x) y1="100%" y2="103%" {}
            text.x x=(x) y="100%" dy="19" { (time(at_ms, pattern)) }
        }
    }
}

/// Formats a fraction of the plot as an SVG length.
pub(super) fn position(fraction: f64) -> String {
    format!("{:.2}%", fraction * 100.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_are_round_in_their_unit_and_cover_the_peak() {
        let labels =
            |peak, unit: Unit| value_ticks(peak, unit).iter().map(|v| unit.format(*v)).collect::<Vec<_>>();
        assert_eq!(labels(1_730.0, Unit::PerSecond), ["0/s", "500/s", "1k/s", "1.5k/s", "2k/s"]);
        assert_eq!(labels(5.5 * 1024.0 * 1024.0, Unit::Bytes), ["0 B", "2 MiB", "4 MiB", "6 MiB"]);
        assert_eq!(labels(0.0, Unit::Count), ["0", "1", "2", "3", "4"]);
    }
}
