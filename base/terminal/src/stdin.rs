//! Standard input as commands read it.
//!
//! When `kubectl exec` is interrupted, the command in the Pod sees a normal end of its input. `kubectl undb` therefore sends
//! chunks, each after its length as a big-endian u32, and ends with an empty chunk. Input without that end is an error.

use std::io::{self, Read};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

static IS_CHUNKED: AtomicBool = AtomicBool::new(false);

/// Must be called before anything is read.
pub fn set_chunked(is_chunked: bool) {
    IS_CHUNKED.store(is_chunked, Relaxed);
}

/// Returns the content of standard input.
pub fn open() -> Box<dyn Read + Send> {
    match IS_CHUNKED.load(Relaxed) {
        true => Box::new(Chunked { source: io::stdin(), remaining: 0, has_ended: false }),
        false => Box::new(io::stdin()),
    }
}

struct Chunked<R> {
    source: R,
    /// The unread bytes of the current chunk.
    remaining: usize,
    has_ended: bool,
}

fn cut_off() -> io::Error {
    io::Error::new(
        io::ErrorKind::ConnectionAborted,
        "the input was interrupted before its end; run the command again",
    )
}

impl<R: Read> Read for Chunked<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.remaining == 0 && !self.has_ended {
            let mut length = [0; 4];
            self.source.read_exact(&mut length).map_err(|_| cut_off())?;
            self.remaining = u32::from_be_bytes(length) as usize;
            self.has_ended = self.remaining == 0;
        }
        let wanted = buffer.len().min(self.remaining);
        if wanted == 0 {
            return Ok(0);
        }
        let count = self.source.read(&mut buffer[..wanted])?;
        self.remaining -= count;
        if count == 0 { Err(cut_off()) } else { Ok(count) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_that_is_cut_off_at_any_byte_is_an_error() {
        let sent = b"\0\0\0\x02ab\0\0\0\x01c\0\0\0\0";
        let read =
            |source: &[u8]| io::read_to_string(Chunked { source, remaining: 0, has_ended: false }).ok();
        assert_eq!(read(sent).as_deref(), Some("abc"));
        (0..sent.len()).for_each(|length| assert_eq!(read(&sent[..length]), None, "{length}"));
    }
}
