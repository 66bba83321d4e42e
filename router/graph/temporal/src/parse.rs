//! Reads the ISO 8601 forms that Cypher accepts, with or without separators.
//!
//! Functions that return `Option<Result<_>>` give `None` for a text of the wrong form, and an error for a field that is
//! out of range.

use crate::duration::Amounts;
use crate::error::{Result, invalid, within};
use crate::{DAY, Duration, HOUR, Kind, MINUTE, Moment, Number, SECOND, Temporal, Zone, calendar};

impl Temporal {
    /// A time or datetime without a zone is in UTC.
    pub fn parse(kind: Kind, text: &str) -> Result<Temporal> {
        let example = match kind {
            Kind::DateTime => "2015-07-21T21:40:32+01:00",
            Kind::LocalDateTime => "2015-07-21T21:40:32",
            Kind::Date => "2015-07-21",
            Kind::Time => "21:40:32+01:00",
            Kind::LocalTime => "21:40:32",
            Kind::Duration => "P14DT16H12M",
        };
        let parsed = match kind {
            Kind::Duration => duration(text).map(|it| it.map(Temporal::from)),
            _ => moment(kind, text).map(|it| it.map(Temporal::from)),
        };
        parsed
            .unwrap_or_else(|| Err(invalid(format!("write it in ISO 8601, as in '{example}'"))))
            .map_err(|why| invalid(format!("'{text:.64}' is not a {kind}: {why}")))
    }
}

fn moment(kind: Kind, text: &str) -> Option<Result<Moment>> {
    let (text, zone_name) = match text.split_once('[') {
        Some((text, name)) if kind == Kind::DateTime => (text, Some(name.strip_suffix(']')?)),
        _ => (text, None),
    };
    let (days, clock) = match text.split_once(['T', ' ']) {
        _ if !kind.has_date() => (Ok(0), text.strip_prefix('T').unwrap_or(text)),
        Some((day, clock)) if kind.has_time() => (date(day)?, clock),
        _ => (date(text)?, "00"),
    };
    let (clock, offset_seconds) = match clock.find(['Z', 'z', '+', '-']) {
        Some(at) if kind.has_zone() => (&clock[..at], Some(offset(&clock[at..])?)),
        _ => (clock, None),
    };
    let time = time(clock)?;
    Some(days.and_then(|days| zoned(kind, i128::from(days) * DAY + time?, offset_seconds, zone_name)))
}

fn zoned(kind: Kind, local: i128, offset_seconds: Option<i64>, zone_name: Option<&str>) -> Result<Moment> {
    let fixed = Zone::fixed(offset_seconds.unwrap_or(0))?;
    let Some(name) = zone_name else { return Moment::showing(kind, local, &fixed) };
    let zone = Zone::parse(name)?;
    if offset_seconds.is_none() {
        return Moment::showing(kind, local, &zone);
    }
    let moment = Moment::at(kind, fixed.instant_of(local, None), &zone)?;
    if moment.local() != local {
        return Err(invalid(format!("{name} has another offset at that time; correct or remove the offset")));
    }
    Ok(moment)
}

/// A number that has from `min` to `max` digits and no sign.
fn digits(text: &str, min: usize, max: usize) -> Option<i64> {
    let is_number = (min..=max).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| text.parse().ok())?
}

/// The days since the epoch.
fn date(text: &str) -> Option<Result<i64>> {
    let (year, rest) = match text.strip_prefix(['+', '-']) {
        Some(unsigned) => {
            let (year, rest) = unsigned.split_at(unsigned.find('-').unwrap_or(unsigned.len()));
            (digits(year, 1, 9)? * if text.starts_with('-') { -1 } else { 1 }, rest)
        }
        None => text.split_at_checked(4).and_then(|(year, rest)| Some((digits(year, 4, 4)?, rest)))?,
    };
    if rest.is_empty() {
        return Some(calendar::ordinal_date(year, 1));
    }
    let (has_dash, rest) = rest.strip_prefix('-').map_or((false, rest), |rest| (true, rest));
    // A period of up to `len` digits, and an optional day in it.
    let period_and_day = |text: &str, len: usize| match text.split_once('-') {
        Some((period, day)) => Some((digits(period, 1, len)?, digits(day, 1, 2)?)),
        None if text.len() <= len => Some((digits(text, if has_dash { 1 } else { len }, len)?, 1)),
        None => Some((digits(text.get(..len)?, len, len)?, digits(text.get(len..)?, 1, 2)?)),
    };
    if let Some(rest) = rest.strip_prefix('W') {
        period_and_day(rest, 2).map(|(week, day)| calendar::week_date(year, week, day))
    } else if let Some(rest) = rest.strip_prefix('Q') {
        period_and_day(rest, 1).map(|(quarter, day)| calendar::quarter_date(year, quarter, day))
    } else if let Some(day) = digits(rest, 3, 3) {
        Some(calendar::ordinal_date(year, day))
    } else {
        period_and_day(rest, 2).map(|(month, day)| calendar::calendar_date(year, month, day))
    }
}

