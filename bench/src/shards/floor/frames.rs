//! The floor's format on the wire and in its log: the length of a body, the body's CRC-32C, and the body.

use std::io;

const HEADER_BYTES: usize = 8;
/// The size of a receive buffer, which limits both a frame and a batch.
pub const BUFFER_BYTES: usize = 1 << 20;

/// Appends one frame whose body consists of `parts`.
pub fn append(out: &mut Vec<u8>, parts: &[&[u8]]) {
    let start = out.len();
    out.extend_from_slice(&[0; HEADER_BYTES]);
    parts.iter().for_each(|part| out.extend_from_slice(part));
    let (header, body) = out[start..].split_at_mut(HEADER_BYTES);
    header[..4].copy_from_slice(&(body.len() as u32).to_le_bytes());
    header[4..].copy_from_slice(&crc32c::crc32c(body).to_le_bytes());
}

/// A frame whose checksum has been verified.
pub struct Frame<'a> {
    pub with_header: &'a [u8],
    pub body: &'a [u8],
}

/// Splits the bytes of a connection into frames.
pub struct Decoder {
    buffer: Vec<u8>,
    /// The bytes from `start` to `end` are received but not yet decoded.
    start: usize,
    end: usize,
}

impl Decoder {
    pub fn new() -> Self {
        Self { buffer: vec![0; BUFFER_BYTES], start: 0, end: 0 }
    }

    /// Returns the buffer for the next read from the connection.
    pub fn space(&mut self) -> &mut [u8] {
        self.buffer.copy_within(self.start..self.end, 0);
        (self.start, self.end) = (0, self.end - self.start);
        &mut self.buffer[self.end..]
    }

    /// Takes the number of bytes that were read into [`Self::space`]. Returns false if the connection is closed.
    pub fn received(&mut self, bytes: usize) -> bool {
        self.end += bytes;
        bytes > 0
    }

    /// Returns the next frame if all of it has been received.
    pub fn frame(&mut self) -> io::Result<Option<Frame<'_>>> {
        let pending = &self.buffer[self.start..self.end];
        let Some(header) = pending.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
        let header = u64::from_le_bytes(*header);
        let (len, checksum) = (HEADER_BYTES + header as u32 as usize, (header >> 32) as u32);
        if len > BUFFER_BYTES {
            return Err(io::Error::other(format!("a frame has {len} bytes; the limit is {BUFFER_BYTES}")));
        }
        let Some(with_header) = pending.get(..len) else { return Ok(None) };
        let body = &with_header[HEADER_BYTES..];
        if crc32c::crc32c(body) != checksum {
            return Err(io::Error::other("a frame has a wrong checksum"));
        }
        self.start += len;
        Ok(Some(Frame { with_header, body }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode_bytewise(bytes: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        let (mut decoder, mut bodies) = (Decoder::new(), Vec::new());
        for byte in bytes {
            decoder.space()[0] = *byte;
            decoder.received(1);
            bodies.extend(decoder.frame()?.map(|frame| frame.body.to_vec()));
        }
        Ok(bodies)
    }

    #[test]
    fn frames_are_reassembled_and_corruption_is_detected() {
        let mut bytes = Vec::new();
        append(&mut bytes, &[]);
        append(&mut bytes, &[b"key", b"value"]);
        assert_eq!(decode_bytewise(&bytes).expect("valid frames"), [&b""[..], b"keyvalue"]);
        bytes[20] ^= 1;
        assert!(decode_bytewise(&bytes).is_err());
        assert!(decode_bytewise(&[0xFF; HEADER_BYTES]).is_err());
    }
}
