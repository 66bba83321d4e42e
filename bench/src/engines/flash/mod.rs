//! A model of the write amplification inside an SSD. Its input is real, but its results are not measurements.
//!
//! ```text
//! log, engine ─> recording.rs ─ changes of files ─> replay.rs ─ logical pages ─> drive.rs ─> pages written to flash
//! ```
//!
//! One run is recorded, and then replayed on each drive. The load and the warm-up age the drive, and only the mixed phase counts.
//!
//! ## Assumptions about the file system
//! - Every write reaches the drive at once, in whole pages of 4 KiB. A commit therefore rewrites the log's last page. The page
//!   cache merges no writes, and the file system's own metadata and journal are left out.
//! - A file gets logical pages when it is preallocated or first written, and keeps them until it is truncated or deleted. A
//!   recycled segment is overwritten in place. A preallocation writes nothing.
//! - Free pages are taken in rotation across the whole drive, however small the gap is. Real allocators prefer large extents.
//! - With discards, the drive learns of freed pages at once. Without them, it learns of a freed page only when that is overwritten,
//!   and it starts with every page written, as an old drive does.
//!
//! ## Assumptions about the drive
//! - Its capacity is chosen so that the files take 50, 80 or 90 % of it at their peak. The engine is not told, whereas a store keeps
//!   less garbage on a disk that is nearly full.
//! - It has 7.37 % of spare area. When all flash is written, it erases the unit with the fewest valid pages, and moves those to a
//!   unit that takes no host writes. It has no write buffer, compression or wear levelling.
//! - With streams, the hot log, the cold log, data files and the index each fill their own erase units.
//! - The benchmark has a few hundred small files, so what carries over to a store is the number of files per erase unit. Open units
//!   are a negligible part of a real drive, so their unwritten pages take no spare area here.

mod drive;
mod recording;
mod replay;

pub use recording::Recorder;

use super::job::{Figures, Job};
use super::{size, table};
use replay::{Change, PAGE_BYTES, SPARE, Setup, Volume, peak_pages};
use serde::{Deserialize, Serialize};

const FILL_PERCENTS: [usize; 3] = [50, 80, 90];
/// The state counts as steady once the host has written the drive's capacity this many times.
const DRIVE_WRITES_MIN: f64 = 2.0;
/// With a smaller spare area, the few open units decide the result.
const SPARE_UNITS_MIN: f64 = 4.0;

/// The modelled write amplification on one drive.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FlashFigures {
    pub erase_unit_bytes: u64,
    /// The share of the drive that files took at their peak.
    pub peak_fill_percent: usize,
    /// The same on average during the mixed phase.
    pub mean_fill_percent: f64,
    pub has_discards: bool,
    /// Bytes sent to the drive per byte of keys and values.
    pub host: f64,
    /// Bytes written to flash per byte sent to the drive, with one stream.
    pub flash_one_stream: f64,
    /// The same with separate streams.
    pub flash_separate_streams: f64,
    /// How often the drive's capacity was written before the mixed phase.
    pub drive_writes_before: f64,
    /// The size of the spare area in erase units.
    pub spare_units: f64,
}

/// Parses the size of an erase unit.
pub fn parse_erase_unit(text: &str) -> Result<u64, String> {
    match size::parse(text)? {
        bytes if (256 << 10..=1 << 30).contains(&bytes) && bytes.is_multiple_of(PAGE_BYTES) => Ok(bytes),
        _ => Err("use a multiple of 4KiB from 256KiB to 1GiB".into()),
    }
}

