//! The dates, times and durations of openCypher.
//!
//! **What it does.** It builds, parses, prints, compares and encodes [`Temporal`] values, and calculates with them.
//! `jiff` supplies the calendar, and the time zone database is compiled in.
//! **What it never does.** It does no I/O and reads no clock: callers pass the current time.
//!
//! **Invariants.** Every value is in range, and no input causes a panic. Two values are equal exactly if their
//! encodings are, and dates and times of one kind order as their encodings do.

mod calendar;
mod codec;
mod components;
mod construct;
mod duration;
mod error;
mod moment;
mod parse;
#[cfg(test)]
mod tests;
mod zone;

use std::fmt;

pub use components::Component;
pub use construct::Field;
pub use duration::{Duration, Number};
pub use error::{Error, Result};
pub use moment::{Measure, Moment};
pub use zone::Zone;

/// Times are counted in nanoseconds. These are the lengths of the units.
pub const SECOND: i128 = 1_000_000_000;
const MINUTE: i128 = 60 * SECOND;
const HOUR: i128 = 60 * MINUTE;
pub const DAY: i128 = 24 * HOUR;

/// The order is that of `ORDER BY`. The operator `<` applies only to moments of one kind.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Temporal {
    Moment(Moment),
    Duration(Duration),
}

/// The temporal types, in the order of `ORDER BY`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    DateTime,
    LocalDateTime,
    Date,
    Time,
    LocalTime,
    Duration,
}

impl Kind {
    pub const ALL: [Kind; 6] =
        [Kind::DateTime, Kind::LocalDateTime, Kind::Date, Kind::Time, Kind::LocalTime, Kind::Duration];

    /// The name of the Cypher function that makes such a value.
    pub fn name(self) -> &'static str {
        match self {
            Kind::DateTime => "datetime",
            Kind::LocalDateTime => "localdatetime",
            Kind::Date => "date",
            Kind::Time => "time",
            Kind::LocalTime => "localtime",
            Kind::Duration => "duration",
        }
    }

    fn has_date(self) -> bool {
        matches!(self, Kind::DateTime | Kind::LocalDateTime | Kind::Date)
    }

    fn has_time(self) -> bool {
        !matches!(self, Kind::Date | Kind::Duration)
    }

    fn has_zone(self) -> bool {
        matches!(self, Kind::DateTime | Kind::Time)
    }
}

impl Temporal {
    pub fn kind(&self) -> Kind {
        match self {
            Temporal::Moment(moment) => moment.kind(),
            Temporal::Duration(_) => Kind::Duration,
        }
    }
}

impl From<Moment> for Temporal {
    fn from(moment: Moment) -> Self {
        Temporal::Moment(moment)
    }
}

impl From<Duration> for Temporal {
    fn from(duration: Duration) -> Self {
        Temporal::Duration(duration)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        out.write_str(self.name())
    }
}

/// Writes ISO 8601, which [`Temporal::parse`] reads back.
impl fmt::Display for Temporal {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Temporal::Moment(moment) => moment.fmt(out),
            Temporal::Duration(duration) => duration.fmt(out),
        }
    }
}

/// The decimal places of a number of nanoseconds below one second, with the point. Zero has none.
fn fraction_text(nanos: i128) -> String {
    format!(".{nanos:09}").trim_end_matches('0').trim_end_matches('.').to_owned()
}
