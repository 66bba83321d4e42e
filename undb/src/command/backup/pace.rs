//! The flags of all long work on backups, and the lines that say how far it is.

use crate::bytes_text::{size, span};
use crate::output;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use undb_backup::{Event, Pace};
use undb_spec::ByteSize;

const SAYS_EVERY_S: u64 = 5;

/// How fast, and how loud.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Pace")]
pub struct Flags {
    /// Maximum bytes of keys and values per second, such as 50Mi [default: unlimited]
    #[arg(long, value_name = "BYTES")]
    rate: Option<ByteSize>,
    /// Number of shards to process concurrently
    #[arg(long, default_value_t = 4, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    parallel: u16,
    /// Give up when a shard has been failing for this long
    #[arg(long, default_value_t = 300, value_name = "SECONDS")]
    retry_for: u64,
    /// Print only warnings, not progress
    #[arg(long)]
    quiet: bool,
}

impl Flags {
    /// Progress goes to stderr.
    pub fn pace(&self) -> Pace {
        let (started, bytes, said) = (Instant::now(), AtomicU64::new(0), AtomicU64::new(0));
        let quiet = self.quiet;
        let listener = move |event: Event| match event {
            Event::Warned(words) => output::note(format_args!("warning: {words}")),
            _ if quiet => {}
            Event::Said(words) => output::note(words),
            Event::Moved(more) => {
                let (bytes, period) =
                    (bytes.fetch_add(more, Relaxed) + more, started.elapsed().as_secs() / SAYS_EVERY_S);
                if said.fetch_max(period, Relaxed) < period {
                    output::note(format_args!("so far {}", speed(bytes, started)));
                }
            }
        };
        Pace {
            parallel: self.parallel.into(),
            bytes_per_s: self.rate.map_or(0, ByteSize::bytes),
            retry_for: Duration::from_secs(self.retry_for),
            listener: Arc::new(listener),
        }
    }
}

/// 1.5 GiB in 12.0s, 134.2 MB/s.
pub fn speed(bytes: u64, started: Instant) -> String {
    let seconds = started.elapsed().as_secs_f64().max(0.001);
    format!("{} in {}, {:.1} MB/s", size(bytes), span(seconds), bytes as f64 / 1e6 / seconds)
}
