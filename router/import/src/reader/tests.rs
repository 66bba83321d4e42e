//! The reader's limits, and its agreement with another CSV implementation. `source/tests.rs` covers the forms of files.

use super::json::Objects;
use super::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::io::{Cursor, Read};

const ROW_BYTES_MAX: usize = 1 << 20;

fn wanted() -> Wanted {
    Wanted { columns: Vec::new(), is_whole_row: true, row_bytes_max: ROW_BYTES_MAX }
}

/// Delivers one byte at a time, as a slow pipe can.
struct Trickle(Cursor<Vec<u8>>);

impl Read for Trickle {
    fn read(&mut self, into: &mut [u8]) -> std::io::Result<usize> {
        self.0.read(&mut into[..1])
    }
}

#[test]
fn what_the_csv_crate_writes_is_read_back() {
    let mut rng = StdRng::seed_from_u64(1);
    let pieces = ["a", "é", ",", ";", "\"", "\\", " ", "\t", "\n", "\r\n", "\r", ""];
    for round in 0..60 {
        let mut cell = || (0..3).map(|_| pieces[rng.random_range(0..pieces.len())]).collect::<String>();
        let rows: Vec<_> = (0..8).map(|_| vec![cell(), "x".to_owned(), cell()]).collect();
        let delimiter = b",;\t"[round % 3];
        let terminator = if round % 2 == 0 { ::csv::Terminator::CRLF } else { ::csv::Terminator::Any(b'\n') };
        let mut writer =
            ::csv::WriterBuilder::new().delimiter(delimiter).terminator(terminator).from_writer(Vec::new());
        rows.iter().for_each(|row| writer.write_record(row).expect("written"));
        let text =
            Text::new("t".into(), Box::new(Trickle(Cursor::new(writer.into_inner().expect("flushed")))));
        let options = Options {
            delimiter: Some(delimiter),
            header: Some(false),
            allows_doubtful_rows: true,
            ..Options::default()
        };
        let mut sheet = Sheet::open(text, &options, &wanted()).expect("opens");
        for row in rows {
            assert!(sheet.advance().expect("reads"));
            assert_eq!(sheet.row().iter().map(String::from_utf8_lossy).collect::<Vec<_>>(), row);
        }
        assert!(!sheet.advance().expect("ends"));
    }
}

#[test]
fn an_endless_row_is_refused_at_the_limit() {
    let endless = |start: &str, byte: u8| {
        Text::new("t".into(), Box::new(Cursor::new(start.to_owned()).chain(std::io::repeat(byte))))
    };
    for (start, byte, message) in [
        ("id,n\n1,\"", b'x', "t:2: the row is longer than the limit of 1.0 MiB; check for an unclosed quote"),
        ("id,n\n1,\"", b'\n', "t:2: the row is longer than the limit"),
        ("", b'x', "t:1: the row is longer than the limit"),
    ] {
        let read = Sheet::open(endless(start, byte), &Options::default(), &wanted())
            .and_then(|mut sheet| sheet.advance());
        let failure = read.expect_err(start);
        assert!(failure.to_string().starts_with(message), "{failure}");
    }
    for start in ["{\"id\":\"", "[{\"id\":\""] {
        let failure =
            Objects::open(endless(start, b'x'), ROW_BYTES_MAX).expect("opens").advance().expect_err(start);
        assert_eq!(failure.to_string(), "t:1: the row is longer than the limit of 1.0 MiB");
    }
    let wide = Text::new("t".into(), Box::new(Cursor::new("a,".repeat(200_000))));
    let options = Options { delimiter: Some(b','), ..Options::default() };
    let failure = Sheet::open(wide, &options, &wanted()).map(drop).expect_err("too wide");
    assert_eq!(failure.to_string(), "t:1: the row has more than 100000 columns, which is the limit");
}

#[test]
fn a_document_is_decoded_and_has_a_limit() {
    let file = tempfile::NamedTempFile::new().expect("temp file");
    let read = |content: &[u8]| {
        std::fs::write(file.path(), content).expect("write");
        bytes::read_document(file.path(), 10, "tests").unwrap_or_else(|failure| failure.to_string())
    };
    assert_eq!(read(b"\xff\xfea\0:\0"), "a:");
    assert!(read(b"a\nK\xf6ln").ends_with(":2: the text is not UTF-8; save the file as UTF-8"));
    assert!(read(&[b'a'; 11]).ends_with("is larger than 10 B, the limit for tests"));
}
