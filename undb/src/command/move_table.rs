//! `undb move table`: a table to another StoreCluster or replication factor, while it is used.
//!
//! Each form reads the table's last migration and applies a TableMigration: a file can do whatever this can.

use super::get::{Kind, fetch};
use super::update::{Current, update};
use crate::bytes_text::{self, counted};
use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use std::time::Duration;
use undb_sdk::Admin;
use undb_spec::{
    ByteSize, MigrationPhase, MigrationProgress, Object, TableMigration, TableMigrationSpec, Window,
};

pub(crate) const EXAMPLES: &str = "\
Examples:
  undb move table orders --to fast --wait
  undb move table orders --to fast --bandwidth 50Mi --window 22:00-06:00
  undb move table orders --factor 5                change only the replication factor
  undb move table orders --bandwidth 200Mi         change the rate limit of a move in progress
  undb move table orders --pause                   --resume continues; --cancel moves it back
  undb get migrations                              show the progress of moves

This command changes the Table's spec.storeCluster. Update your YAML file too, or applying it will
move the table back.";

const ASK_EVERY: Duration = Duration::from_millis(250);
/// Of the table's name, in that of its migration.
const NAME_PART_LEN_MAX: usize = 40;

/// What can be typed.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Table name
    table: String,
    /// Destination StoreCluster
    #[arg(long, value_name = "STORECLUSTER")]
    to: Option<String>,
    /// New replication factor: 1, 3, 5 or 7
    #[arg(long, value_name = "N")]
    factor: Option<u32>,
    /// Average rate limit in bytes per second, such as 50Mi; 0 for no limit
    #[arg(long, value_name = "BYTES")]
    bandwidth: Option<ByteSize>,
    /// Daily UTC window in which replica copies may start, such as 22:00-06:00, or `always`
    #[arg(long, value_name = "FROM-UNTIL", value_parser = window)]
    window: Option<String>,
    /// Maximum number of shards to move at once [default: one per destination store, at least 4]
    #[arg(long, value_name = "N")]
    concurrency: Option<u32>,
    /// Allow a move from encrypted to unencrypted stores
    #[arg(long, requires = "to")]
    allow_unencrypted: bool,
    /// Pause the move: start no new replica copies
    #[arg(long, conflicts_with_all = ["resume", "wait"])]
    pause: bool,
    /// Resume after a pause or a checksum mismatch
    #[arg(long)]
    resume: bool,
    /// Cancel the move, and move the table back
    #[arg(long, conflicts_with_all = ["to", "factor"])]
    cancel: bool,
    /// Wait until the move ends, and show its progress
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    connect: Connect,
}

impl Args {
    fn names_place(&self) -> bool {
        self.to.is_some() || self.factor.is_some()
    }

    fn is_place_of(&self, table: &serde_json::Value) -> bool {
        self.to.as_ref().is_none_or(|to| table["spec"]["storeCluster"] == *to)
            && self.factor.is_none_or(|factor| table["spec"]["replication"]["factor"] == factor)
    }
}

const ALWAYS: &str = "always";

fn window(text: &str) -> Result<String, String> {
    if text == ALWAYS { Ok(text.into()) } else { text.parse::<Window>().map(|window| window.to_string()) }
}

/// Begins a move, or steers the one under way.
pub async fn run(args: Args) -> Outcome {
    let admin = args.connect.admin()?;
    let table = fetch(&admin, Kind::Tables, &args.table, "").await?.pop().unwrap_or_default();
    let last = read(&admin, "", &args.table).await?;
    let is_at_rest = last.as_ref().is_none_or(|(_, progress)| progress.ready);
    let is_meant = |(known, progress): &(TableMigration, MigrationProgress)| {
        let is_same = args.to.as_ref().is_none_or(|to| *to == known.spec.to)
            && args.factor.is_none_or(|factor| table["spec"]["replication"]["factor"] == factor);
        !progress.ready && (!args.names_place() || is_same && !known.spec.cancel)
    };
    let migration = match last.filter(is_meant) {
        Some((known, progress)) => {
            // Only a pause that ends lifts a halt.
            if args.resume && progress.phase == MigrationPhase::Halted {
                apply(&admin, &known, |spec| spec.paused = true).await?;
            }
            known
        }
        None if is_at_rest && args.names_place() && args.is_place_of(&table) => {
            output::line(format!(
                "table {} already has this StoreCluster and replication factor; nothing moves",
                args.table
            ))?;
            return Ok(Exit::Ok);
        }
        None => new(&args, &table)?,
    };
    apply(&admin, &migration, |spec| steer(spec, &args)).await?;
    follow(&admin, migration.name(), &args).await
}

fn new(args: &Args, table: &serde_json::Value) -> Outcome<TableMigration> {
    let name = &args.table;
    if !args.names_place() {
        let message = format!(
            "table {name} is not being moved; start a move with `undb move table {name} --to STORECLUSTER`"
        );
        return Err(Failure::new(Exit::NotFound, message));
    }
    let to = args.to.clone().unwrap_or_else(|| output::field(table, "/spec/storeCluster"));
    let spec = TableMigrationSpec {
        table: name.clone(),
        to,
        replication_factor: args.factor,
        allow_unencrypted: args.allow_unencrypted,
        ..Default::default()
    };
    let part: String = name.chars().take(NAME_PART_LEN_MAX).collect();
    let unique = format!("{part}-{:x}", undb_runtime::Clock::real().now_ms());
    Ok(TableMigration::new(TableMigration::KIND, &unique, spec))
}

