//! Replays recorded changes of files on a modelled file system and drive. It is pure.

use super::drive::Drive;
use std::collections::HashMap;

pub const PAGE_BYTES: u64 = 4096;
/// The spare area of a drive that has 2^30 bytes of flash for each 10^9 bytes of capacity.
pub const SPARE: f64 = 0.0737;

/// A class of files whose contents have similar lifetimes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stream {
    HotLog,
    ColdLog,
    Data,
    /// The index, and all small files.
    Index,
}

/// A change of one file. Positions and lengths are in pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Write {
        file: u32,
        start: u32,
        end: u32,
        stream: Stream,
    },
    Allocate {
        file: u32,
        pages: u32,
    },
    /// A deletion is a truncation to no pages.
    Truncate {
        file: u32,
        pages: u32,
    },
}

/// The drive that a replay uses.
#[derive(Clone, Copy)]
pub struct Setup {
    /// It must be at least the [`peak_pages`] of the changes.
    pub logical_pages: usize,
    pub unit_pages: usize,
    pub has_discards: bool,
    pub has_streams: bool,
}

/// What a part of a replay wrote.
#[derive(Debug, Default, PartialEq)]
pub struct Wear {
    pub host_pages: u64,
    pub flash_pages: u64,
    /// The share of the drive that files took, averaged over the written pages.
    pub mean_fill: f64,
}

/// Returns the most pages that all files had at one time.
pub fn peak_pages(changes: &[Change]) -> usize {
    let (mut lengths, mut used, mut peak) = (HashMap::<u32, u32>::new(), 0, 0);
    for change in changes {
        let (file, at_least, at_most) = match *change {
            Change::Write { file, end: pages, .. } | Change::Allocate { file, pages } => {
                (file, pages, u32::MAX)
            }
            Change::Truncate { file, pages } => (file, 0, pages),
        };
        let length = lengths.entry(file).or_default();
        used -= *length as usize;
        *length = (*length).clamp(at_least, at_most);
        used += *length as usize;
        peak = peak.max(used);
    }
    peak
}

/// A file system on a drive.
pub struct Volume {
    setup: Setup,
    drive: Drive,
    /// The logical pages of each file, in the order of its offsets.
    files: HashMap<u32, Vec<u32>>,
    is_used: Vec<bool>,
    used_pages: usize,
    /// The search for a free page continues here.
    cursor: usize,
}

impl Volume {
    pub fn new(setup: Setup) -> Self {
        let mut drive = Drive::new(setup.logical_pages, SPARE, setup.unit_pages);
        if !setup.has_discards {
            (0..setup.logical_pages as u32).for_each(|page| drive.write(page, 0));
        }
        let is_used = vec![false; setup.logical_pages];
        Self { setup, drive, files: HashMap::new(), is_used, used_pages: 0, cursor: 0 }
    }

    pub fn replay(&mut self, changes: &[Change]) -> Wear {
        let (before, mut host_pages, mut fill_sum) = (self.drive.programmed_pages(), 0, 0.0);
        for change in changes {
            match *change {
                Change::Write { file, start, end, stream } => {
                    self.grow(file, end);
                    let stream = if self.setup.has_streams { stream as usize } else { 0 };
                    for page in &self.files[&file][start as usize..end as usize] {
                        self.drive.write(*page, stream);
                    }
                    host_pages += u64::from(end - start);
                    fill_sum += f64::from(end - start) * self.used_pages as f64 / self.is_used.len() as f64;
                }
                Change::Allocate { file, pages } => self.grow(file, pages),
                Change::Truncate { file, pages } => self.shrink(file, pages),
            }
        }
        let flash_pages = self.drive.programmed_pages() - before;
        Wear { host_pages, flash_pages, mean_fill: fill_sum / host_pages.max(1) as f64 }
    }

    fn grow(&mut self, file: u32, length: u32) {
        let pages = self.files.entry(file).or_default();
        while pages.len() < length as usize {
            assert!(self.used_pages < self.is_used.len(), "the volume is smaller than the peak of its files");
            if !std::mem::replace(&mut self.is_used[self.cursor], true) {
                pages.push(self.cursor as u32);
                self.used_pages += 1;
            }
            self.cursor = (self.cursor + 1) % self.is_used.len();
        }
    }

    fn shrink(&mut self, file: u32, length: u32) {
        let Some(pages) = self.files.get_mut(&file) else { return };
        for page in pages.drain(pages.len().min(length as usize)..) {
            self.is_used[page as usize] = false;
            self.used_pages -= 1;
            if self.setup.has_discards {
                self.drive.discard(page);
            }
        }
        if length == 0 {
            self.files.remove(&file);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(file: u32, start: u32, end: u32) -> Change {
        Change::Write { file, start, end, stream: Stream::HotLog }
    }

    #[test]
    fn a_file_keeps_its_pages_when_it_is_overwritten_and_freed_pages_are_reused_last() {
        let changes = [
            Change::Allocate { file: 1, pages: 4 },
            write(1, 0, 2),
            write(1, 1, 3),
            Change::Truncate { file: 1, pages: 3 },
            write(2, 0, 2),
            write(1, 0, 4),
        ];
        assert_eq!(peak_pages(&changes), 6);
        let setup = Setup { logical_pages: 6, unit_pages: 64, has_discards: true, has_streams: false };
        let mut volume = Volume::new(setup);
        let wear = volume.replay(&changes);
        assert_eq!((wear.host_pages, wear.flash_pages), (10, 10));
        assert_eq!(volume.files[&1], [0, 1, 2, 3]);
        assert_eq!(volume.files[&2], [4, 5]);
    }

    #[test]
    fn discards_and_streams_each_reduce_the_amplification_of_files_with_two_lifetimes() {
        // Two files of 64 pages are written side by side. One lives for 2 rounds, and the other for 40.
        let mut changes = Vec::new();
        for round in 0..300 {
            let classes = [(round, Stream::HotLog, 2), (1000 + round, Stream::Data, 40)];
            for start in 0..64 {
                changes.extend(classes.map(|(file, stream, _)| Change::Write {
                    file,
                    start,
                    end: start + 1,
                    stream,
                }));
            }
            for (file, _, lifetime) in classes {
                changes.extend(
                    (round >= lifetime).then(|| Change::Truncate { file: file - lifetime, pages: 0 }),
                );
            }
        }
        let (warm_up, measured) = changes.split_at(changes.len() / 2);
        let logical_pages = peak_pages(&changes) / 4 * 5;
        let amplification = |has_discards: bool, has_streams: bool| {
            let mut volume = Volume::new(Setup { logical_pages, unit_pages: 32, has_discards, has_streams });
            volume.replay(warm_up);
            let wear = volume.replay(measured);
            wear.flash_pages as f64 / wear.host_pages as f64
        };
        let (neither, discards, both) =
            (amplification(false, false), amplification(true, false), amplification(true, true));
        assert!(neither > discards && discards > 1.2, "{neither} and {discards}");
        assert_eq!(both, 1.0);
    }
}
