//! The primitives of the format: lengths, strings and LZF, with the position, the checksum and the memory limit.

use crate::error::{Error, Problem};
use bytes::Bytes;
use crc::{CRC_64_REDIS, Crc, Digest, Table};
use std::io::{ErrorKind, Read};

pub static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// A string's buffer grows by at most this much before the bytes have arrived.
const READ_BYTES_MAX: usize = 1 << 20;
/// The longest back reference of LZF turns 3 bytes into 264.
const LZF_RATIO_MAX: u64 = 88;

/// A position in a file or a payload.
pub struct Input<R> {
    from: R,
    offset: u64,
    digest: Digest<'static, u64, Table<16>>,
    value_bytes: u64,
    value_bytes_max: u64,
}

enum Length {
    Plain(u64),
    /// The number of a special encoding of a string.
    Encoded(u8),
}

impl<R: Read> Input<R> {
    pub fn new(from: R, value_bytes_max: u64) -> Self {
        Self { from, offset: 0, digest: CRC.digest(), value_bytes: 0, value_bytes_max }
    }

    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the checksum of everything that has been read.
    pub fn checksum(&self) -> u64 {
        self.digest.clone().finalize()
    }

    pub fn error(&self, problem: Problem) -> Error {
        Error { offset: self.offset, key: None, problem }
    }

    pub fn corrupt(&self, what: &'static str) -> Error {
        self.error(Problem::Corrupt(what))
    }

    /// Resets the memory account.
    pub fn begin_value(&mut self) {
        self.value_bytes = 0;
    }

    /// Accounts for memory that the current value is about to take.
    pub fn charge(&mut self, bytes: u64) -> Result<(), Error> {
        self.value_bytes = self.value_bytes.saturating_add(bytes);
        if self.value_bytes > self.value_bytes_max {
            return Err(self.error(Problem::TooLarge(self.value_bytes_max)));
        }
        Ok(())
    }

    /// Appends an element, and accounts for its slot in the vector.
    pub fn push<T>(&mut self, to: &mut Vec<T>, element: T) -> Result<(), Error> {
        self.charge(size_of::<T>() as u64)?;
        to.push(element);
        Ok(())
    }

    /// Reads a count, and then that many elements.
    pub fn sequence<T>(
        &mut self,
        mut element: impl FnMut(&mut Self) -> Result<T, Error>,
    ) -> Result<Vec<T>, Error> {
        let mut elements = Vec::new();
        for _ in 0..self.length()? {
            let next = element(self)?;
            self.push(&mut elements, next)?;
        }
        Ok(elements)
    }

    /// Reads a byte, or returns `None` at the end.
    pub fn next_byte(&mut self) -> Result<Option<u8>, Error> {
        match self.byte() {
            Ok(byte) => Ok(Some(byte)),
            Err(Error { problem: Problem::Truncated, .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn fill(&mut self, mut buffer: &mut [u8]) -> Result<(), Error> {
        while !buffer.is_empty() {
            match self.from.read(buffer) {
                Ok(0) => return Err(self.error(Problem::Truncated)),
                Ok(read) => {
                    self.digest.update(&buffer[..read]);
                    self.offset += read as u64;
                    buffer = &mut buffer[read..];
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(self.error(Problem::Io(error))),
            }
        }
        Ok(())
    }

    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let mut bytes = [0; N];
        self.fill(&mut bytes)?;
        Ok(bytes)
    }

    pub fn byte(&mut self) -> Result<u8, Error> {
        Ok(self.array::<1>()?[0])
    }

    /// Reads a time in milliseconds since 1970. An earlier time becomes 0.
    pub fn time_ms(&mut self) -> Result<u64, Error> {
        Ok(u64::try_from(i64::from_le_bytes(self.array()?)).unwrap_or(0))
    }

    pub fn bytes(&mut self, len: u64) -> Result<Vec<u8>, Error> {
        self.charge(len)?;
        let mut bytes = Vec::new();
        while (bytes.len() as u64) < len {
            let start = bytes.len();
            bytes.resize(start + (len - start as u64).min(READ_BYTES_MAX as u64) as usize, 0);
            self.fill(&mut bytes[start..])?;
        }
        Ok(bytes)
    }

    fn length_or_encoding(&mut self) -> Result<Length, Error> {
        let first = self.byte()?;
        Ok(match first {
            0x00..=0x3f => Length::Plain(first.into()),
            0x40..=0x7f => Length::Plain(u64::from(first & 0x3f) << 8 | u64::from(self.byte()?)),
            0x80 => Length::Plain(u32::from_be_bytes(self.array()?).into()),
            0x81 => Length::Plain(u64::from_be_bytes(self.array()?)),
            0xc0..=0xff => Length::Encoded(first & 0x3f),
            _ => return Err(self.corrupt("a length has an unknown encoding")),
        })
    }

    pub fn length(&mut self) -> Result<u64, Error> {
        match self.length_or_encoding()? {
            Length::Plain(length) => Ok(length),
            Length::Encoded(_) => Err(self.corrupt("a length was expected, but a string was found")),
        }
    }

    /// Reads and discards `count` lengths.
    pub fn skip_lengths(&mut self, count: usize) -> Result<(), Error> {
        (0..count).try_for_each(|_| self.length().map(drop))
    }

    pub fn string(&mut self) -> Result<Bytes, Error> {
        let number = match self.length_or_encoding()? {
            Length::Plain(len) => return Ok(self.bytes(len)?.into()),
            Length::Encoded(0) => i32::from(i8::from_le_bytes(self.array()?)),
            Length::Encoded(1) => i32::from(i16::from_le_bytes(self.array()?)),
            Length::Encoded(2) => i32::from_le_bytes(self.array()?),
            Length::Encoded(3) => return self.compressed_string(),
            Length::Encoded(_) => return Err(self.corrupt("a string has an unknown encoding")),
        };
        Ok(number.to_string().into())
    }

    fn compressed_string(&mut self) -> Result<Bytes, Error> {
        let (compressed_len, len) = (self.length()?, self.length()?);
        let compressed = self.bytes(compressed_len)?;
        if len > compressed_len.saturating_mul(LZF_RATIO_MAX) {
            return Err(self.corrupt("a compressed string has an impossible length"));
        }
        self.charge(len)?;
        let string = usize::try_from(len).ok().and_then(|len| decompress(&compressed, len));
        string.map(Bytes::from).ok_or_else(|| self.corrupt("a compressed string is not valid LZF"))
    }
}

/// Decompresses LZF. Returns `None` unless the result has exactly `len` bytes.
fn decompress(mut compressed: &[u8], len: usize) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(len);
    while let Some(&control) = compressed.split_off_first() {
        let control = usize::from(control);
        if control < 32 {
            out.extend_from_slice(compressed.split_off(..control + 1)?);
        } else {
            let mut run = (control >> 5) + 2;
            if run == 9 {
                run += usize::from(*compressed.split_off_first()?);
            }
            let distance = ((control & 0x1f) << 8 | usize::from(*compressed.split_off_first()?)) + 1;
            let start = out.len().checked_sub(distance)?;
            // A run may overlap its own output, which repeats the last `distance` bytes.
            while run > 0 {
                let part = run.min(out.len() - start);
                out.extend_from_within(start..start + part);
                run -= part;
            }
        }
        if out.len() > len {
            return None;
        }
    }
    (out.len() == len).then_some(out)
}
