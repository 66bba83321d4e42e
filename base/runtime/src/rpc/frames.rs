//! Finds the frames in one direction of an HTTP/2 connection (RFC 9113, section 4.1).

const HEADER_BYTES: usize = 9;
const PING_BYTES: usize = HEADER_BYTES + size_of::<PingPayload>();
/// A client sends this many bytes before its first frame.
pub(super) const PREFACE_BYTES: usize = 24;

const PING: u8 = 6;
const ACK: u8 = 1;
/// HTTP/2 does not define this type, and requires a peer that does not know it to ignore it.
const RECEIPT: u8 = 0xf5;
pub(super) const RECEIPT_FRAME: &[u8] = &[0, 0, 0, RECEIPT, 0, 0, 0, 0, 0];

pub(super) type PingPayload = [u8; 8];

/// The frames that matter for keep-alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Frame {
    Ping(PingPayload),
    Pong(PingPayload),
    Receipt,
}

pub(super) struct FrameScanner {
    /// It also holds the payload of a ping.
    header: [u8; PING_BYTES],
    header_len: usize,
    payload_left: usize,
}

impl FrameScanner {
    /// The first frame begins after `preface_bytes`.
    pub fn new(preface_bytes: usize) -> Self {
        Self { header: [0; PING_BYTES], header_len: 0, payload_left: preface_bytes }
    }

    pub fn is_between_frames(&self) -> bool {
        self.header_len == 0 && self.payload_left == 0
    }

    fn wanted_len(&self) -> usize {
        let is_ping = self.header_len >= HEADER_BYTES && self.header[..4] == [0, 0, 8, PING];
        if is_ping { PING_BYTES } else { HEADER_BYTES }
    }

    /// Takes the next bytes, and reports the frames that they complete.
    pub fn scan(&mut self, mut bytes: &[u8], mut found: impl FnMut(Frame)) {
        while bytes.len() > self.payload_left {
            bytes = &bytes[std::mem::take(&mut self.payload_left)..];
            let len = bytes.len().min(self.wanted_len() - self.header_len);
            self.header[self.header_len..][..len].copy_from_slice(&bytes[..len]);
            bytes = &bytes[len..];
            self.header_len += len;
            if self.header_len < self.wanted_len() {
                continue;
            }
            let [high, middle, low, kind, flags, _, _, _, _, payload @ ..] = self.header;
            if std::mem::take(&mut self.header_len) == PING_BYTES {
                found(if flags & ACK == 0 { Frame::Ping(payload) } else { Frame::Pong(payload) });
                continue;
            }
            self.payload_left = u32::from_be_bytes([0, high, middle, low]) as usize;
            if kind == RECEIPT {
                found(Frame::Receipt);
            }
        }
        self.payload_left -= bytes.len();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_found_wherever_the_bytes_are_cut() {
        let frame = |kind, flags, payload: &[u8]| {
            [&[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, 0], payload].concat()
        };
        let sent = [
            vec![PING; PREFACE_BYTES],
            frame(PING, 0, &[1; 8]),
            frame(0, 0, RECEIPT_FRAME),
            RECEIPT_FRAME.to_vec(),
            frame(PING, ACK, &[2; 8]),
        ]
        .concat();
        for size in 1..=sent.len() {
            let (mut scanner, mut found) = (FrameScanner::new(PREFACE_BYTES), Vec::new());
            sent.chunks(size).for_each(|bytes| scanner.scan(bytes, |frame| found.push(frame)));
            assert_eq!(found, [Frame::Ping([1; 8]), Frame::Receipt, Frame::Pong([2; 8])], "{size}");
            assert!(scanner.is_between_frames());
            scanner.scan(&[0], drop);
            assert!(!scanner.is_between_frames());
        }
    }
}