/// Hours, minutes and seconds, of which the last two are optional, and how many of them were given.
fn clock(text: &str) -> Option<([i64; 3], usize)> {
    let parts: Vec<Option<i64>> = match text.contains(':') {
        true => text.splitn(4, ':').map(|part| digits(part, 1, 2)).collect(),
        false => (0..text.len().min(8)).step_by(2).map(|at| digits(text.get(at..at + 2)?, 2, 2)).collect(),
    };
    let part = |at: usize| parts.get(at).copied().unwrap_or(Some(0));
    (1..=3).contains(&parts.len()).then_some(([part(0)?, part(1)?, part(2)?], parts.len()))
}

/// The nanoseconds of up to nine decimal places.
fn fraction(places: &str) -> Option<i64> {
    Some(digits(places, 1, 9)? * 10_i64.pow(9 - places.len() as u32))
}

/// The nanoseconds since midnight.
fn time(text: &str) -> Option<Result<i128>> {
    let (whole, places) =
        text.split_once(['.', ',']).map_or((text, None), |(whole, places)| (whole, Some(places)));
    let (fields, count) = clock(whole)?;
    let nanos = places.map_or(Some(0), |places| fraction(places).filter(|_| count == 3))?;
    Some(time_of_day(fields, nanos))
}

pub(crate) fn time_of_day([hour, minute, second]: [i64; 3], nanos: i64) -> Result<i128> {
    let part = |name, value, max, length: i128| within(name, value, 0, max).map(|it| i128::from(it) * length);
    let whole = part("hour", hour, 23, HOUR)? + part("minute", minute, 59, MINUTE)?;
    Ok(whole + part("second", second, 59, SECOND)? + i128::from(nanos))
}

/// The seconds of `Z`, `+01`, `-0130` or `+02:05:59`.
pub(crate) fn offset(text: &str) -> Option<i64> {
    if text.eq_ignore_ascii_case("Z") {
        return Some(0);
    }
    let ([hours, minutes, seconds], _) = clock(text.strip_prefix(['+', '-'])?)?;
    let sign = if text.starts_with('-') { -1 } else { 1 };
    (minutes < 60 && seconds < 60).then_some(sign * (hours * 3600 + minutes * 60 + seconds))
}

fn duration(text: &str) -> Option<Result<Duration>> {
    let upper = text.to_ascii_uppercase();
    let body = upper.strip_prefix(['+', '-']).unwrap_or(&upper).strip_prefix('P')?;
    let (day, clock) = body.split_once('T').unwrap_or((body, ""));
    let mut parts = Vec::new();
    if body.ends_with(|last: char| last.is_ascii_digit()) {
        like_a_datetime(day, clock, &mut parts)?;
    } else {
        with_units(day, &[('Y', "years"), ('M', "months"), ('W', "weeks"), ('D', "days")], &mut parts)?;
        with_units(clock, &[('H', "hours"), ('M', "minutes"), ('S', "seconds")], &mut parts)?;
    }
    if parts.is_empty() || body.ends_with('T') {
        return None;
    }
    let mut amounts = Amounts::default();
    let sum = parts.into_iter().try_for_each(|(unit, amount)| amounts.add(unit, amount));
    Some(sum.and_then(|()| amounts.total()?.times(Number::Int(if text.starts_with('-') { -1 } else { 1 }))))
}

type Parts = Vec<(&'static str, Number)>;

/// Reads amounts such as `5M1.5D`, whose letters must come in the order of `units`.
fn with_units(mut text: &str, units: &[(char, &'static str)], parts: &mut Parts) -> Option<()> {
    for &(letter, unit) in units {
        let Some((amount, rest)) = text.split_once(letter) else { continue };
        text = rest;
        let (whole, places) = amount.split_once(['.', ',']).unwrap_or((amount, "0"));
        parts.push((unit, Number::Int(whole.parse().ok()?)));
        // The fraction is separate, so that a large whole part loses no precision.
        let fraction = digits(places, 1, 18)? as f64 / 10_f64.powi(places.len() as i32);
        parts.push((unit, Number::Float(if whole.starts_with('-') { -fraction } else { fraction })));
    }
    text.is_empty().then_some(())
}

/// Reads the form `P2012-02-02T14:37:21.545`.
fn like_a_datetime(day: &str, clock: &str, parts: &mut Parts) -> Option<()> {
    if !day.is_empty() {
        let is_dashed = day.len() == 10 && day.get(4..5) == Some("-") && day.get(7..8) == Some("-");
        let number = if is_dashed { digits(&day.replace('-', ""), 8, 8)? } else { digits(day, 8, 8)? };
        let fields = [("years", number / 10_000), ("months", number / 100 % 100), ("days", number % 100)];
        parts.extend(fields.map(|(unit, amount)| (unit, Number::Int(amount))));
    }
    if !clock.is_empty() {
        // `PT10` lacks its unit, and is not ten hours.
        let nanos = time(clock).filter(|_| clock.len() >= 6)?.ok()?;
        parts.push(("nanoseconds", Number::Int(nanos as i64)));
    }
    Some(())
}
