//! The components that a query reads like properties, as in `d.year`.

use crate::calendar::Civil;
use crate::duration::narrow;
use crate::error::{Result, invalid};
use crate::zone::offset_text;
use crate::{Duration, HOUR, Kind, MINUTE, Moment, SECOND, Temporal};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Component {
    Int(i64),
    Text(String),
}

impl Temporal {
    /// The name can be in any case.
    pub fn component(&self, name: &str) -> Result<Component> {
        let lower = name.to_ascii_lowercase();
        let number = match self {
            Temporal::Duration(duration) => of_duration(duration, &lower),
            Temporal::Moment(moment)
                if moment.kind.has_zone() && matches!(&*lower, "timezone" | "offset") =>
            {
                let zone_name = moment.zone_name().filter(|_| lower == "timezone");
                return Ok(Component::Text(
                    zone_name.map_or_else(|| offset_text(moment.offset), str::to_owned),
                ));
            }
            Temporal::Moment(moment) => {
                of_time(moment, &lower).or_else(|| of_date(moment, &lower).map(i128::from))
            }
        };
        let missing = || {
            let kind = self.kind();
            invalid(format!(
                "a {kind} has no component `{name:.64}`; docs/reference/cypher.md lists the components"
            ))
        };
        narrow(number.ok_or_else(missing)?).map(Component::Int)
    }
}

fn of_date(moment: &Moment, name: &str) -> Option<i64> {
    let civil = moment.kind.has_date().then(|| Civil::of(moment.days()))?;
    Some(match name {
        "year" => civil.year,
        "quarter" => civil.quarter(),
        "month" => civil.month,
        "week" => civil.week,
        "weekyear" => civil.week_year,
        "day" => civil.day,
        "ordinalday" => civil.ordinal_day,
        "dayofweek" | "weekday" => civil.day_of_week,
        "dayofquarter" | "quarterday" => civil.day_of_quarter(),
        _ => return None,
    })
}

fn of_time(moment: &Moment, name: &str) -> Option<i128> {
    let time = moment.kind.has_time().then(|| i128::from(moment.time_of_day()))?;
    Some(match name {
        "hour" => time / HOUR,
        "minute" => time / MINUTE % 60,
        "second" => time / SECOND % 60,
        "millisecond" => time % SECOND / 1_000_000,
        "microsecond" => time % SECOND / 1_000,
        "nanosecond" => time % SECOND,
        "offsetminutes" if moment.kind.has_zone() => (moment.offset / 60).into(),
        "offsetseconds" if moment.kind.has_zone() => moment.offset.into(),
        "epochseconds" if moment.kind == Kind::DateTime => moment.instant.div_euclid(SECOND),
        "epochmillis" if moment.kind == Kind::DateTime => moment.instant.div_euclid(1_000_000),
        _ => return None,
    })
}

/// The seconds are rounded down, so the fraction of a second is never negative.
fn of_duration(duration: &Duration, name: &str) -> Option<i128> {
    let (months, days, nanos) =
        (i128::from(duration.months()), i128::from(duration.days()), duration.nanos());
    let (seconds, fraction) = (nanos.div_euclid(SECOND), nanos.rem_euclid(SECOND));
    Some(match name {
        "years" => months / 12,
        "quarters" => months / 3,
        "months" => months,
        "weeks" => days / 7,
        "days" => days,
        "hours" => seconds / 3600,
        "minutes" => seconds / 60,
        "seconds" => seconds,
        "milliseconds" => nanos.div_euclid(1_000_000),
        "microseconds" => nanos.div_euclid(1_000),
        "nanoseconds" => nanos,
        "quartersofyear" => months / 3 % 4,
        "monthsofyear" => months % 12,
        "monthsofquarter" => months % 3,
        "daysofweek" => days % 7,
        "minutesofhour" => seconds / 60 % 60,
        "secondsofminute" => seconds % 60,
        "millisecondsofsecond" => fraction / 1_000_000,
        "microsecondsofsecond" => fraction / 1_000,
        "nanosecondsofsecond" => fraction,
        _ => return None,
    })
}
