//! Reads the timestamps of traces as Unix milliseconds. A time without an offset is taken as UTC.

use chrono::{DateTime, NaiveDate, NaiveDateTime, NaiveTime};

/// The end of the year 9999.
const UNIX_MS_MAX: i64 = 253_402_300_799_999;
const YEAR_FIRST: &[&str] = &["%Y-%m-%d", "%Y/%m/%d"];
const DAY_FIRST: &[&str] = &["%d/%m/%Y", "%d.%m.%Y", "%d-%m-%Y"];
const MONTH_FIRST: &[&str] = &["%m/%d/%Y", "%m-%d-%Y"];
const CLOCKS: [&str; 4] = ["%H:%M:%S%.f", "%H:%M", "%I:%M:%S %p", "%I:%M %p"];

/// The form of all timestamps of one file.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum TimeFormat<'a> {
    /// A number, of which this many make a second.
    Unix(f64),
    /// A date in one of these forms, with an optional time of day and offset.
    Calendar(&'a [&'a str]),
    /// A complete `strftime` pattern.
    Pattern(&'a str),
}

impl TimeFormat<'_> {
    /// Finds the format that reads the most of `texts`. It fails if the order of day and month cannot be told.
    pub fn detect<'t>(texts: impl Iterator<Item = &'t str> + Clone) -> Result<Self, &'static str> {
        let first = texts.clone().next().unwrap_or_default();
        if let Ok(number) = first.parse::<f64>() {
            let mut compact = ["%Y%m%d", "%Y%m%d%H%M", "%Y%m%d%H%M%S"].into_iter().zip([8, 12, 14]);
            let is_recent = first.starts_with("19") || first.starts_with("20");
            let fits = |(pattern, digits): &(&str, usize)| {
                is_recent
                    && first.len() == *digits
                    && texts.clone().all(|text| parse_pattern(text, pattern).is_some())
            };
            // The unit follows from the size: a time since 1973 has at least 12 digits in milliseconds.
            let unit = [1.0, 1e3, 1e6].into_iter().find(|unit| number < 1e11 * unit).unwrap_or(1e9);
            return Ok(compact.find(fits).map_or(Self::Unix(unit), |(pattern, _)| Self::Pattern(pattern)));
        }
        if Self::Calendar(YEAR_FIRST).parse(first).is_some() {
            return Ok(Self::Calendar(YEAR_FIRST));
        }
        let read =
            |dates| texts.clone().take_while(|text| Self::Calendar(dates).parse(text).is_some()).count();
        match (read(DAY_FIRST), read(MONTH_FIRST)) {
            (days, months) if days == months && days > 0 => {
                Err("cannot tell whether the day or the month comes first")
            }
            (days, months) => Ok(Self::Calendar(if days > months { DAY_FIRST } else { MONTH_FIRST })),
        }
    }

    /// `None` if the text has another form, or if the time is before 1970 or after 9999.
    pub fn parse(self, text: &str) -> Option<u64> {
        let unix_ms = match self {
            Self::Unix(unit) => text
                .parse::<f64>()
                .ok()
                .filter(|number| number.is_finite())
                .map(|n| (n / unit * 1e3).round() as i64),
            Self::Calendar(dates) => dates.iter().find_map(|date| parse_calendar(text, date)),
            Self::Pattern(pattern) => parse_pattern(text, pattern),
        }?;
        u64::try_from(unix_ms).ok().filter(|_| unix_ms <= UNIX_MS_MAX)
    }
}

fn parse_calendar(text: &str, date: &str) -> Option<i64> {
    let (day, rest) = NaiveDate::parse_and_remainder(text, date).ok()?;
    if rest.is_empty() {
        return Some(day.and_time(NaiveTime::MIN).and_utc().timestamp_millis());
    }
    let rest = rest.strip_prefix(['T', ' '])?;
    let rest = rest.strip_suffix("UTC").or(rest.strip_suffix('Z')).unwrap_or(rest).trim_end();
    CLOCKS.iter().find_map(|clock| match NaiveTime::parse_and_remainder(rest, clock).ok()? {
        (time, "") => Some(day.and_time(time).and_utc().timestamp_millis()),
        (time, offset) => {
            let with_offset = format!("{} {}", day.and_time(time), offset.trim());
            Some(DateTime::parse_from_str(&with_offset, "%Y-%m-%d %H:%M:%S%.f %#z").ok()?.timestamp_millis())
        }
    })
}

fn parse_pattern(text: &str, pattern: &str) -> Option<i64> {
    if let Ok(time) = DateTime::parse_from_str(text, pattern) {
        return Some(time.timestamp_millis());
    }
    let time = NaiveDateTime::parse_from_str(text, pattern)
        // A pattern may end with the hour, or with the day.
        .or_else(|_| NaiveDateTime::parse_from_str(&format!("{text} 00"), &format!("{pattern} %M")))
        .or_else(|_| NaiveDate::parse_from_str(text, pattern).map(|day| day.and_time(NaiveTime::MIN)));
    Some(time.ok()?.and_utc().timestamp_millis())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 25 April 2018, 13:00 UTC.
    const UNIX_MS: u64 = 1_524_661_200_000;

    fn read(text: &str) -> Option<u64> {
        TimeFormat::detect([text].into_iter()).ok()?.parse(text)
    }

    #[test]
    fn common_formats_give_the_same_time() {
        for text in [
            "2018-04-25T13:00:00Z",
            "2018-04-25 13:00:00.000",
            "2018-04-25T15:00:00+02:00",
            "2018-04-25 08:00 -0500",
            "2018-04-25 13:00:00+00",
            "2018/04/25 13:00 UTC",
            "25.04.2018 13:00",
            "4/25/2018 1:00:00 PM",
            "201804251300",
            "1524661200",
            "1524661200.0",
            "1524661200000",
            "1524661200000000000",
        ] {
            assert_eq!(read(text), Some(UNIX_MS), "{text}");
        }
        assert_eq!([read("2018-04-25"), read("20180425")], [Some(UNIX_MS - 13 * 3_600_000); 2]);
        assert_eq!(TimeFormat::Pattern("%Y%m%d%H").parse("2018042513"), Some(UNIX_MS));
    }

    #[test]
    fn what_is_no_time_or_is_ambiguous_is_refused() {
        for text in [
            "",
            "noon",
            "NaN",
            "-5",
            "1e300",
            "2018-02-30",
            "2018-04-25 25:00",
            "2018-04-25 13:00 CET",
            "01/02/2018",
        ] {
            assert_eq!(read(text), None, "{text}");
        }
        let format = TimeFormat::detect(["01/02/2018", "13/02/2018"].into_iter());
        assert_eq!(format, Ok(TimeFormat::Calendar(DAY_FIRST)));
    }
}
