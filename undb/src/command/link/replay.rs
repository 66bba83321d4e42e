//! `undb link replay`: writes the lost values that a repair has saved, unless their keys have changed since.

use super::saved::{LostValue, LostValues};
use crate::bytes_text::{counted, escaped};
use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome, exit_of};
use crate::output;
use futures::future::try_join_all;
use std::collections::HashSet;
use std::path::PathBuf;
use undb_link::SeenVersions;
use undb_redis::{Importer, StoredValue};
use undb_sdk::{ErrorCode, Key, Table};

const VALUES_AT_ONCE: usize = 64;
const BYTES_AT_ONCE: usize = 16 << 20;
/// How often a key is read again when a client writes it during its replay.
const ATTEMPTS: usize = 16;

const REPEATED: &str =
    "already there: an earlier replay or a client wrote the same value; check it if it is a counter";

const HELP: &str = "\
Run it against the primary. Each lost value is written or deleted as a whole, with its expiry time.
A key that was written or deleted at the primary after the sites had diverged is skipped and listed,
and the exit code is then 10. The command can be run again. Graphs cannot be replayed.";

/// Write the lost values that a repair has saved
#[derive(Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct Args {
    /// Name of the table
    #[arg(value_name = "TABLE")]
    table: String,
    /// The file of `undb link repair --save`
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// List what would be done, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Also replace the keys that have changed at the primary; their newer values are lost
    #[arg(long)]
    overwrite: bool,
    /// Write the values into this other table instead, where you can read them
    #[arg(long, value_name = "TABLE")]
    into: Option<String>,
    #[command(flatten)]
    connect: Connect,
}

/// What becomes of a lost value.
enum Verdict {
    /// With a description of the write.
    Replayed(&'static str),
    Present,
    /// The primary has written the same value itself.
    Repeated,
    /// With the reason.
    Skipped(&'static str),
}

struct Replay<'a> {
    args: &'a Args,
    table: Table,
    importer: Importer,
    known: KnownDeletions,
}

/// A repair copies no tombstones, so a repaired site knows only the deletions since then.
struct KnownDeletions {
    site: u8,
    /// The stamp from which this site has received every deletion.
    since: u64,
}

impl KnownDeletions {
    /// Returns true if a deletion that this site does not know may supersede a lost write.
    fn may_miss_one_after(&self, seen: &SeenVersions) -> bool {
        // The sites were still in touch after the repair, and the lost write is newer than all unknown deletions.
        let has_diverged_later =
            seen.includes(self.since | u64::from(self.site)) && seen.includes(self.since);
        (1..self.since).contains(&seen.lowest()) && !has_diverged_later
    }
}

/// Checks the whole file before it writes anything.
pub async fn run(args: Args) -> Outcome {
    let (mut values, mut incomplete, mut is_graph, mut count) =
        (LostValues::open(&args.file, &args.table)?, HashSet::new(), false, 0);
    while let Some(LostValue { value, is_graph: of_graph, .. }) = values.next()? {
        (is_graph, count) = (is_graph || of_graph, count + 1);
        // A repair that is run again saves the value that was cut off once more.
        let _ =
            if value.is_complete() { incomplete.remove(&value.key) } else { incomplete.insert(value.key) };
    }
    let (name, path) = (&args.table, args.file.display());
    if count == 0 && values.of_other_tables > 0 {
        return Err(Failure::invalid(format!(
            "{path} has lost writes of other tables only; name the table that was repaired"
        )));
    }
    let name = args.into.as_ref().unwrap_or(name);
    let table = args.connect.client().await?.table(name).await?.at_primary();
    if is_graph || undb_link::is_graph(&table).await? {
        return Err(Failure::new(
            Exit::Unsupported,
            format!(
                "table {name} is a graph, whose records are not valid one by one; repeat its lost transactions instead"
            ),
        ));
    }
    let linked = super::linked_table(&args.connect.admin()?, name).await?;
    let link = linked.and_then(|linked| linked.link).unwrap_or_default();
    let known =
        KnownDeletions { site: link.site as u8, since: undb_types::first_stamp_at(link.read_from_ms) };
    let replay = Replay { known, args: &args, importer: Importer::new(table.clone()), table };
    let [replayed, present, mut skipped] = replay.all().await?;
    for key in &incomplete {
        output::line(format!("{}\tskipped: the file has only a part of the value", shown(key)))?;
    }
    for number in &values.cut_off {
        output::line(format!(
            "line {number}\tskipped: it is cut off, which is harmless if the repair was run again"
        ))?;
    }
    skipped += (incomplete.len() + values.cut_off.len()) as u64;
    let verb = if args.dry_run { "would be replayed" } else { "replayed" };
    output::line(format!(
        "table {name}: {} {verb}, {present} already there, {skipped} skipped",
        counted(replayed, "lost value")
    ))?;
    match skipped {
        0 => Ok(Exit::Ok),
        _ if args.overwrite => {
            Err(Failure::new(Exit::Partial, format!("some values were skipped; they remain in {path}")))
        }
        _ => Err(Failure::new(
            Exit::Partial,
            format!(
                "some values were skipped; to merge them by hand, replay {path} with --into and an empty table. Or add --overwrite \
                 to replace the newer values"
            ),
        )),
    }
}

fn shown(key: &Key) -> String {
    let Key { hash, sort } = undb_redis::client_key(key.clone());
    if sort.is_empty() { escaped(&hash) } else { format!("{}\t{}", escaped(&hash), escaped(&sort)) }
}

fn size(value: &StoredValue) -> usize {
    value.top.iter().chain(value.parts.iter().map(|(_, part)| part)).map(|record| record.value.len()).sum()
}

impl Replay<'_> {
    /// Returns the numbers of the values that were replayed, already there, and skipped.
    async fn all(&self) -> Outcome<[u64; 3]> {
        let (mut values, mut counts) = (LostValues::open(&self.args.file, &self.args.table)?, [0; 3]);
        let mut next = values.next()?;
        while next.is_some() {
            // Values of one key are replayed in the order of the file.
            let (mut batch, mut keys, mut bytes) = (Vec::new(), HashSet::new(), 0);
            while batch.len() < VALUES_AT_ONCE
                && bytes < BYTES_AT_ONCE
                && let Some(lost) = next.take_if(|lost| keys.insert(lost.value.key.clone()))
            {
                bytes += size(&lost.value);
                batch.extend(lost.value.is_complete().then_some(lost));
                next = values.next()?;
            }
            for (verdict, lost) in
                try_join_all(batch.iter().map(|lost| self.one(lost))).await?.into_iter().zip(&batch)
            {
                let (count, said) = match verdict {
                    Verdict::Replayed(write) => (0, self.args.dry_run.then(|| format!("would be {write}"))),
                    Verdict::Present => (1, None),
                    Verdict::Repeated => (1, Some(REPEATED.into())),
                    Verdict::Skipped(why) => (2, Some(format!("skipped: {why}"))),
                };
                counts[count] += 1;
                said.into_iter()
                    .try_for_each(|said| output::line(format!("{}\t{said}", shown(&lost.value.key))))?;
            }
        }
        Ok(counts)
    }

