//! Durations. Months, days and seconds are kept apart, because months and days vary in length.

use std::cmp::Ordering;
use std::fmt;

use crate::error::{Error, Result, invalid};
use crate::{DAY, HOUR, MINUTE, SECOND, fraction_text};

/// The average month of the Gregorian calendar, by which a fraction of a month becomes days.
const MONTH: i128 = 2_629_746 * SECOND;

/// The units of a duration: name, group (months, days or seconds) and average length.
const UNITS: [(&str, usize, i128); 11] = [
    ("years", 0, 12 * MONTH),
    ("quarters", 0, 3 * MONTH),
    ("months", 0, MONTH),
    ("weeks", 1, 7 * DAY),
    ("days", 1, DAY),
    ("hours", 2, HOUR),
    ("minutes", 2, MINUTE),
    ("seconds", 2, SECOND),
    ("milliseconds", 2, 1_000_000),
    ("microseconds", 2, 1_000),
    ("nanoseconds", 2, 1),
];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Duration {
    months: i64,
    days: i64,
    /// Its whole seconds fit in an `i64`.
    nanos: i128,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Number {
    Int(i64),
    Float(f64),
}

/// A duration whose groups may still have fractions. Each group is measured in nanoseconds.
#[derive(Default)]
pub(crate) struct Amounts([i128; 3]);

impl Amounts {
    pub fn add(&mut self, unit: &str, amount: Number) -> Result<()> {
        let Some(&(_, group, length)) = UNITS.iter().find(|(name, ..)| name.eq_ignore_ascii_case(unit))
        else {
            let names = UNITS.map(|(name, ..)| name).join(", ");
            return Err(invalid(format!("a duration has no field `{unit:.64}`; its fields are {names}")));
        };
        let nanos = match amount {
            Number::Int(amount) => i128::from(amount) * length,
            Number::Float(amount) if amount.is_nan() => return Err(invalid("a duration cannot be NaN")),
            Number::Float(amount) if amount.abs() > i64::MAX as f64 => return Err(Error::Overflow),
            Number::Float(amount) if length == 1 => amount as i128,
            Number::Float(amount) => {
                amount as i128 * length + (amount.fract() * length as f64).round() as i128
            }
        };
        self.0[group] = self.0[group].checked_add(nanos).ok_or(Error::Overflow)?;
        Ok(())
    }

    /// Carries a fraction of a month into the days, and a fraction of a day into the seconds.
    pub fn total(self) -> Result<Duration> {
        let [months, days, nanos] = self.0;
        let days = days.saturating_add(months % MONTH);
        Duration::new(narrow(months / MONTH)?, narrow(days / DAY)?, nanos.saturating_add(days % DAY))
    }
}

pub(crate) fn narrow(number: i128) -> Result<i64> {
    i64::try_from(number).map_err(|_| Error::Overflow)
}

impl Duration {
    pub fn new(months: i64, days: i64, nanos: i128) -> Result<Duration> {
        narrow(nanos.div_euclid(SECOND)).map(|_| Duration { months, days, nanos })
    }

    pub fn months(&self) -> i64 {
        self.months
    }

    pub fn days(&self) -> i64 {
        self.days
    }

    /// Everything but the months and days.
    pub fn nanos(&self) -> i128 {
        self.nanos
    }

    pub fn plus(&self, other: &Duration) -> Result<Duration> {
        let sum = |left: i64, right| left.checked_add(right).ok_or(Error::Overflow);
        Duration::new(sum(self.months, other.months)?, sum(self.days, other.days)?, self.nanos + other.nanos)
    }

    pub fn negated(&self) -> Result<Duration> {
        self.times(Number::Int(-1))
    }

    pub fn times(&self, factor: Number) -> Result<Duration> {
        match factor {
            Number::Int(factor) => Amounts(self.groups().map(|it| it.saturating_mul(factor.into()))).total(),
            Number::Float(factor) => self.scaled(|amount| amount * factor),
        }
    }

    pub fn divided_by(&self, divisor: Number) -> Result<Duration> {
        match divisor {
            Number::Int(0) | Number::Float(0.0) => Err(invalid("a duration cannot be divided by zero")),
            Number::Int(divisor) => Amounts(self.groups().map(|it| it / i128::from(divisor))).total(),
            Number::Float(divisor) => self.scaled(|amount| amount / divisor),
        }
    }

    fn scaled(&self, scale: impl Fn(f64) -> f64) -> Result<Duration> {
        let mut amounts = Amounts::default();
        for (unit, amount) in [
            ("months", self.months as f64),
            ("days", self.days as f64),
            ("seconds", (self.nanos / SECOND) as f64),
            ("nanoseconds", (self.nanos % SECOND) as f64),
        ] {
            amounts.add(unit, Number::Float(scale(amount)))?;
        }
        amounts.total()
    }

    fn groups(&self) -> [i128; 3] {
        [i128::from(self.months) * MONTH, i128::from(self.days) * DAY, self.nanos]
    }
}

/// `ORDER BY` sorts durations by their average length.
impl Ord for Duration {
    fn cmp(&self, other: &Self) -> Ordering {
        let key = |it: &Duration| (it.groups().iter().sum::<i128>(), it.months, it.days);
        key(self).cmp(&key(other))
    }
}

impl PartialOrd for Duration {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for Duration {
    fn fmt(&self, out: &mut fmt::Formatter) -> fmt::Result {
        let part = |amount: i128, letter: char| {
            if amount == 0 { String::new() } else { format!("{amount}{letter}") }
        };
        let (months, nanos) = (i128::from(self.months), self.nanos);
        write!(out, "P{}{}{}", part(months / 12, 'Y'), part(months % 12, 'M'), part(self.days.into(), 'D'))?;
        let is_zero = *self == Duration::default();
        if nanos != 0 || is_zero {
            write!(out, "T{}{}", part(nanos / HOUR, 'H'), part(nanos % HOUR / MINUTE, 'M'))?;
        }
        let (sign, rest) = (if nanos < 0 { "-" } else { "" }, (nanos % MINUTE).abs());
        if rest != 0 || is_zero {
            write!(out, "{sign}{}{}S", rest / SECOND, fraction_text(rest % SECOND))?;
        }
        Ok(())
    }
}
