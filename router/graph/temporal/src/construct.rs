//! Builds values from maps of fields, as in `date({year: 1984, week: 10})`, and truncates them.

use std::collections::BTreeMap;

use crate::calendar::{self, Civil};
use crate::duration::Amounts;
use crate::error::{Result, invalid, within};
use crate::{DAY, HOUR, Kind, MINUTE, Moment, Number, SECOND, Temporal, Zone, parse};

/// The value of one entry of a map.
#[derive(Clone, Copy, Debug)]
pub enum Field<'a> {
    Number(Number),
    Text(&'a str),
    Moment(&'a Moment),
    /// A value that no field takes.
    Other,
}

const CLOCK_UNITS: [(&str, i128); 6] = [
    ("day", DAY),
    ("hour", HOUR),
    ("minute", MINUTE),
    ("second", SECOND),
    ("millisecond", 1_000_000),
    ("microsecond", 1_000),
];

/// The fields that have not been used yet, by their names in lower case.
struct Fields<'a> {
    kind: Kind,
    left: BTreeMap<String, (&'a str, Field<'a>)>,
}

impl Temporal {
    /// `now` is in nanoseconds since the epoch. It is the result if only a zone is given, and it selects the offset for
    /// a time in a named zone.
    pub fn from_fields(kind: Kind, fields: &[(&str, Field<'_>)], now: i128) -> Result<Temporal> {
        if kind != Kind::Duration {
            return Fields::new(kind, fields).moment(now).map(Temporal::from);
        }
        let mut amounts = Amounts::default();
        for (name, field) in fields {
            let Field::Number(amount) = field else {
                return Err(invalid(format!("the field `{name:.64}` of a duration must be a number")));
            };
            amounts.add(name, *amount)?;
        }
        amounts.total().map(Temporal::from)
    }
}

impl Moment {
    /// Keeps the parts that `kind` has. A missing time is midnight, and a missing zone is UTC.
    pub fn converted(&self, kind: Kind) -> Result<Moment> {
        if kind.has_date() && !self.kind.has_date() || !kind.has_date() && !self.kind.has_time() {
            return Err(invalid(format!("a {} cannot be converted to a {kind}", self.kind)));
        }
        Moment::at(kind, self.instant, &self.zone()?)
    }

    /// Goes back to the start of `unit`, and then applies `fields`. A `timezone` replaces the zone, and keeps the local
    /// time.
    pub fn truncated(
        &self,
        kind: Kind,
        unit: &str,
        fields: &[(&str, Field<'_>)],
        now: i128,
    ) -> Result<Moment> {
        let source = self.converted(kind)?;
        let clock_unit = CLOCK_UNITS.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit));
        let (days, time, length) = match clock_unit {
            Some(&(_, length)) if length == DAY || kind.has_time() && self.kind.has_time() => {
                (source.days(), i128::from(source.time_of_day()) / length * length, length)
            }
            None if kind.has_date() => (start_of(unit, source.days())?, 0, DAY),
            _ => {
                return Err(invalid(format!(
                    "a {} cannot be truncated to a {kind} by '{unit:.64}'",
                    self.kind
                )));
            }
        };
        let mut fields = Fields::new(kind, fields);
        let zone = fields.zone(now)?.map_or_else(|| source.zone(), Ok)?;
        // Below a second, the fields fill in what was cut off.
        let more = if length < SECOND { fields.fraction()?.unwrap_or(0) } else { 0 };
        let more = within("the fraction of a second in nanoseconds", more, 0, length as i64 - 1)?;
        let local = fields.local(Some(days), Some(time))? + i128::from(more);
        fields.finish()?;
        Moment::at(kind, zone.instant_of(local, Some(source.offset)), &zone)
    }
}

fn start_of(unit: &str, days: i64) -> Result<i64> {
    let civil = Civil::of(days);
    let years = |count: i64| calendar::ordinal_date(civil.year.div_euclid(count) * count, 1);
    match &*unit.to_ascii_lowercase() {
        "millennium" => years(1000),
        "century" => years(100),
        "decade" => years(10),
        "year" => years(1),
        "weekyear" => calendar::week_date(civil.week_year, 1, 1),
        "quarter" => Ok(days + 1 - civil.day_of_quarter()),
        "month" => Ok(days + 1 - civil.day),
        "week" => Ok(days + 1 - civil.day_of_week),
        _ => Err(invalid(format!(
            "there is no unit '{unit:.64}'; use millennium, century, decade, year, weekYear, quarter, month, week, \
             day, hour, minute, second, millisecond or microsecond"
        ))),
    }
}

impl<'a> Fields<'a> {
    fn new(kind: Kind, fields: &[(&'a str, Field<'a>)]) -> Self {
        let left = fields.iter().map(|&(name, field)| (name.to_ascii_lowercase(), (name, field))).collect();
        Fields { kind, left }
    }

    fn moment(mut self, now: i128) -> Result<Moment> {
        let (kind, zone) = (self.kind, self.zone(now)?);
        if let Some(zone) = zone.as_ref().filter(|_| self.left.is_empty()) {
            return Moment::at(kind, now, zone);
        }
        if let Some(instant) = self.epoch()? {
            self.finish()?;
            return Moment::at(kind, instant, &zone.unwrap_or(Zone::UTC));
        }
        let both = self.source("datetime", |it| it.has_date() && it.has_time())?;
        let date = self.source("date", Kind::has_date)?.or(both);
        let time = self.source("time", Kind::has_time)?.or(both);
        let local = self.local(date.map(Moment::days), time.map(|it| it.time_of_day().into()))?;
        self.finish()?;
        // The fields apply in the zone of the source. Another zone then shows the same instant.
        let Some(source) = time.filter(|it| it.kind.has_zone() && kind.has_zone()) else {
            return Moment::showing(kind, local, &zone.filter(|_| kind.has_zone()).unwrap_or(Zone::UTC));
        };
        let own = if kind == Kind::Time { Zone::fixed(source.offset.into())? } else { source.zone()? };
        Moment::at(kind, own.instant_of(local, Some(source.offset)), zone.as_ref().unwrap_or(&own))
    }

    fn finish(&self) -> Result<()> {
        let Some((name, _)) = self.left.values().next() else { return Ok(()) };
        Err(invalid(format!(
            "the field `{name:.64}` does not apply to a {}, or conflicts with another field; remove it",
            self.kind
        )))
    }

    fn int(&mut self, name: &str) -> Result<Option<i64>> {
        match self.left.remove(name) {
            None => Ok(None),
            Some((_, Field::Number(Number::Int(number)))) => Ok(Some(number)),
            Some((name, _)) => Err(invalid(format!("the field `{name}` must be an integer"))),
        }
    }

    fn source(&mut self, name: &str, fits: fn(Kind) -> bool) -> Result<Option<&'a Moment>> {
        match self.left.remove(name) {
            None => Ok(None),
            Some((_, Field::Moment(moment))) if fits(moment.kind) => Ok(Some(moment)),
            Some(_) => Err(invalid(format!("the field `{name}` must be a temporal value that has a {name}"))),
        }
    }

    /// A time has no date, so it takes the current offset of a named zone.
    fn zone(&mut self, now: i128) -> Result<Option<Zone>> {
        match self.left.remove("timezone") {
            None => Ok(None),
            Some((_, Field::Text(text))) if self.kind == Kind::Time => {
                Zone::fixed(Zone::parse(text)?.offset_at(now).into()).map(Some)
            }
            Some((_, Field::Text(text))) => Zone::parse(text).map(Some),
            Some(_) => Err(invalid("the field `timezone` must be a string, such as 'Europe/Paris'")),
        }
    }

    fn epoch(&mut self) -> Result<Option<i128>> {
        for (name, length) in [("epochseconds", SECOND), ("epochmillis", 1_000_000)] {
            if self.kind == Kind::DateTime
                && let Some(count) = self.int(name)?
            {
                return Ok(Some(i128::from(count) * length + i128::from(self.fraction()?.unwrap_or(0))));
            }
        }
        Ok(None)
    }

    /// The local date and time. Fields that are not given come from `days` and `time`.
    fn local(&mut self, days: Option<i64>, time: Option<i128>) -> Result<i128> {
        let days = if self.kind.has_date() { self.date(days.map(Civil::of))? } else { 0 };
        Ok(i128::from(days) * DAY + if self.kind.has_time() { self.time(time)? } else { 0 })
    }

    fn date(&mut self, base: Option<Civil>) -> Result<i64> {
        let year = self.int("year")?;
        let year_or = |of_base: fn(Civil) -> i64| {
            year.or(base.map(of_base)).ok_or_else(|| invalid("the field `year` is missing"))
        };
        if let Some(day) = self.int("ordinalday")? {
            return calendar::ordinal_date(year_or(|it| it.year)?, day);
        }
        if let Some((week, day)) = self.period("week", "dayofweek", base.map(|it| it.week))? {
            let day = day.or(base.map(|it| it.day_of_week)).unwrap_or(1);
            return calendar::week_date(year_or(|it| it.week_year)?, week, day);
        }
        let year = year_or(|it| it.year)?;
        let (base_month, base_day) = base.map_or((1, 1), |it| (it.month, it.day));
        let (month, day) = match self.period("quarter", "dayofquarter", base.map(Civil::quarter))? {
            Some((quarter, Some(day))) => return calendar::quarter_date(year, quarter, day),
            Some((quarter, None)) => (within("quarter", quarter, 1, 4)? * 3 - 2 + (base_month - 1) % 3, None),
            None => self.period("month", "day", base.map(|it| it.month))?.unwrap_or((base_month, None)),
        };
        match day {
            Some(day) => calendar::calendar_date(year, month, day),
            None => calendar::clamped_date(year, month, base_day),
        }
    }

    /// A week, quarter or month and the day in it, if either is given.
    fn period(
        &mut self,
        name: &str,
        day_name: &str,
        base: Option<i64>,
    ) -> Result<Option<(i64, Option<i64>)>> {
        let (period, day) = (self.int(name)?, self.int(day_name)?);
        if period.is_none() && day.is_none() {
            return Ok(None);
        }
        let period = period.or(base).ok_or_else(|| invalid(format!("the field `{name}` is missing")))?;
        Ok(Some((period, day)))
    }

    fn time(&mut self, base: Option<i128>) -> Result<i128> {
        let names = ["hour", "minute", "second"];
        let given = [self.int(names[0])?, self.int(names[1])?, self.int(names[2])?, self.fraction()?];
        let is_missing =
            |at: usize| given[at].is_none() && (given[at + 1].is_some() || at == 0 && !self.kind.has_date());
        if let Some(at) = (0..3).find(|at| base.is_none() && is_missing(*at)) {
            return Err(invalid(format!("the field `{}` is missing", names[at])));
        }
        let base = base.unwrap_or(0);
        let field = |at: usize, of_base: i128| given[at].unwrap_or(of_base as i64);
        let clock = [field(0, base / HOUR), field(1, base / MINUTE % 60), field(2, base / SECOND % 60)];
        parse::time_of_day(clock, field(3, base % SECOND))
    }

    /// The fraction of a second in nanoseconds. Each field must be less than the next larger unit that is given.
    fn fraction(&mut self) -> Result<Option<i64>> {
        let (mut sum, mut limit) = (None, SECOND as i64);
        for (name, length) in [("millisecond", 1_000_000), ("microsecond", 1_000), ("nanosecond", 1)] {
            if let Some(count) = self.int(name)? {
                sum = Some(sum.unwrap_or(0) + within(name, count, 0, limit / length - 1)? * length);
                limit = length;
            }
        }
        Ok(sum)
    }
}
