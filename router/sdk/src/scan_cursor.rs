//! Scan cursors, which name their table so that a scan cannot be resumed in a later table with the same name.
//!
//! ```text
//! position | padding: 8 bytes | scope: u32 | table id: u64 | CRC-32C of all that: u32
//! ```
//! The scope is the CRC-32C of the cluster id, a slash and the table's name. Ids are compared only within one scope, so a cursor
//! also works in a copy of the table, and at another site. Any other bytes are a plain position, as earlier releases wrote it.
//!
//! Those releases read a whole cursor as a position. Its position therefore has its last byte reduced by one, and the padding is
//! 0xFF, so that the cursor sorts just before the true position. If that byte is 0, it is unchanged and the padding is 0.

use crate::{Result, Table};
use bytes::{BufMut, Bytes};

const PADDING_LEN: usize = 8;

fn encode(position: &[u8], scope: u32, table_id: u64) -> Bytes {
    let Some((last, stem)) = position.split_last() else { return Bytes::new() };
    let mut cursor = stem.to_vec();
    cursor.put_u8(last.saturating_sub(1));
    cursor.put_bytes(if *last == 0 { 0 } else { 0xFF }, PADDING_LEN);
    cursor.put_u32(scope);
    cursor.put_u64(table_id);
    let checksum = crc32c::crc32c(&cursor);
    cursor.put_u32(checksum);
    cursor.into()
}

/// Returns the position, the scope and the table id, or `None` for a plain position.
fn decode(cursor: &[u8]) -> Option<(Bytes, u32, u64)> {
    let (body, checksum) = cursor.split_last_chunk::<4>()?;
    let (rest, table_id) = body.split_last_chunk::<8>()?;
    let (rest, scope) = rest.split_last_chunk::<4>()?;
    let (rest, padding) = rest.split_last_chunk::<PADDING_LEN>()?;
    let (last, stem) = rest.split_last()?;
    let position = [stem, &[last.wrapping_add(padding[0] & 1)]].concat();
    (crc32c::crc32c(body) == u32::from_be_bytes(*checksum))
        .then(|| (position.into(), u32::from_be_bytes(*scope), u64::from_be_bytes(*table_id)))
}

impl Table {
    fn cursor_scope(&self) -> u32 {
        crc32c::crc32c(format!("{}/{}", self.core.discovery.load().cluster_id, self.name()).as_bytes())
    }

    /// Returns the cursor for a position in the table of a pinned handle.
    #[doc(hidden)] // For proxies.
    pub fn cursor_at(&self, position: Bytes) -> Bytes {
        match self.pinned_id() {
            Some(id) => encode(&position, self.cursor_scope(), id),
            None => position,
        }
    }

    /// Returns the position of a cursor. A pinned handle belongs to the cursor's table from then on.
    #[doc(hidden)] // For proxies.
    pub fn accept_cursor(&self, cursor: Bytes) -> Result<Bytes> {
        let Some((position, scope, table_id)) = decode(&cursor) else { return Ok(cursor) };
        if scope == self.cursor_scope() {
            self.confirm_id(table_id)?;
        }
        Ok(position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_keeps_its_position_and_is_not_confused_with_a_key() {
        for position in [&b"a\0\x01"[..], b"a\0", b"\0", b"\xff"] {
            let cursor = encode(position, 7, 9);
            assert_eq!(decode(&cursor), Some((Bytes::from_static(position), 7, 9)));
            assert_eq!(decode(position), None);
            assert_eq!(decode(&[b"key\0\x01", &cursor[..]].concat()), None);
        }
    }

    #[test]
    fn an_earlier_release_resumes_at_the_same_record() {
        let cursor = encode(b"k\0\x01b", 7, 9);
        assert!(b"k\0\x01a\xff\xff"[..] < cursor[..] && cursor[..] < b"k\0\x01b"[..]);
    }
}
