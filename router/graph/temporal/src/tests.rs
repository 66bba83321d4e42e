//! What the TCK does not check: the stored form, transitions of time zones, and the ends of the ranges.

use crate::*;

fn value(kind: Kind, text: &str) -> Temporal {
    Temporal::parse(kind, text).expect(text)
}

fn moment(kind: Kind, text: &str) -> Moment {
    let Temporal::Moment(moment) = value(kind, text) else { panic!("{text} is a duration") };
    moment
}

fn duration(text: &str) -> Duration {
    let Temporal::Duration(duration) = value(Kind::Duration, text) else { panic!("{text} is a moment") };
    duration
}

#[test]
fn the_stored_form_does_not_change() {
    for (kind, text, hex) in [
        (Kind::Duration, "P1M-2DT-0.5S", "0080000000000000017ffffffffffffffe7fffffffffffffff9dcd6500"),
        (Kind::DateTime, "1970-01-01T01:00:01+01:00", "0180000000000000018000000080000e10"),
        (Kind::DateTime, "1970-01-01T00:00:00Z[UTC]", "0180000000000000008000000080000000555443"),
        (Kind::LocalDateTime, "1970-01-01T00:01:00.000000002", "02800000000000003c80000002"),
        (Kind::Date, "1969-12-31", "037fffffffffffffff"),
        (Kind::Time, "00:00:00+00:01", "047fffffffffffffc4800000008000003c"),
        (Kind::LocalTime, "00:00:03", "05800000000000000380000000"),
    ] {
        let bytes = value(kind, text).encode();
        assert_eq!(bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>(), hex, "{text}");
        assert_eq!(Temporal::decode(&bytes).map(|it| it.to_string()).as_deref(), Ok(text));
        assert_eq!(Temporal::decode(&bytes[..8]), Err(Error::Undecodable));
    }
    assert_eq!(Temporal::decode(&[3; 9]), Err(Error::Undecodable), "the year is out of range");
    assert_eq!(Temporal::decode(&[6; 9]), Err(Error::Undecodable), "the kind is unknown");
}

#[test]
fn moments_order_as_their_encodings_and_survive_text() {
    let mut seed = 45_u64;
    let mut random = || {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        i128::from(seed as i64)
    };
    let zones = ["Z", "+01:00", "-17:59:59", "Europe/Paris", "Europe/Berlin", "Australia/Lord_Howe"];
    let zones = zones.map(|zone| Zone::parse(zone).expect(zone));
    for kind in &Kind::ALL[..5] {
        let mut values: Vec<Temporal> = Vec::new();
        for scale in [1, 100, 3_000_000].repeat(40) {
            let instant = random() * scale;
            values
                .extend(zones.iter().map(|zone| Moment::at(*kind, instant, zone).expect("in range").into()));
        }
        values.sort();
        for pair in values.windows(2) {
            assert_eq!(pair[0].cmp(&pair[1]), pair[0].encode().cmp(&pair[1].encode()), "{pair:?}");
            assert_eq!(Temporal::decode(&pair[0].encode()).as_ref(), Ok(&pair[0]));
            assert_eq!(value(*kind, &pair[0].to_string()), pair[0]);
        }
    }
}

#[test]
fn arithmetic_follows_daylight_saving_time() {
    for (start, added, end) in [
        ("2024-03-30T12:00", "P1D", "2024-03-31T12:00:00+02:00"),
        ("2024-03-30T12:00", "PT24H", "2024-03-31T13:00:00+02:00"),
        ("2024-03-31T02:30", "PT0S", "2024-03-31T03:30:00+02:00"),
        ("2024-10-27T02:30", "PT0S", "2024-10-27T02:30:00+02:00"),
        ("2024-10-27T02:30", "PT1H", "2024-10-27T02:30:00+01:00"),
        ("2024-10-28T02:30", "P-1D", "2024-10-27T02:30:00+01:00"),
        ("2024-01-31T00:00", "P1M", "2024-02-29T00:00:00+01:00"),
        ("2024-01-01T00:00", "P100000Y6M", "+102024-07-01T00:00:00+02:00"),
    ] {
        let sum = moment(Kind::DateTime, &format!("{start}[Europe/Paris]")).plus(&duration(added));
        assert_eq!(sum.expect(start).to_string(), format!("{end}[Europe/Paris]"));
    }
}

#[test]
fn results_beyond_the_range_are_errors() {
    let (first, last) = (moment(Kind::Date, "-999999999-01-01"), moment(Kind::Date, "+999999999-12-31"));
    assert_eq!(first.days()..=last.days(), calendar::DAYS);
    assert_eq!(last.plus(&duration("P1D")), Err(Error::Overflow));
    assert_eq!(first.plus(&duration("P-1M")), Err(Error::Overflow));
    for extreme in [i64::MIN, i64::MAX] {
        let huge = Duration::new(extreme, extreme, i128::from(extreme) * SECOND).expect("in range");
        assert_eq!(moment(Kind::DateTime, "2024[Europe/Paris]").plus(&huge), Err(Error::Overflow));
        assert_eq!(huge.plus(&huge), Err(Error::Overflow));
        assert_eq!(huge.times(Number::Int(extreme)), Err(Error::Overflow));
        assert_eq!(huge.divided_by(Number::Float(1e-300)), Err(Error::Overflow));
        assert_eq!(Temporal::from(huge).component("nanoseconds"), Err(Error::Overflow));
        assert_eq!(duration(&huge.to_string()), huge);
    }
}

#[test]
fn wrong_texts_are_refused() {
    for (kind, texts) in [
        (
            Kind::Date,
            &["", "2023-02-29", "2023-13", "21.07.2015", "07/21/2015", "2015-07-21T10", "2021-W53", "201é5"]
                [..],
        ),
        (Kind::LocalTime, &["", "24:00", "12:60", "12:00Z", "12.5", "123", "1:2:3:4", "12:00:00.1234567890"]),
        (Kind::Time, &["12:00+19:00", "12:00+01:60", "12:00[Europe/Paris]"]),
        (Kind::LocalDateTime, &["2015-07-21T", "2015-07-21T10:00+01:00", "1437514832"]),
        (Kind::DateTime, &["2015-07-21T10:00[Mars/Base]", "2015-07-21T10:00+01:00[Europe/Paris]"]),
        (
            Kind::Duration,
            &["", "P", "PT", "P1DT", "P1H", "P1D1Y", "PT10", "P1", "1D", "P9223372036854775807Y"],
        ),
    ] {
        for text in texts {
            let error = Temporal::parse(kind, text).expect_err(text).to_string();
            assert!(error.starts_with(&format!("'{text}' is not a {kind}: ")), "{error}");
        }
    }
}
