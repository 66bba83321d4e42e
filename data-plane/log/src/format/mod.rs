//! The bytes on disk: pure encoding and decoding, no I/O.
//!
//! A segment file is `header | frame | frame | ... | footer`; the footer exists once it is sealed. All
//! integers are little-endian; "varint" is LEB128. Every checksum is crc32c XOR a salt made of the log's id
//! and the place, so that bytes of another log, another segment or another offset never validate.
//!
//! `tests/golden/segment-v1.seg` holds every kind of record of version 1; `tests/golden/cold-v2` is a log with cold segments.

mod footer;
mod frame;
mod record;
mod segment;
mod wire;

pub use footer::{FOOTER_TRAILER_LEN, Footer, FooterGroup};
pub use frame::{FRAME_HEADER_LEN, FRAME_MAGIC, FrameHeader, durable_seq_of_plausible, end_marker};
pub use record::{Checkpoint, EntryMeta, Record, RunStart, put_entry, put_run_start};
pub use segment::{FORMAT_VERSION, HeaderError, ORIGIN_LOG, SEGMENT_HEADER_LEN, SegmentHeader};
pub use wire::{Malformed, Reader};

/// Of frames and footers, and of segments that have nothing to do with cold ones: older builds read those.
const FIRST_VERSION: u32 = 1;

/// A main segment that has all its payloads in it.
pub const CLASS_MIXED: u8 = 0;
/// A main segment whose cold payloads may lie in cold segments.
pub const CLASS_HOT: u8 = 1;
/// One of those (`state/cold.rs`).
pub const CLASS_COLD: u8 = 2;

/// Ids from here on are of cold segments. The main ones would reach it after 600 PiB.
pub const COLD_IDS: u64 = 10_000_000_000;

/// True for the id of a cold segment.
pub fn is_cold(segment: u64) -> bool {
    segment >= COLD_IDS
}

/// The main segment that was being written when this one began; of a main segment, itself. Orders both kinds by age.
pub fn begun_in(segment: u64) -> u64 {
    segment % COLD_IDS
}

/// Binds a checksum to its place. SplitMix64's finalizer over the parts: cheap, and every bit counts.
pub fn salt(log_id: u64, segment: u64, offset: u64) -> u32 {
    let mut mixed = 0u64;
    for part in [log_id, segment, offset] {
        mixed = (mixed ^ part).wrapping_add(0x9E37_79B9_7F4A_7C15);
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^= mixed >> 31;
    }
    (mixed ^ (mixed >> 32)) as u32
}
