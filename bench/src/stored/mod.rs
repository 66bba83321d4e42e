//! `undb-bench stored`: the disk space that data takes in UNDB and in RocksDB, and when garbage collection copies.
//!
//! ## What the sizes count
//!
//! - *Extra writes* are the bytes written in the idle hour per byte of data. They include the first flush of the values below
//!   1 KiB, which make up most of the Debian index.
//! - UNDB's size is that of its log, data files and index. It excludes the unused part of the preallocated log segment (up to
//!   64 MiB) and the log's reserve (16 MiB). RocksDB is fully compacted, has no Bloom filters, and only its table files
//!   count.
//! - A full compaction enlarges the random data, because it flushes the small values to the index while the log still has
//!   them.

mod data;
mod rocksdb;
mod store;
mod tidal;

use crate::Result;
use data::Records;
use std::path::{Path, PathBuf};
use store::Store;
use undb_engine::EngineOptions;
use undb_log::LogOptions;

const MINUTE_MS: u64 = 60 * 1000;

/// Compare stored bytes with RocksDB and zstd, and simulate a day of tidal load
///
/// Each data set is loaded once. UNDB is measured as loaded, after an hour without writes, and after a full compaction
/// instead of that hour. RocksDB is fully compacted, with its default blocks of 4 KiB and with blocks of 16 KiB.
/// "Extra writes" are the bytes that UNDB writes in the idle hour, per byte of data. Time is simulated, so the results do not
/// depend on the machine or on the build profile.
#[derive(clap::Args)]
pub struct Args {
    /// A Debian package index, plain or compressed; may be repeated [default: those in /var/lib/apt/lists]
    #[arg(long, value_name = "FILE")]
    packages: Vec<PathBuf>,
    /// Size of each generated data set
    #[arg(long, value_name = "SIZE", default_value = "64MiB", value_parser = crate::size::parse)]
    data: u64,
    /// RocksDB's command-line tool, from the Debian package rocksdb-tools
    #[arg(long, value_name = "PATH", default_value = "ldb")]
    ldb: PathBuf,
    /// Directory for temporary files
    #[arg(long, default_value = ".")]
    dir: PathBuf,
}

/// Prints both tables as Markdown.
pub fn run(args: &Args) -> Result<()> {
    let version = rocksdb::version(&args.ldb)?;
    let packages = data::debian_packages(&args.packages)?;
    println!("Stored MiB, compared with {version} and zstd:\n");
    println!(
        "| Data | Records | Keys and values | UNDB, loaded | UNDB, idle | UNDB, compacted | RocksDB | RocksDB, 16 KiB blocks \
         | Extra writes |\n|---|--:|--:|--:|--:|--:|--:|--:|--:|"
    );
    print_sizes(args, "Debian package index", &packages)?;
    print_sizes(args, "JSON, 300 B to 8 KB", &data::documents(args.data))?;
    print_sizes(args, "Random bytes, 300 B to 8 KB", &data::incompressible(args.data))?;
    println!("\nA day of tidal load:\n");
    tidal::print(args)
}

fn temporary(args: &Args) -> Result<tempfile::TempDir> {
    let dir = tempfile::Builder::new().prefix("undb-bench-").tempdir_in(&args.dir);
    Ok(dir.map_err(|error| format!("cannot create a directory in {}: {error}", args.dir.display()))?)
}

fn print_sizes(args: &Args, name: &str, records: &Records) -> Result<()> {
    let data_bytes: u64 = records.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum();
    let idle = measure(temporary(args)?.path(), records, |store| store.idle(60 * MINUTE_MS))?;
    let compacted = measure(temporary(args)?.path(), records, Store::compact)?;
    let rocksdb =
        |block_bytes| rocksdb::stored_bytes(&args.ldb, temporary(args)?.path(), records, block_bytes);
    let sizes = [
        data_bytes,
        idle.loaded_bytes,
        idle.stored_bytes,
        compacted.stored_bytes,
        rocksdb(None)?,
        rocksdb(Some(16 << 10))?,
    ];
    let sizes = sizes.map(|bytes| format!("{:.1}", bytes as f64 / f64::from(1 << 20))).join(" | ");
    println!(
        "| {name} | {} | {sizes} | {:.2} |",
        records.len(),
        idle.written_bytes as f64 / data_bytes as f64
    );
    Ok(())
}

struct Sizes {
    loaded_bytes: u64,
    stored_bytes: u64,
    /// Written to the disk between the two.
    written_bytes: u64,
}

/// Loads a store with the default settings, lets `then` work on it, and reads all records back.
fn measure(dir: &Path, records: &Records, then: impl FnOnce(Store) -> Result<Store>) -> Result<Sizes> {
    let mut store = Store::open(dir, LogOptions::default(), EngineOptions::default())?;
    store.put(records)?;
    store.settle(0)?;
    let (loaded_bytes, written_before) = (store.stored_bytes(), store.written_bytes());
    let store = then(store)?;
    store.verify(records)?;
    Ok(Sizes {
        loaded_bytes,
        stored_bytes: store.stored_bytes(),
        written_bytes: store.written_bytes() - written_before,
    })
}
