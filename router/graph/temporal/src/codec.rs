//! The stored form of temporal values. It must never change, because properties and index entries depend on it.
//!
//! ```text
//! 00 duration        months, days, seconds, nanoseconds
//! 01 datetime        seconds, nanoseconds, offset, the zone's name if it has one
//! 02 localdatetime   seconds, nanoseconds
//! 03 date            days
//! 04 time            seconds, nanoseconds, offset
//! 05 localtime       seconds, nanoseconds
//! ```
//! Nanoseconds and offsets have 4 bytes and the other numbers 8. Numbers are big-endian with the sign bit inverted, so a
//! store can order moments without decoding them. The seconds of a moment count from the epoch in UTC. A datetime
//! keeps its offset, so a newer time zone database does not change a stored value.

use crate::error::{Error, Result};
use crate::{DAY, Duration, Kind, Moment, SECOND, Temporal, Zone};

/// The kinds by their first byte. `undb-rows` relies on 0 being the duration.
const KINDS: [Kind; 6] =
    [Kind::Duration, Kind::DateTime, Kind::LocalDateTime, Kind::Date, Kind::Time, Kind::LocalTime];

impl Temporal {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![KINDS.iter().take_while(|kind| **kind != self.kind()).count() as u8];
        match self {
            Temporal::Duration(duration) => {
                put::<8>(&mut out, duration.months());
                put::<8>(&mut out, duration.days());
                put_nanos(&mut out, duration.nanos());
            }
            Temporal::Moment(date) if date.kind == Kind::Date => put::<8>(&mut out, date.days()),
            Temporal::Moment(moment) => {
                put_nanos(&mut out, moment.instant);
                if moment.kind.has_zone() {
                    put::<4>(&mut out, moment.offset.into());
                }
                out.extend(moment.zone_name().unwrap_or_default().bytes());
            }
        }
        out
    }

    pub fn decode(bytes: &[u8]) -> Result<Temporal> {
        // The comparison rejects trailing bytes and numbers that are out of range.
        read(bytes).filter(|value| value.encode() == bytes).ok_or(Error::Undecodable)
    }
}

fn read(mut bytes: &[u8]) -> Option<Temporal> {
    let rest = &mut bytes;
    let kind = *KINDS.get(usize::from(*rest.split_off_first()?))?;
    if kind == Kind::Duration {
        return Some(Duration::new(take::<8>(rest)?, take::<8>(rest)?, take_nanos(rest)?).ok()?.into());
    }
    let instant = if kind == Kind::Date { i128::from(take::<8>(rest)?) * DAY } else { take_nanos(rest)? };
    let zone = if kind.has_zone() { Zone::fixed(take::<4>(rest)?).ok()? } else { Zone::UTC };
    let mut moment = Moment::at(kind, instant, &zone).ok()?;
    if kind == Kind::DateTime && !rest.is_empty() {
        moment.zone_name = Some(std::str::from_utf8(rest).ok()?.into());
    }
    Some(moment.into())
}

fn put<const LEN: usize>(out: &mut Vec<u8>, number: i64) {
    let biased = i128::from(number) + (1 << (8 * LEN - 1));
    out.extend_from_slice(&biased.to_be_bytes()[16 - LEN..]);
}

fn take<const LEN: usize>(rest: &mut &[u8]) -> Option<i64> {
    let biased = rest.split_off(..LEN)?.iter().fold(0, |number: i128, byte| number << 8 | i128::from(*byte));
    Some((biased - (1 << (8 * LEN - 1))) as i64)
}

fn put_nanos(out: &mut Vec<u8>, nanos: i128) {
    put::<8>(out, nanos.div_euclid(SECOND) as i64);
    put::<4>(out, nanos.rem_euclid(SECOND) as i64);
}

fn take_nanos(rest: &mut &[u8]) -> Option<i128> {
    Some(i128::from(take::<8>(rest)?) * SECOND + i128::from(take::<4>(rest)?))
}