/// What is not typed stays as it is; but a way back does not begin paused.
fn steer(spec: &mut TableMigrationSpec, args: &Args) {
    spec.bytes_per_second = args.bandwidth.or(spec.bytes_per_second).filter(|rate| rate.bytes() > 0);
    spec.window = args.window.clone().or(spec.window.take()).filter(|window| window != ALWAYS);
    spec.concurrency = args.concurrency.or(spec.concurrency);
    spec.paused = args.pause || spec.paused && !args.resume && !args.cancel;
    spec.cancel |= args.cancel;
}

/// Changes the migration as the cluster has it now, or creates it.
async fn apply(
    admin: &Admin,
    migration: &TableMigration,
    change: impl Fn(&mut TableMigrationSpec),
) -> Outcome<()> {
    let derive = async |current: &Current| {
        let mut wanted = match &current.object {
            Some(Object::TableMigration(latest)) => latest.clone(),
            _ => migration.clone(),
        };
        change(&mut wanted.spec);
        Ok(Object::TableMigration(wanted))
    };
    let done = update(admin, Kind::Migrations, migration.name(), false, derive).await?;
    done.warnings.iter().for_each(|warning| output::note(format_args!("warning: {warning}")));
    Ok(())
}

/// The one of a name, or the last of a table.
async fn read(
    admin: &Admin,
    name: &str,
    table: &str,
) -> Outcome<Option<(TableMigration, MigrationProgress)>> {
    let Some(object) = fetch(admin, Kind::Migrations, name, table).await?.pop() else { return Ok(None) };
    let bad = |error: serde_json::Error| {
        Failure::internal(format!("cannot parse an object from the server: {error}"))
    };
    let mut migration: TableMigration = serde_json::from_value(object).map_err(bad)?;
    let progress = serde_json::from_value(migration.status.take().unwrap_or_default()).map_err(bad)?;
    Ok(Some((migration, progress)))
}

/// A move outlasts a restart of the control plane, and so does who `waits` for it.
async fn read_again(
    admin: &Admin,
    name: &str,
    waits: bool,
) -> Outcome<Option<(TableMigration, MigrationProgress)>> {
    let mut has_said = false;
    loop {
        match read(admin, name, "").await {
            Err(failure) if waits && failure.exit == Exit::Unavailable => {
                if !std::mem::replace(&mut has_said, true) {
                    output::note(format_args!(
                        "{}; retrying (Ctrl-C stops waiting, but does not cancel the move)",
                        failure.message
                    ));
                }
                tokio::time::sleep(ASK_EVERY).await;
            }
            read => return read,
        }
    }
}

async fn follow(admin: &Admin, name: &str, args: &Args) -> Outcome {
    let mut said = None;
    while let Some((migration, progress)) = read_again(admin, name, args.wait).await? {
        let now = Some((progress.phase, progress.percent, progress.reason.clone()));
        if said != now {
            output::line(line(&migration, &progress))?;
            said = now;
        }
        match progress.phase {
            _ if !args.wait => break,
            MigrationPhase::Done => break,
            MigrationPhase::Cancelled if args.cancel || args.to.is_none() => break,
            MigrationPhase::Halted | MigrationPhase::Cancelled | MigrationPhase::Superseded => {
                return Err(Failure::new(
                    Exit::Unhealthy,
                    format!("the move of table {} did not complete; see `undb get migrations`", args.table),
                ));
            }
            _ => tokio::time::sleep(ASK_EVERY).await,
        }
    }
    Ok(Exit::Ok)
}

fn line(migration: &TableMigration, progress: &MigrationProgress) -> String {
    let MigrationProgress { phase, from, percent, shards, shards_done, replicas_compared, reason, .. } =
        progress;
    let (name, table, to) = (migration.name(), &migration.spec.table, &migration.spec.to);
    let mut way = if from == to { format!("in {to}") } else { format!("{from} -> {to}") };
    let factors = migration.spec.replication_factor.map(|factor| (progress.from_replication_factor, factor));
    way.extend(
        factors.filter(|(from, to)| from != to).map(|(from, to)| format!(", {from} -> {to} replicas")),
    );
    let mut line = format!("migration {name}: table {table}, {way}: {phase:?}");
    if !progress.ready {
        line += &format!(", {percent} %, {shards_done} of {}", counted(shards, "shard"));
    }
    if *replicas_compared > 0 {
        let moved = bytes_text::size(progress.moved_bytes);
        line += &format!(", {} with equal checksums, {moved}", counted(replicas_compared, "replica"));
    }
    if progress.bytes_per_second > 0 {
        line += &format!(" at {}/s", bytes_text::size(progress.bytes_per_second));
    }
    line.extend(progress.seconds_left.map(|seconds| format!(", {} left", about(seconds))));
    if reason.is_empty() { line } else { format!("{line}; {reason}") }
}

/// A time that is only an estimate.
pub(super) fn about(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        _ => format!("{} h", seconds / 3600),
    }
}
