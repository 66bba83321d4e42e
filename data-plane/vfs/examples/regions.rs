//! What a commit costs when hot and cold values are written to different places (docs/internals/design-decisions.md).
//!
//! `cargo run --release -p undb-vfs --example regions`, in a directory of the disk that is to be measured.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use undb_vfs::{File, Fs, OpenHow, OsFs};

const COMMITS: usize = 100;
const ROUNDS: usize = 9;

#[derive(Clone, Copy, PartialEq)]
enum Layout {
    OneRecycled,
    /// Such a file is never dead as a whole, so it cannot be recycled.
    TwoRegions,
    TwoRecycled,
}

fn main() -> io::Result<()> {
    println!(
        "| commits/s of | one recycled file | two regions of a new file | two recycled files |\n|---|---|---|---|"
    );
    for bytes in [16_500, 66_000, 525_000] {
        let mut rates =
            [Layout::OneRecycled, Layout::TwoRegions, Layout::TwoRecycled].map(|l| (l, Vec::new()));
        for _ in 0..ROUNDS {
            for (layout, rates) in &mut rates {
                rates.push(commits_per_s(*layout, bytes)?);
            }
        }
        let [one, regions, two] = rates.map(|(_, mut rates)| *rates.select_nth_unstable(ROUNDS / 2).1);
        println!("| {} KiB | {one} | {regions} | {two} |", bytes >> 10);
    }
    Ok(())
}

fn commits_per_s(layout: Layout, bytes: usize) -> io::Result<u64> {
    let (dir, len) = (tempfile::tempdir_in(".")?, COMMITS * bytes);
    let frame: Vec<u8> = (0..bytes).map(|_| rand::random()).collect();
    let (cold, hot) = frame.split_at(if layout == Layout::OneRecycled { 0 } else { bytes / 3 });
    let first = open(&dir.path().join("first"), layout, len)?;
    let second =
        (layout == Layout::TwoRecycled).then(|| open(&dir.path().join("second"), layout, len)).transpose()?;
    let began = Instant::now();
    for nth in 0..COMMITS {
        first.write_all_at(hot, (nth * hot.len()) as u64)?;
        if !cold.is_empty() {
            second
                .as_ref()
                .unwrap_or(&first)
                .write_all_at(cold, (COMMITS * hot.len() + nth * cold.len()) as u64)?;
        }
        first.sync_data()?;
        second.iter().try_for_each(|second| second.sync_data())?;
    }
    Ok((COMMITS as f64 / began.elapsed().as_secs_f64()) as u64)
}

/// As the log opens its segments.
fn open(path: &Path, layout: Layout, len: usize) -> io::Result<Arc<dyn File>> {
    let fs = OsFs::default();
    let file = fs.open(path, OpenHow::CreateNew)?;
    file.allocate(len as u64)?;
    if layout == Layout::TwoRegions {
        return Ok(file);
    }
    file.write_all_at(&vec![1; len], 0)?;
    file.sync_data()?;
    file.advise(0..len as u64, undb_vfs::Advice::DontNeed);
    fs.open(path, OpenHow::Overwrite)
}
