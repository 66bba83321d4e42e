//! What says that a device is ours, and where things lie on it. Format version 1.
//!
//! ```text
//! "UNDB-DEV" | version | id | extent_bytes | half_bytes | is_ready | zeros | crc32c      512 bytes, in blocks 0 and 1
//! ```
//! A format writes the label, the journal, and the label again as ready. So one that was cut short is neither foreign nor
//! taken for a device that has lost its journal.

use std::io::{self, ErrorKind};

use super::disk::{BLOCK, Disk};
use super::{DeviceAccess, DeviceOptions, damaged, put_numbers, seal, take_numbers, unseal};

const MAGIC: &[u8] = b"UNDB-DEV";
const FORMAT_VERSION: u64 = 1;
/// The smallest sector: no crash tears a label.
const LABEL_BYTES: usize = 512;
/// File systems, partition tables, volume managers and RAID all leave a mark this near to one of the ends.
const BLANK_BYTES: u64 = 1 << 20;
/// Where they are on a device, the marks of those who may take it over and leave a copy of our label standing: a partition
/// table, swap, RAID (two versions), LVM, LUKS, XFS, ext4.
const FOREIGN_MARKS: [(usize, &[u8]); 8] = [
    (510, b"\x55\xAA"),
    (4086, b"SWAPSPACE2"),
    (0, b"\xFC\x4E\x2B\xA9"),
    (4096, b"\xFC\x4E\x2B\xA9"),
    (512, b"LABELONE"),
    (0, b"LUKS"),
    (0, b"XFSB"),
    (1080, b"\x53\xEF"),
];
const EXTENTS_MIN: u64 = 16;
const FORMAT_EXTENTS_MAX: u64 = 1 << 20;
const EXTENT_BYTES_MAX: u64 = 1 << 30;
const HALF_BYTES_MIN: u64 = 32 << 10;
const HALF_BYTES_MAX: u64 = 64 << 20;

#[derive(Clone, Copy)]
pub(super) struct Label {
    /// Random, so that no journal of an earlier format counts.
    pub id: u64,
    pub extent_bytes: u64,
    /// Of the journal. Names may fill two quarters of it and extents a third, so the whole catalog always fits.
    pub half_bytes: u64,
    pub is_ready: bool,
}

impl Label {
    /// That of the device, or a new one if it is blank and may be formatted. Never writes.
    pub fn find(disk: &Disk, options: &DeviceOptions) -> io::Result<Label> {
        let blocks = if disk.bytes < 2 * BLOCK as u64 { Vec::new() } else { disk.read_blocks(0, 2)? };
        let copies = blocks.iter().flatten().filter_map(|block| Label::decode(block));
        let found = copies.collect::<io::Result<Vec<_>>>()?.into_iter().max_by_key(|label| label.is_ready);
        match found {
            _ if has_foreign_mark(&blocks) => Err(foreign()),
            Some(label) if label.extents(disk) < EXTENTS_MIN => Err(damaged("it is smaller than it was")),
            Some(label) if label.is_ready => Ok(label),
            None if blocks
                .iter()
                .any(|block| block.as_ref().is_none_or(|block| block.starts_with(MAGIC))) =>
            {
                Err(damaged("both copies of its label are corrupted"))
            }
            None if !is_blank(disk)? => Err(foreign()),
            _ if options.access != DeviceAccess::FormatIfBlank => Err(io::Error::new(
                ErrorKind::NotFound,
                "it is blank, but should hold a store's files; name the device that has them",
            )),
            _ => Label::new(disk, options.extent_bytes),
        }
    }

    fn new(disk: &Disk, mut extent_bytes: u64) -> io::Result<Label> {
        let refuse = |what: String| Err(io::Error::new(ErrorKind::InvalidInput, what));
        while extent_bytes > 0 && disk.bytes / extent_bytes > FORMAT_EXTENTS_MAX {
            extent_bytes *= 2;
        }
        // Room for a device that grows fourfold, and on a small one for about a name an extent. An open reads all of it.
        let extents = disk.bytes.checked_div(extent_bytes).unwrap_or(0);
        let half_bytes = (extents * 256).clamp(HALF_BYTES_MIN, HALF_BYTES_MAX / 4).max(extents * 64);
        let half_bytes = half_bytes.next_multiple_of(BLOCK as u64);
        let label = Label { id: rand::random(), extent_bytes, half_bytes, is_ready: false };
        if !label.is_sound() {
            return refuse(format!(
                "extents of {extent_bytes} bytes: choose a multiple of 4 KiB up to 1 GiB"
            ));
        }
        if label.extents(disk) < EXTENTS_MIN {
            let needed = label.extent_at(EXTENTS_MIN as u32);
            return refuse(format!("it has {} bytes, but needs at least {needed}", disk.bytes));
        }
        Ok(label)
    }

