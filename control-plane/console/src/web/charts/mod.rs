//! Charts as inline SVG.
//!
//! Labels are positioned in percent, and only the marks are stretched, so text keeps its size at every width. The script
//! builds tooltips from `data-` attributes.

mod axes;
pub(super) mod heat;
pub(super) mod line;

use super::params::Params;
use super::problem::Problem;
use super::view::parts::switch;
use maud::Markup;

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

const RANGES: [(&str, u64); 7] = [
    ("15m", 15 * MINUTE_MS),
    ("1h", HOUR_MS),
    ("6h", 6 * HOUR_MS),
    ("24h", DAY_MS),
    ("7d", 7 * DAY_MS),
    ("28d", 28 * DAY_MS),
    ("400d", 400 * DAY_MS),
];

/// The time that the charts of a page cover, from the `range` parameter.
pub(super) struct TimeRange {
    pub span_ms: u64,
    /// The links to the other ranges.
    pub switch: Markup,
}

impl TimeRange {
    pub fn of_history(params: &Params) -> Result<Self, Problem> {
        Self::among(params, &RANGES)
    }

    /// Heat maps are kept for 8 days.
    pub fn of_heat_map(params: &Params) -> Result<Self, Problem> {
        Self::among(params, &RANGES[..5])
    }

    fn among(params: &Params, ranges: &[(&str, u64)]) -> Result<Self, Problem> {
        let names: Vec<&str> = ranges.iter().map(|range| range.0).collect();
        let at = params.choice("range", &names)?.unwrap_or(1);
        let choices: Vec<(&str, &str)> = names.iter().map(|name| (*name, *name)).collect();
        Ok(Self { span_ms: ranges[at].1, switch: switch(params, "range", &choices, at) })
    }
}
