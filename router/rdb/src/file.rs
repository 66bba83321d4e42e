//! Reads an RDB file one key at a time.

use crate::decode::{self, Dialect};
use crate::error::{Error, Problem, Unsupported};
use crate::input::Input;
use crate::value::Value;
use bytes::Bytes;
use std::io::BufRead;

const SLOT_SIZES: u8 = 244;
const FUNCTION: u8 = 245;
const FUNCTION_OF_RELEASE_CANDIDATE: u8 = 246;
const MODULE_DATA: u8 = 247;
const IDLE_TIME: u8 = 248;
const FREQUENCY: u8 = 249;
const AUXILIARY_FIELD: u8 = 250;
const DATABASE_SIZES: u8 = 251;
pub const EXPIRY_MS: u8 = 252;
const EXPIRY_SECONDS: u8 = 253;
const DATABASE: u8 = 254;
pub const END: u8 = 255;

const FIRST_VERSION_WITH_CHECKSUM: u16 = 5;
/// A diskless synchronization ends with this many random hexadecimal digits, which `redis-cli --rdb -` passes on.
const END_MARK_BYTES: usize = 40;

/// A part of a file.
#[derive(Clone, Debug, PartialEq)]
pub enum Item {
    /// A key with its value.
    Key(Entry),
    /// Content that belongs to no key and was skipped.
    Skipped {
        /// Its position in the file.
        offset: u64,
        /// What it is.
        content: Unsupported,
    },
}

/// A key of a file.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    /// Its position in the file.
    pub offset: u64,
    /// The number of its database.
    pub database: u64,
    /// Its name.
    pub key: Bytes,
    /// When it expires, in milliseconds since 1970. The time may have passed.
    pub expire_at_ms: Option<u64>,
    /// Its value, or the reason why the value was skipped.
    pub value: Result<Value, Unsupported>,
}

/// An iterator over the items of a file. It ends after the first error.
///
/// The checksum is at the end of the file, so the items are verified only when the iterator has ended without an
/// error.
pub struct Reader<R> {
    input: Input<R>,
    version: u16,
    dialect: Dialect,
    database: u64,
    has_ended: bool,
}

/// Returns true if these first bytes of a file, at least ten, are those of an RDB file. Text never matches.
pub fn has_signature(start: &[u8]) -> bool {
    start.first_chunk().and_then(version).is_some() && start.get(9).is_some_and(|next| *next >= SLOT_SIZES)
}

fn version(header: &[u8; 9]) -> Option<u16> {
    let digits = header.strip_prefix(b"REDIS").or_else(|| header.strip_prefix(b"VALKEY"))?;
    digits.iter().try_fold(0, |n, digit| digit.is_ascii_digit().then(|| n * 10 + u16::from(digit - b'0')))
}

impl<R: BufRead> Reader<R> {
    /// Reads the header. A value that needs more than `value_bytes_max` of memory is an error.
    pub fn new(from: R, value_bytes_max: u64) -> Result<Self, Error> {
        let mut input = Input::new(from, value_bytes_max);
        let version =
            version(&input.array()?).ok_or(Error { offset: 0, key: None, problem: Problem::NotRdb })?;
        let dialect = Dialect::of(version).map_err(|problem| input.error(problem))?;
        Ok(Self { input, version, dialect, database: 0, has_ended: false })
    }

    /// Returns the number of bytes that have been read.
    pub fn offset(&self) -> u64 {
        self.input.offset()
    }

    fn item(&mut self) -> Result<Option<Item>, Error> {
        let input = &mut self.input;
        let mut expire_at_ms = None;
        loop {
            input.begin_value();
            let offset = input.offset();
            match input.byte()? {
                END => return self.finish().map(|()| None),
                DATABASE => self.database = input.length()?,
                EXPIRY_MS => expire_at_ms = Some(input.time_ms()?),
                EXPIRY_SECONDS => expire_at_ms = Some(u64::from(u32::from_le_bytes(input.array()?)) * 1000),
                DATABASE_SIZES => input.skip_lengths(2)?,
                SLOT_SIZES => input.skip_lengths(3)?,
                IDLE_TIME => input.skip_lengths(1)?,
                FREQUENCY => _ = input.byte()?,
                AUXILIARY_FIELD => {
                    // Since Redis 7, such a base is a complete RDB file with the extension .rdb.
                    let (name, value) = (input.string()?, input.string()?);
                    if name == "aof-base" && value != "0" {
                        return Err(input.error(Problem::AppendOnly));
                    }
                }
                MODULE_DATA => {
                    return Ok(Some(Item::Skipped { offset, content: decode::skip_module(input)? }));
                }
                FUNCTION => {
                    let _source = input.string()?;
                    return Ok(Some(Item::Skipped { offset, content: Unsupported::Function }));
                }
                FUNCTION_OF_RELEASE_CANDIDATE => {
                    return Err(input.error(Problem::Unsupported(Unsupported::Function)));
                }
                first => {
                    let kind = decode::value_type(input, first, self.dialect)?;
                    let key = input.string()?;
                    let value = decode::value(input, kind)
                        .map_err(|error| Error { key: Some(key.clone()), ..error })?;
                    // Old versions of Redis could leave empty collections, which Redis also ignores.
                    if !value.as_ref().is_ok_and(Value::is_empty_collection) {
                        let database = self.database;
                        return Ok(Some(Item::Key(Entry { offset, database, key, expire_at_ms, value })));
                    }
                    expire_at_ms = None;
                }
            }
        }
    }

    fn finish(&mut self) -> Result<(), Error> {
        if self.version >= FIRST_VERSION_WITH_CHECKSUM {
            let computed = self.input.checksum();
            // A server with `rdbchecksum no` stores zero.
            if ![0, computed].contains(&u64::from_le_bytes(self.input.array()?)) {
                return Err(self.input.error(Problem::Checksum));
            }
        }
        // An append-only file starts with an RDB file. Ignoring its commands would silently lose the newest writes.
        let mut rest = Vec::new();
        while rest.len() <= END_MARK_BYTES
            && let Some(byte) = self.input.next_byte()?
        {
            rest.push(byte);
        }
        let is_end_mark = rest.len() == END_MARK_BYTES && rest.iter().all(u8::is_ascii_hexdigit);
        if !rest.is_empty() && !is_end_mark {
            return Err(self
                .input
                .corrupt("more data follows the end of the snapshot, as in an append-only file"));
        }
        Ok(())
    }
}

impl<R: BufRead> Iterator for Reader<R> {
    type Item = Result<Item, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.has_ended {
            return None;
        }
        let item = self.item().transpose();
        self.has_ended = !matches!(item, Some(Ok(_)));
        item
    }
}