    async fn one(&self, lost: &LostValue) -> Outcome<Verdict> {
        let absent = StoredValue { key: lost.value.key.clone(), top: None, parts: Vec::new() };
        for _ in 0..ATTEMPTS {
            let current = StoredValue::read(&self.table, absent.key.clone()).await?;
            let now_ms = self.table.now_ms().unwrap_or(0);
            let has_expired =
                lost.value.top.as_ref().is_some_and(|top| (1..=now_ms).contains(&top.expire_at_ms));
            let wanted = if has_expired { &absent } else { &lost.value };
            if current.has_content_of(wanted) {
                let is_repeated = current.top.is_some() && self.conflict(lost, &current).await?.is_some();
                return Ok(if is_repeated { Verdict::Repeated } else { Verdict::Present });
            }
            let verdict =
                Verdict::Replayed(match (self.conflict(lost, &current).await?, wanted.top.is_some()) {
                    (Some(why), _) if !self.args.overwrite => return Ok(Verdict::Skipped(why)),
                    (Some(_), true) => "written over a newer change",
                    (Some(_), false) => "deleted with a newer value",
                    (None, true) => "written",
                    (None, false) => "deleted",
                });
            if self.args.dry_run {
                return Ok(verdict);
            }
            let mut unchanged = current.versions();
            unchanged.truncate(if self.args.overwrite { 1 } else { usize::MAX });
            match self.importer.swap(&current, wanted, unchanged).await {
                Ok(true) => return Ok(verdict),
                Ok(false) => {}
                Err(error) if error.code == ErrorCode::TooLarge => {
                    return Ok(Verdict::Skipped("it is too large to be checked and replaced in one write"));
                }
                Err(error) => {
                    return Err(Failure::new(
                        exit_of(error.code),
                        format!("{}: {error}; the replay can be run again", shown(&absent.key)),
                    ));
                }
            }
        }
        Ok(Verdict::Skipped("it keeps changing at the primary"))
    }

    /// Returns why the primary's state of a key must not be replaced.
    async fn conflict(&self, lost: &LostValue, current: &StoredValue) -> Outcome<Option<&'static str>> {
        if current.top.is_some() {
            let is_known = current.versions().iter().all(|(_, version)| lost.seen.includes(*version));
            return Ok((!is_known).then_some("it was written at the primary after the sites had diverged"));
        }
        let key = current.key.encode(self.table.partitioning())?;
        Ok(match self.table.last_versions(&[key]).await?[..] {
            [(0, discarded)]
                if discarded > lost.seen.lowest() || self.known.may_miss_one_after(&lost.seen) =>
            {
                Some(
                    "it may have been deleted at the primary, which does not know the deletions of that time",
                )
            }
            [(version, _)] if version <= undb_types::ERASED_VERSION || lost.seen.includes(version) => None,
            _ => Some("it was deleted at the primary after the sites had diverged"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_repair_of_the_primary_matters_only_if_the_sites_had_diverged_by_then() {
        let at = |ms: u64, site: u64| undb_types::first_stamp_at(1_800_000_000_000 + ms) | site;
        let may_miss = |written_ms, primary_seen_ms| {
            // Site 1 has lost the write, and site 2 has been idle for long.
            let seen = serde_json::json!({
                "0": at(written_ms, 1), "1": at(written_ms, 1), "2": at(10, 2), "3": at(primary_seen_ms, 3),
            });
            let seen = serde_json::from_str(&seen.to_string()).expect("versions");
            KnownDeletions { site: 3, since: at(50, 0) }.may_miss_one_after(&seen)
        };
        assert_eq!([may_miss(90, 60), may_miss(90, 40), may_miss(40, 60)], [false, true, true]);
    }
}
