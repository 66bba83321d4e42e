//! Numbers, durations and times as text. Times are in UTC.

use chrono::DateTime;
use std::time::Duration;

/// Stands for a figure that was not measured.
pub(in crate::web) const UNKNOWN: &str = "–";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::web) enum Unit {
    Bytes,
    BytesPerSecond,
    PerSecond,
    Count,
    Cores,
}

impl Unit {
    pub fn is_binary(self) -> bool {
        matches!(self, Self::Bytes | Self::BytesPerSecond)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Bytes => "bytes",
            Self::BytesPerSecond => "bytes per second",
            Self::PerSecond => "per second",
            Self::Count => "count",
            Self::Cores => "cores",
        }
    }

    /// Formats a value with three significant digits: `1.5 GiB`, `12.3k/s`.
    pub fn format(self, value: f64) -> String {
        let (base, prefixes) = match self.is_binary() {
            true => (1024.0, [" B", " KiB", " MiB", " GiB", " TiB", " PiB", " EiB"]),
            false => (1000.0, ["", "k", "M", "G", "T", "P", "E"]),
        };
        let (mut value, mut prefix) = (value, 0);
        while value.abs() >= base - 0.5 && prefix + 1 < prefixes.len() {
            (value, prefix) = (value / base, prefix + 1);
        }
        let decimals = [100.0, 10.0, 0.1].iter().take_while(|bound| value.abs() < **bound).count();
        let digits = format!("{value:.decimals$}");
        let digits = if decimals > 0 { digits.trim_end_matches('0').trim_end_matches('.') } else { &digits };
        let suffix = if matches!(self, Self::BytesPerSecond | Self::PerSecond) { "/s" } else { "" };
        format!("{digits}{}{suffix}", prefixes[prefix])
    }

    pub fn of(self, value: impl Into<Option<u64>>) -> String {
        self.or_unknown(value.into().map(|value| value as f64))
    }

    pub fn or_unknown(self, value: Option<f64>) -> String {
        value.map_or_else(|| UNKNOWN.to_owned(), |value| self.format(value))
    }
}

/// Formats a count exactly: `12,345`.
pub(in crate::web) fn exact(count: u64) -> String {
    match count {
        0..1000 => count.to_string(),
        _ => format!("{},{:03}", exact(count / 1000), count % 1000),
    }
}

pub(in crate::web) fn counted(count: u64, noun: &str) -> String {
    undb_types::counted(exact(count), noun)
}

pub(in crate::web) fn percent(fraction: f64) -> String {
    if fraction > 0.0 && fraction < 0.005 { "<1%".into() } else { format!("{:.0}%", fraction * 100.0) }
}

pub(in crate::web) fn duration(duration: Duration) -> String {
    match duration.as_secs() {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds @ 7200..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// Formats milliseconds since 1970 with a `strftime` pattern.
pub(in crate::web) fn time(at_ms: u64, pattern: &str) -> String {
    let at = i64::try_from(at_ms).ok().and_then(DateTime::from_timestamp_millis);
    at.map_or_else(|| UNKNOWN.to_owned(), |at| at.format(pattern).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_have_three_digits_and_their_unit() {
        assert_eq!(
            [0.0, 100.0, 1536.0, 1023.9].map(|v| Unit::Bytes.format(v)),
            ["0 B", "100 B", "1.5 KiB", "1 KiB"]
        );
        assert_eq!([10.0, 12_345.0, 999.7].map(|v| Unit::PerSecond.format(v)), ["10/s", "12.3k/s", "1k/s"]);
        assert_eq!(Unit::Cores.format(0.025), "0.025");
        assert_eq!(Unit::Bytes.of(None), UNKNOWN);
        assert_eq!([7, 1_000, 12_034_005].map(exact), ["7", "1,000", "12,034,005"]);
    }
}