    fn is_sound(&self) -> bool {
        (1..=EXTENT_BYTES_MAX).contains(&self.extent_bytes)
            && (HALF_BYTES_MIN..=HALF_BYTES_MAX).contains(&self.half_bytes)
            && [self.extent_bytes, self.half_bytes].iter().all(|bytes| bytes.is_multiple_of(BLOCK as u64))
    }

    fn decode(block: &[u8]) -> Option<io::Result<Label>> {
        let mut bytes = unseal(block.get(..LABEL_BYTES)?)?.strip_prefix(MAGIC)?;
        let [version, id, extent_bytes, half_bytes, ready] = take_numbers(&mut bytes)?;
        if version > FORMAT_VERSION {
            let what = format!(
                "it has format {version}, this build reads up to {FORMAT_VERSION}; run a newer build"
            );
            return Some(Err(io::Error::new(ErrorKind::Unsupported, what)));
        }
        Some(Label { id, extent_bytes, half_bytes, is_ready: ready != 0 }).filter(Label::is_sound).map(Ok)
    }

    /// Writes each copy that is not this already, durably.
    pub fn settle(&self, disk: &Disk) -> io::Result<()> {
        let mut bytes = MAGIC.to_vec();
        put_numbers(
            &mut bytes,
            &[FORMAT_VERSION, self.id, self.extent_bytes, self.half_bytes, self.is_ready.into()],
        );
        let mut block = seal(bytes, LABEL_BYTES);
        block.resize(BLOCK, 0);
        for (copy, found) in disk.read_blocks(0, 2)?.iter().enumerate() {
            if found.as_ref() != Some(&block) {
                disk.write(&[&block], (copy * BLOCK) as u64)?;
                disk.flush()?;
            }
        }
        Ok(())
    }

    /// Where a half of the journal begins, and where its mirror does.
    pub fn half_at(&self, half: u64) -> [u64; 2] {
        [half, half + 2].map(|place| 2 * BLOCK as u64 + place * self.half_bytes)
    }

    pub fn extent_at(&self, extent: u32) -> u64 {
        let first = (2 * BLOCK as u64 + 4 * self.half_bytes).next_multiple_of(self.extent_bytes);
        first + u64::from(extent) * self.extent_bytes
    }

    /// Not written down: a device that has grown has more at its next open.
    pub fn extents(&self, disk: &Disk) -> u64 {
        let listable = self.half_bytes / 4 / size_of::<u32>() as u64;
        (disk.bytes.saturating_sub(self.extent_at(0)) / self.extent_bytes).min(listable)
    }

    pub fn name_bytes_max(&self) -> usize {
        self.half_bytes as usize / 2
    }
}

fn foreign() -> io::Error {
    io::Error::new(
        ErrorKind::InvalidData,
        "it holds data that is not UNDB's, and was left unchanged; name another device or, if that data is \
         not needed, overwrite the device's first and last MiB with zeros",
    )
}

fn has_foreign_mark(blocks: &[Option<Vec<u8>>]) -> bool {
    FOREIGN_MARKS.iter().any(|(at, mark)| {
        let Some(Some(block)) = blocks.get(at / BLOCK) else { return false };
        // The checksum of a good label may look like one.
        block[at % BLOCK..].starts_with(mark) && (at % BLOCK >= LABEL_BYTES || Label::decode(block).is_none())
    })
}

fn is_blank(disk: &Disk) -> io::Result<bool> {
    let len = disk.bytes.min(BLANK_BYTES);
    let (mut bytes, zeros) = (vec![0; len as usize], vec![0; len as usize]);
    for at in [0, disk.bytes - len] {
        disk.direct.read_exact_at(&mut bytes, at)?;
        if bytes != zeros {
            return Ok(false);
        }
    }
    Ok(true)
}
