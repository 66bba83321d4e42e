//! Encodes an RDB file: [`FILE_START`], the keys, and [`FileChecksum::end`].

use crate::encode::{Output, element_count, type_byte};
use crate::file::{END, EXPIRY_MS};
use crate::input::CRC;
use crate::stream_encoding::StreamEncoding;
use crate::value::{StreamId, Value};
use crc::{Digest, Table};

/// The header of Redis 7.0, which later versions and Valkey load too, and the selection of database 0.
pub const FILE_START: &[u8] = b"REDIS0010\xfe\x00";

/// The checksum of a file that is being written.
pub struct FileChecksum(Digest<'static, u64, Table<16>>);

impl Default for FileChecksum {
    fn default() -> Self {
        Self(CRC.digest())
    }
}

impl FileChecksum {
    /// Takes the next bytes of the file.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// Returns the last bytes of the file.
    pub fn end(mut self) -> Vec<u8> {
        self.update(&[END]);
        [&[END][..], &self.0.finalize().to_le_bytes()].concat()
    }
}

/// Encodes one key whose value arrives in pieces of one type, so that it never has to be in memory as a whole.
#[derive(Default)]
pub struct KeyEncoder {
    encoding: StreamEncoding,
    count: u64,
    stream_len: u64,
    first_id: Option<StreamId>,
}

impl KeyEncoder {
    /// Begins a key for a server that uses this encoding of streams.
    pub fn new(encoding: StreamEncoding) -> Self {
        Self { encoding, ..Self::default() }
    }

    /// Returns the encoding of the next elements. Of a stream, only the entries are used.
    pub fn piece(&mut self, piece: &Value) -> Vec<u8> {
        self.count += element_count(piece);
        if let Value::Stream(stream) = piece {
            self.stream_len += stream.entries.len() as u64;
            self.first_id = self.first_id.or(stream.entries.first().map(|first| first.id));
        }
        let mut out = Output(Vec::new());
        out.elements(piece, self.encoding);
        out.0
    }

    /// Takes the last piece, which may be empty and has the state of a stream. Returns the bytes that go before the earlier
    /// pieces, and those that go after them.
    pub fn finish(mut self, key: &[u8], expire_at_ms: Option<u64>, last: &Value) -> [Vec<u8>; 2] {
        let (mut before, mut after) = (Output(Vec::new()), Output(self.piece(last)));
        if let Some(at_ms) = expire_at_ms {
            // Redis reads a signed number.
            before.raw(&[EXPIRY_MS]).raw(&i64::try_from(at_ms).unwrap_or(i64::MAX).to_le_bytes());
        }
        before.raw(&[type_byte(last)]).string(key).count(last, self.count);
        if let Value::Stream(stream) = last {
            after.stream_state(stream, self.stream_len, self.first_id.unwrap_or_default());
        }
        [before.0, after.0]
    }
}
