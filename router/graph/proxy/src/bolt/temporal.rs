//! Dates, times and durations as the structures of Bolt 5, in which the seconds of a datetime count in UTC.

use boltr::BoltValue;
use boltr::packstream::encode::{encode_int, encode_string, encode_struct_header};
use boltr::types::tag;
use bytes::BytesMut;
use undb_temporal::{DAY, Duration, Error, Kind, Moment, Result, SECOND, Temporal, Zone};

/// Returns `None` for a value that is not temporal.
pub fn read(value: &BoltValue) -> Option<Result<Temporal>> {
    let nanos = |seconds: i64, nanos: i64| i128::from(seconds) * SECOND + i128::from(nanos);
    let moment = match value {
        BoltValue::Date(it) => Moment::at(Kind::Date, i128::from(it.days) * DAY, &Zone::UTC),
        BoltValue::LocalTime(it) => time(Kind::LocalTime, it.nanoseconds, 0),
        BoltValue::Time(it) => time(Kind::Time, it.nanoseconds, it.tz_offset_seconds),
        BoltValue::LocalDateTime(it) => {
            Moment::at(Kind::LocalDateTime, nanos(it.seconds, it.nanoseconds), &Zone::UTC)
        }
        BoltValue::DateTime(it) => Zone::fixed(it.tz_offset_seconds)
            .and_then(|zone| Moment::at(Kind::DateTime, nanos(it.seconds, it.nanoseconds), &zone)),
        BoltValue::DateTimeZoneId(it) => Zone::parse(&it.tz_id)
            .and_then(|zone| Moment::at(Kind::DateTime, nanos(it.seconds, it.nanoseconds), &zone)),
        BoltValue::Duration(it) => {
            return Some(
                Duration::new(it.months, it.days, nanos(it.seconds, it.nanoseconds)).map(Temporal::from),
            );
        }
        _ => return None,
    };
    Some(moment.map(Temporal::from))
}

fn time(kind: Kind, nanos: i64, offset_seconds: i64) -> Result<Moment> {
    if !(0..DAY).contains(&i128::from(nanos)) {
        return Err(Error::Invalid(format!(
            "a time of day must be less than 24 hours, not {nanos} nanoseconds"
        )));
    }
    Moment::showing(kind, nanos.into(), &Zone::fixed(offset_seconds)?)
}

pub fn write(value: &Temporal, out: &mut BytesMut) {
    let split = |nanos: i128| (nanos.div_euclid(SECOND) as i64, nanos.rem_euclid(SECOND) as i64);
    let moment = match value {
        Temporal::Moment(moment) => moment,
        Temporal::Duration(it) => {
            let (seconds, nanos) = split(it.nanos());
            return structure(tag::DURATION, &[it.months(), it.days(), seconds, nanos], None, out);
        }
    };
    let ((seconds, nanos), offset) = (split(moment.instant()), i64::from(moment.offset_seconds()));
    match (moment.kind(), moment.zone_name()) {
        (Kind::Date, _) => structure(tag::DATE, &[moment.days()], None, out),
        (Kind::LocalTime, _) => structure(tag::LOCAL_TIME, &[moment.time_of_day()], None, out),
        (Kind::Time, _) => structure(tag::TIME, &[moment.time_of_day(), offset], None, out),
        (Kind::LocalDateTime, _) => structure(tag::LOCAL_DATE_TIME, &[seconds, nanos], None, out),
        (_, None) => structure(tag::DATE_TIME, &[seconds, nanos, offset], None, out),
        (_, zone_name) => structure(tag::DATE_TIME_ZONE_ID, &[seconds, nanos], zone_name, out),
    }
}

fn structure(tag: u8, numbers: &[i64], text: Option<&str>, out: &mut BytesMut) {
    encode_struct_header(out, tag, numbers.len() + usize::from(text.is_some()));
    numbers.iter().for_each(|number| encode_int(out, *number));
    text.into_iter().for_each(|text| encode_string(out, text));
}
