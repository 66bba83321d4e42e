//! Dates and times of all five kinds, and their arithmetic.

use std::fmt;
use std::sync::Arc;

use crate::calendar::{self, Civil};
use crate::error::{Error, Result, invalid};
use crate::zone::offset_text;
use crate::{DAY, Duration, HOUR, Kind, MINUTE, SECOND, Zone, fraction_text};

/// A date, a time of day or both, with or without a time zone.
///
/// The order of the fields is the order of the values: by instant, then from west to east, then by the zone's name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Moment {
    pub(crate) kind: Kind,
    /// Nanoseconds since the epoch. A missing date counts as 1970-01-01, a missing time as midnight and a missing zone
    /// as UTC.
    pub(crate) instant: i128,
    /// Seconds east of UTC.
    pub(crate) offset: i32,
    /// Only a datetime can have a named zone.
    pub(crate) zone_name: Option<Arc<str>>,
}

/// The units in which [`Moment::until`] gives a difference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Measure {
    /// Complete months, then complete days, then the rest.
    All,
    Months,
    Days,
    Seconds,
}

impl Moment {
    /// What the calendars and clocks of a zone show at an instant, reduced to the parts that `kind` has.
    pub fn at(kind: Kind, instant: i128, zone: &Zone) -> Result<Moment> {
        let offset = zone.offset_at(instant);
        let mut local = instant + i128::from(offset) * SECOND;
        if kind == Kind::Duration {
            return Err(invalid("a duration is not a point in time"));
        } else if !kind.has_date() {
            local = local.rem_euclid(DAY);
        } else if !kind.has_time() {
            local -= local.rem_euclid(DAY);
        }
        if !i64::try_from(local.div_euclid(DAY)).is_ok_and(|days| calendar::DAYS.contains(&days)) {
            return Err(Error::Overflow);
        }
        let offset = if kind.has_zone() { offset } else { 0 };
        let zone_name = zone.name().filter(|_| kind == Kind::DateTime).map(Arc::from);
        Ok(Moment { kind, instant: local - i128::from(offset) * SECOND, offset, zone_name })
    }

    /// The moment at which the clocks of a zone show `local`, in nanoseconds since 1970-01-01T00:00.
    pub fn showing(kind: Kind, local: i128, zone: &Zone) -> Result<Moment> {
        Moment::at(kind, zone.instant_of(local, None), zone)
    }

    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Nanoseconds since the epoch.
    pub fn instant(&self) -> i128 {
        self.instant
    }

    /// The local date, in days since 1970-01-01.
    pub fn days(&self) -> i64 {
        self.local().div_euclid(DAY) as i64
    }

    /// The local time, in nanoseconds since midnight.
    pub fn time_of_day(&self) -> i64 {
        self.local().rem_euclid(DAY) as i64
    }

    pub fn offset_seconds(&self) -> i32 {
        self.offset
    }

    pub fn zone_name(&self) -> Option<&str> {
        self.zone_name.as_deref()
    }

    pub(crate) fn local(&self) -> i128 {
        self.instant + i128::from(self.offset) * SECOND
    }

    /// UTC for the kinds that have no zone.
    pub(crate) fn zone(&self) -> Result<Zone> {
        self.zone_name().map_or_else(|| Zone::fixed(self.offset.into()), Zone::parse)
    }

    /// Months and days move the calendar, and the rest moves the instant. A time ignores months and days, and a date
    /// ignores what is less than a complete day.
    pub fn plus(&self, duration: &Duration) -> Result<Moment> {
        let (zone, mut instant) = (self.zone()?, self.instant);
        if self.kind.has_date() && (duration.months(), duration.days()) != (0, 0) {
            let days = calendar::add_months(self.days(), duration.months())?;
            let local =
                (i128::from(days) + i128::from(duration.days())) * DAY + i128::from(self.time_of_day());
            instant = zone.instant_of(local, Some(self.offset));
        }
        let nanos = if self.kind.has_time() { duration.nanos() } else { duration.nanos() / DAY * DAY };
        Moment::at(self.kind, instant + nanos, &zone)
    }

    /// The duration from this moment to `end`. If one of them lacks a date or a zone, it takes that of the other.
    pub fn until(&self, end: &Moment, measure: Measure) -> Result<Duration> {
        let has_dates = self.kind.has_date() && end.kind.has_date();
        let (mut start, end) = (self.completed_by(end)?, end.completed_by(self)?);
        let end = Moment::at(Kind::DateTime, end.instant, &start.zone()?)?;
        let (mut months, mut days) = (0, 0);
        if has_dates && matches!(measure, Measure::All | Measure::Months) {
            months = calendar::months_between(start.days(), start.days() + start.days_until(&end));
            start = start.plus(&Duration::new(months, 0, 0)?)?;
        }
        if has_dates && matches!(measure, Measure::All | Measure::Days) {
            days = start.days_until(&end);
            start = start.plus(&Duration::new(0, days, 0)?)?;
        }
        let has_rest = matches!(measure, Measure::All | Measure::Seconds);
        Duration::new(months, days, if has_rest { end.instant - start.instant } else { 0 })
    }

    /// The number of complete days on the local clock.
    fn days_until(&self, end: &Moment) -> i64 {
        ((end.local() - self.local()) / DAY) as i64
    }

    fn completed_by(&self, other: &Moment) -> Result<Moment> {
        let days = if self.kind.has_date() { self.days() } else { other.days() };
        let zone = if self.kind.has_zone() { self.zone()? } else { other.zone()? };
        let local = i128::from(days) * DAY + i128::from(self.time_of_day());
        let preferred = self.kind.has_zone().then_some(self.offset);
        Moment::at(Kind::DateTime, zone.instant_of(local, preferred), &zone)
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        if self.kind.has_date() {
            let Civil { year, month, day, .. } = Civil::of(self.days());
            match year {
                0..=9999 => write!(out, "{year:04}-{month:02}-{day:02}")?,
                _ => write!(out, "{year:+05}-{month:02}-{day:02}")?,
            }
        }
        if self.kind.has_time() {
            let (time, separator) =
                (i128::from(self.time_of_day()), if self.kind.has_date() { "T" } else { "" });
            let (hour, minute, second) = (time / HOUR, time / MINUTE % 60, time / SECOND % 60);
            write!(out, "{separator}{hour:02}:{minute:02}:{second:02}{}", fraction_text(time % SECOND))?;
        }
        if self.kind.has_zone() {
            out.write_str(&offset_text(self.offset))?;
        }
        self.zone_name().map_or(Ok(()), |name| write!(out, "[{name}]"))
    }
}
