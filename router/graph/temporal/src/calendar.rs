//! The proleptic Gregorian calendar, on days since 1970-01-01.
//!
//! Cypher's years reach ±999,999,999 and `jiff`'s only ±9,999. The calendar, including its weekdays, repeats every 400
//! years, so each date is computed in the cycle that starts in 2000 and then moved by whole cycles.

use jiff::SignedDuration;
use jiff::civil::Date;

use crate::error::{Error, Result, within};

pub const YEAR_MAX: i64 = 999_999_999;
/// The days of -999999999-01-01 and +999999999-12-31.
pub const DAYS: std::ops::RangeInclusive<i64> = -365_243_219_162..=365_241_780_471;
pub const CYCLE_DAYS: i64 = 146_097;
const CYCLE_YEARS: i64 = 400;
pub const CYCLE_START: Date = Date::constant(2000, 1, 1);
pub const CYCLE_START_DAYS: i64 = 10_957;

/// The calendar fields of one day. All but the years count from 1.
#[derive(Clone, Copy)]
pub struct Civil {
    pub year: i64,
    pub month: i64,
    pub day: i64,
    pub ordinal_day: i64,
    pub week_year: i64,
    pub week: i64,
    pub day_of_week: i64,
}

impl Civil {
    pub fn of(days: i64) -> Civil {
        let since_start = days - CYCLE_START_DAYS;
        let within_cycle = SignedDuration::from_hours(since_start.rem_euclid(CYCLE_DAYS) * 24);
        let date = CYCLE_START.saturating_add(within_cycle);
        let (years, week) = (since_start.div_euclid(CYCLE_DAYS) * CYCLE_YEARS, date.iso_week_date());
        Civil {
            year: years + i64::from(date.year()),
            month: date.month().into(),
            day: date.day().into(),
            ordinal_day: date.day_of_year().into(),
            week_year: years + i64::from(week.year()),
            week: week.week().into(),
            day_of_week: date.weekday().to_monday_one_offset().into(),
        }
    }

    pub fn quarter(self) -> i64 {
        (self.month + 2) / 3
    }

    pub fn day_of_quarter(self) -> i64 {
        let quarter_start = month_start(self.year, self.quarter() * 3 - 2);
        month_start(self.year, self.month) - quarter_start + self.day
    }
}

/// The first day of a month. Months outside 1 to 12 continue into the neighbouring years.
fn month_start(year: i64, month: i64) -> i64 {
    let (years, month) = (year + (month - 1).div_euclid(12) - 2000, (month - 1).rem_euclid(12) + 1);
    let date = Date::constant(2000 + years.rem_euclid(CYCLE_YEARS) as i16, month as i8, 1);
    let within_cycle = date.duration_since(CYCLE_START).as_hours() / 24;
    CYCLE_START_DAYS + years.div_euclid(CYCLE_YEARS) * CYCLE_DAYS + within_cycle
}

/// Day number `day` of the `months` months that start with `month`.
fn day_in(year: i64, month: i64, months: i64, name: &str, day: i64) -> Result<i64> {
    let start = month_start(within("year", year, -YEAR_MAX, YEAR_MAX)?, month);
    Ok(start + within(name, day, 1, month_start(year, month + months) - start)? - 1)
}

pub fn calendar_date(year: i64, month: i64, day: i64) -> Result<i64> {
    day_in(year, within("month", month, 1, 12)?, 1, "day", day)
}

/// A day beyond the end of the month becomes its last day.
pub fn clamped_date(year: i64, month: i64, day: i64) -> Result<i64> {
    let start = calendar_date(year, month, 1)?;
    Ok((start + day).min(month_start(year, month + 1)) - 1)
}

pub fn ordinal_date(year: i64, day: i64) -> Result<i64> {
    day_in(year, 1, 12, "ordinalDay", day)
}

pub fn quarter_date(year: i64, quarter: i64, day: i64) -> Result<i64> {
    day_in(year, within("quarter", quarter, 1, 4)? * 3 - 2, 3, "dayOfQuarter", day)
}

/// In ISO 8601, the first week of a year contains January 4, and the last week December 28.
pub fn week_date(week_year: i64, week: i64, day: i64) -> Result<i64> {
    let fourth = calendar_date(week_year, 1, 4)?;
    let weeks = Civil::of(calendar_date(week_year, 12, 28)?).week;
    let (week, day) = (within("week", week, 1, weeks)?, within("dayOfWeek", day, 1, 7)?);
    Ok(fourth - Civil::of(fourth).day_of_week + (week - 1) * 7 + day)
}

/// January 31 plus one month is the last day of February.
pub fn add_months(days: i64, months: i64) -> Result<i64> {
    let civil = Civil::of(days);
    let months = (civil.year * 12 + civil.month - 1).checked_add(months).ok_or(Error::Overflow)?;
    clamped_date(months.div_euclid(12), months.rem_euclid(12) + 1, civil.day).map_err(|_| Error::Overflow)
}

/// The number of complete months, which is negative if `to` is earlier.
pub fn months_between(from: i64, to: i64) -> i64 {
    let packed = |civil: Civil| (civil.year * 12 + civil.month) * 32 + civil.day;
    (packed(Civil::of(to)) - packed(Civil::of(from))) / 32
}
