//! `undb backup follow`.

use super::AllowUnencrypted;
use super::place::Keys;
use crate::connect::Connect;
use crate::exit::{Exit, Outcome};
use crate::output;
use std::sync::Arc;
use std::time::Duration;
use undb_backup::Event;
use undb_runtime::Shutdown;

const EXAMPLES: &str = "\
Examples:
  undb backup follow /mnt/backups --table orders    runs until it is stopped
  undb backup create /mnt/backups --table orders    the backup to which the changes are applied
  undb backup list /mnt/backups                     shows the times that can be restored
  undb restore /mnt/backups --at 2027-01-31T12:00:00Z --table orders --as orders-before

The tables need `spec.changes`. After an interruption the command continues from its last file.
If the stores no longer hold every change of the interruption in memory, only the latest state of
each key is saved, and the times in between cannot be restored.";

/// Save the changes of tables continuously, for point-in-time restore
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, group = clap::ArgGroup::new("what").required(true))]
pub struct Args {
    /// Backup location: a directory or an object store URL
    #[arg(value_name = "LOCATION")]
    place: String,
    /// Table to follow; may be repeated
    #[arg(long, value_name = "NAME", group = "what")]
    table: Vec<String>,
    /// Follow every table that has `spec.changes`, including tables that are created later
    #[arg(long, group = "what")]
    all: bool,
    /// Write a file of changes this often, and after every 16 MiB
    #[arg(long, default_value_t = 10, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(1..=3600))]
    interval: u64,
    /// Maximum bytes of changes per second, such as 50Mi [default: unlimited]
    #[arg(long, value_name = "BYTES")]
    rate: Option<undb_spec::ByteSize>,
    #[command(flatten)]
    keys: Keys,
    #[command(flatten)]
    plaintext: AllowUnencrypted,
    #[command(flatten)]
    connect: Connect,
}

/// Saves changes until a signal arrives, and then writes the last ones.
pub async fn run(args: Args) -> Outcome {
    let (client, place) = (args.connect.client().await?, args.keys.create(&args.place)?);
    let place = place.allowing_unencrypted(args.plaintext.allow_unencrypted);
    let listener = |event: Event| match event {
        Event::Warned(words) => output::note(format_args!("warning: {words}")),
        Event::Said(words) => output::note(words),
        Event::Moved(_) => {}
    };
    let bytes_per_s = args.rate.map_or(0, undb_spec::ByteSize::bytes);
    let pace = undb_backup::Pace { bytes_per_s, listener: Arc::new(listener), ..Default::default() };
    let (period, signal) =
        (Duration::from_secs(args.interval), Shutdown::on_signals(Duration::from_secs(25)));
    undb_backup::follow(&client, &place, &args.table, period, &pace, &signal).await?;
    Ok(Exit::Ok)
}