/// Replays `changes` on every drive. Those from index `measured_from` on were caused by `user_bytes` of keys and values.
pub fn model(
    erase_units: &[u64],
    changes: &[Change],
    measured_from: usize,
    user_bytes: u64,
) -> Vec<FlashFigures> {
    let (peak_pages, (aging, measured)) = (peak_pages(changes).max(1), changes.split_at(measured_from));
    let figures = |erase_unit_bytes: u64, peak_fill_percent: usize, has_discards: bool| {
        let logical_pages = peak_pages * 100 / peak_fill_percent;
        let unit_pages = (erase_unit_bytes / PAGE_BYTES) as usize;
        let [(before, one), (_, separate)] = [false, true].map(|has_streams| {
            let mut volume = Volume::new(Setup { logical_pages, unit_pages, has_discards, has_streams });
            (volume.replay(aging), volume.replay(measured))
        });
        FlashFigures {
            erase_unit_bytes,
            peak_fill_percent,
            mean_fill_percent: 100.0 * one.mean_fill,
            has_discards,
            host: (one.host_pages * PAGE_BYTES) as f64 / user_bytes.max(1) as f64,
            flash_one_stream: one.flash_pages as f64 / one.host_pages.max(1) as f64,
            flash_separate_streams: separate.flash_pages as f64 / separate.host_pages.max(1) as f64,
            drive_writes_before: before.host_pages as f64 / logical_pages as f64,
            spare_units: logical_pages as f64 * SPARE / unit_pages as f64,
        }
    };
    let mut rows = Vec::new();
    for erase_unit_bytes in erase_units {
        for has_discards in [true, false] {
            rows.extend(FILL_PERCENTS.map(|percent| figures(*erase_unit_bytes, percent, has_discards)));
        }
    }
    rows
}

/// Returns the table of one engine, or `None` if its run was not recorded.
pub fn lines(job: &Job, figures: &Figures) -> Option<String> {
    if figures.flash_model.is_empty() {
        return None;
    }
    let title = format!(
        "MODEL, not a measurement: the writes of {}{} at {}, replayed on a simulated SSD.\n\
         Its garbage collection is greedy, and its spare area is {:.2} %. Files have {}. Real firmware differs.\n\
         Write amplification: host = bytes sent to the drive per byte of keys and values, flash = bytes written to\n\
         flash per byte sent, total = host * flash. The streams are the hot log, cold log, data files and index.",
        job.name,
        figures.mark(),
        size::shown(job.value_bytes),
        100.0 * SPARE,
        size::shown(job.file_bytes()),
    );
    let names = [
        "erase unit",
        "discards",
        "full % peak / mean",
        "host",
        "one stream: flash / total",
        "separate streams: flash / total",
        "warning",
    ];
    let rows: Vec<_> = figures.flash_model.iter().map(FlashFigures::cells).collect();
    Some(format!("{title}\n\n{}", table::markdown(names, &rows)))
}

impl FlashFigures {
    fn cells(&self) -> [String; 7] {
        let with_total = |flash: f64| format!("{flash:.2} / {:.2}", flash * self.host);
        [
            size::shown(self.erase_unit_bytes),
            if self.has_discards { "yes" } else { "no" }.to_owned(),
            format!("{} / {:.0}", self.peak_fill_percent, self.mean_fill_percent),
            format!("{:.2}", self.host),
            with_total(self.flash_one_stream),
            with_total(self.flash_separate_streams),
            self.warning().to_owned(),
        ]
    }

    fn warning(&self) -> &'static str {
        if self.spare_units < SPARE_UNITS_MIN {
            "too few erase units: raise --data"
        } else if self.drive_writes_before < DRIVE_WRITES_MIN {
            "no steady state: raise --warm-up"
        } else {
            ""
        }
    }
}

#[cfg(test)]
mod tests {
    use super::replay::Stream;
    use super::*;

    #[test]
    fn only_the_measured_changes_count_and_a_short_warm_up_is_flagged() {
        // A file of 1,000 pages is written three times before measuring begins, and then once more for 500 pages of user data.
        let changes = [Change::Write { file: 0, start: 0, end: 1000, stream: Stream::Data }; 4];
        let rows = model(&[8 * PAGE_BYTES], &changes, 3, 500 * PAGE_BYTES);
        assert_eq!(rows.len(), 6);
        assert!(rows.iter().all(|row| (row.host, row.flash_one_stream) == (2.0, 1.0)), "{rows:?}");
        assert_eq!(rows[0].warning(), "no steady state: raise --warm-up");
        assert_eq!(rows[1].cells(), ["32 KiB", "yes", "80 / 80", "2.00", "1.00 / 2.00", "1.00 / 2.00", ""]);
        let table = lines(&Job::example(), &Figures { flash_model: rows, ..Figures::default() });
        assert!(table.expect("the run was recorded").starts_with("MODEL, not a measurement"));
    }
}
