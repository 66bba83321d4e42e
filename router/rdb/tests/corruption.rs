//! Damaged input gives an error with its position, and never a panic or a large allocation.

use crate::versions::FILES;
use crate::{LIMIT, items, sealed};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use undb_rdb::{Entry, Item, Problem, Reader, decode_payload, encode_payload};

#[test]
fn every_truncation_and_every_changed_byte_is_detected() {
    for (server, file) in FILES {
        for at in 0..file.len() {
            let error = items(&file[..at]).expect_err("truncated");
            assert!(
                matches!(error.problem, Problem::Truncated) && error.offset == at as u64,
                "{server}: {error}"
            );
            let mut changed = file.to_vec();
            changed[at] ^= 1 << (at % 8);
            assert!(items(&changed).is_err(), "{server}: byte {at}");
        }
    }
}

#[test]
fn whatever_is_read_from_a_damaged_file_is_well_formed() {
    let mut random = StdRng::seed_from_u64(1);
    let mut values = 0;
    for round in 0..1500 {
        let mut file = FILES[round % FILES.len()].1.to_vec();
        for _ in 0..random.random_range(1..4) {
            let at = random.random_range(9..file.len());
            file[at] = [random.random(), 0, 0x80, 0x81, 0xc3, 0xff][random.random_range(0..6)];
        }
        for item in Reader::new(&file[..], LIMIT).expect("the header is intact") {
            if let Ok(Item::Key(Entry { value: Ok(value), .. })) = item {
                assert_eq!(decode_payload(&encode_payload(&value), LIMIT).expect("valid"), value);
                values += 1;
            }
        }
    }
    assert!(values > 1500, "{values}");
}

#[test]
fn a_claimed_length_allocates_nothing() {
    let problem = |body: &[u8], limit| decode_payload(&sealed(body), limit).expect_err("refused").problem;
    let huge = b"\x81\x7f\xff\xff\xff\xff\xff\xff\xff";
    for kind in [0, 1, 2, 4, 5, 14, 18, 19] {
        assert!(
            matches!(problem(&[&[kind][..], huge].concat(), u64::MAX), Problem::Truncated),
            "type {kind}"
        );
    }
    assert!(matches!(problem(&[&b"\0\xc3\x02"[..], huge, b"\0a"].concat(), u64::MAX), Problem::Corrupt(_)));
    // One literal byte and a back reference expand to 265 bytes.
    let compressed = b"\0\xc3\x05\x41\x09\0a\xe0\xff\0";
    assert!(matches!(problem(compressed, 200), Problem::TooLarge(200)));
    assert_eq!(
        decode_payload(&sealed(compressed), 300).ok(),
        Some(undb_rdb::Value::String("a".repeat(265).into()))
    );
}

#[test]
fn a_stream_with_a_wrong_stored_length_is_recounted() {
    let Ok(undb_rdb::Value::Stream(mut stream)) = crate::keys(FILES[1].1)["stream"].value.clone() else {
        panic!("no stream")
    };
    stream.groups.clear();
    let stream = undb_rdb::Value::Stream(stream);
    let payload = encode_payload(&stream);
    // The length is followed by three IDs of two bytes, the entries added, the number of groups, and the footer.
    let at = payload.len() - 10 - 2 - 6 - 1;
    assert_eq!(payload[at], 2);
    for wrong in [0, 4] {
        let body = [&payload[..at], &[wrong], &payload[at + 1..payload.len() - 10]].concat();
        assert_eq!(decode_payload(&sealed(&body), LIMIT).expect("recounted"), stream);
    }
}

#[test]
fn a_corrupt_value_of_a_file_names_its_key() {
    let error = items(b"REDIS0004\x02\x03set\x02\x01a\x01a\xff").expect_err("a member occurs twice");
    assert_eq!(error.key, Some("set".into()));
}

#[test]
fn values_that_redis_never_holds_are_refused() {
    let duplicate_member = b"\x02\x02\x01a\x01a";
    let not_a_number = b"\x05\x01\x01a\0\0\0\0\0\0\xf8\x7f";
    for body in [&duplicate_member[..], not_a_number, b"\x01\0", b"\0\x01a?"] {
        let error = decode_payload(&sealed(body), LIMIT).expect_err("refused");
        assert!(matches!(error.problem, Problem::Corrupt(_)), "{error}");
    }
    assert!(matches!(decode_payload(b"short", LIMIT).expect_err("refused").problem, Problem::Checksum));
}
