//! `undb link replay`: writes the lost values that a repair has saved, unless their keys have changed since.
//!
//! The values that lost transactions have written together form a group, which is one write or is skipped.

use super::groups::{Group, Groups};
use super::saved::{LostValue, LostValues};
use super::storage::Source;
use crate::bytes_text::{counted, escaped};
use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome, exit_of};
use crate::output;
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use std::collections::HashSet;
use std::path::PathBuf;
use undb_link::SeenVersions;
use undb_redis::{Importer, StoredValue, Swap};
use undb_sdk::{ErrorCode, Key, Table};

const VALUES_AT_ONCE: usize = 64;
const BYTES_AT_ONCE: usize = 16 << 20;
/// How often a group is read again when a client writes one of its keys during its replay.
const ATTEMPTS: usize = 16;

const REPEATED: &str =
    "already there: an earlier replay or a client wrote the same value; check it if it is a counter";

const WITH_SKIPPED: &str =
    "it may have been written in a transaction with a key that has changed at the primary";
const GROUP_TOO_LARGE: &str =
    "the values that it may have been written with do not fit one transaction; see --accept-damage";

const HELP: &str = "\
Run it against the primary. Each lost value is written or deleted as a whole, with its expiry time.
A key that was written or deleted at the primary after the sites had diverged is skipped and listed,
and the exit code is then 10. The keys that lost transactions have written together are replayed in
one transaction, or are all skipped. The command can be run again. Graphs cannot be replayed.";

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
    /// The file is on the workstation that runs `kubectl undb`
    #[arg(long, hide = true)]
    on_workstation: bool,
    /// List what would be done, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Also replace the keys that have changed at the primary; their newer values are lost
    #[arg(long)]
    overwrite: bool,
    /// Replay each key on its own, or an incomplete file, even if that applies only a part of a transaction
    #[arg(long)]
    accept_damage: bool,
    /// Write the values into this other table instead, where you can read them
    #[arg(long, value_name = "TABLE")]
    into: Option<String>,
    #[command(flatten)]
    connect: Connect,
}

/// What becomes of a lost value.
#[derive(Clone, Copy)]
enum Verdict {
    /// With a description of the write.
    Replayed(&'static str),
    Present,
    /// The primary has deleted the key itself, or may have.
    DeletedToo,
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
    let source = match args.on_workstation {
        true => Source::Workstation,
        false => Source::open(&args.file).map_err(|error| Failure::file(&args.file, &error))?,
    };
    let (mut values, mut incomplete, mut is_graph, mut count) =
        (LostValues::open(&source, &args.file, &args.table)?, HashSet::new(), false, 0);
    let mut groups = Groups::default();
    while let Some(lost) = values.next()? {
        groups.count(&lost);
        let LostValue { value, is_graph: of_graph, .. } = lost;
        (is_graph, count) = (is_graph || of_graph, count + 1);
        // A repair that is run again saves the value that was cut off once more.
        let _ =
            if value.is_complete() { incomplete.remove(&value.key) } else { incomplete.insert(value.key) };
    }
    let (name, path) = (&args.table, args.file.display());
    if values.lacks_end && !args.accept_damage {
        return Err(Failure::invalid(format!(
            "{path} is incomplete, because it was truncated or its repair was interrupted; copy the file again, or repeat the \
             repair with it. To replay only what it has, which can be a part of a transaction, add --accept-damage"
        )));
    }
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
    let linked = args.connect.admin()?.linked_table(name).await?;
    let link = linked.and_then(|linked| linked.link).unwrap_or_default();
    let known =
        KnownDeletions { site: link.site as u8, since: undb_types::first_stamp_at(link.read_from_ms) };
    let replay = Replay { known, args: &args, importer: Importer::new(table.clone()), table };
    // Another table serves only for reading the values.
    let mut groups = (!args.accept_damage && args.into.is_none()).then_some(groups);
    let [replayed, present, mut skipped] = replay.all(&source, groups.as_mut()).await?;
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
    match groups.filter(|_| skipped > 0 && count > 1) {
        Some(groups) if groups.is_one() => output::note(format_args!(
            "{path} does not show the lost transactions, so all values that may belong to one are replayed together or not at all"
        )),
        Some(groups) if groups.is_assumed_independent() => output::note(format_args!(
            "warning: an older release saved {path}; it does not show a transaction whose other keys were written again"
        )),
        _ => {}
    }
    match skipped {
        0 => Ok(Exit::Ok),
        _ if args.overwrite => {
            Err(Failure::new(Exit::Partial, format!("some values were skipped; they remain in {path}")))
        }
        _ => Err(Failure::new(
            Exit::Partial,
            format!(
                "some values were skipped; to merge them by hand, replay {path} with --into and an empty table. Or add --overwrite \
                 to replace the newer values, or --accept-damage to replay the unchanged keys of a skipped transaction"
            ),
        )),
    }
}

fn shown(key: &Key) -> String {
    let Key { hash, sort } = undb_redis::client_key(key.clone());
    if sort.is_empty() { escaped(&hash) } else { format!("{}\t{}", escaped(&hash), escaped(&sort)) }
}

/// Replaces the verdicts of the values that would be written.
fn skip(verdicts: Vec<Verdict>, why: &'static str) -> Vec<Verdict> {
    let skipped =
        |verdict| if matches!(verdict, Verdict::Replayed(_)) { Verdict::Skipped(why) } else { verdict };
    verdicts.into_iter().map(skipped).collect()
}

impl Replay<'_> {
    /// Returns the numbers of the values that were replayed, already there, and skipped. Without `groups`, each value is its own.
    async fn all(&self, source: &Source, mut groups: Option<&mut Groups>) -> Outcome<[u64; 3]> {
        let (mut values, mut counts) = (LostValues::open(source, &self.args.file, &self.args.table)?, [0; 3]);
        let (mut batch, mut keys, mut bytes) = (Vec::new(), HashSet::new(), 0);
        while let Some(lost) = values.next()? {
            let group = match &mut groups {
                Some(groups) => groups.add(lost),
                None => Some(Group::of_one(lost)),
            };
            let Some(group) = group else { continue };
            // Values of one key are replayed in the order of the file.
            let repeats_key = group.values.iter().any(|lost| keys.contains(&lost.value.key));
            if repeats_key || keys.len() >= VALUES_AT_ONCE || bytes >= BYTES_AT_ONCE {
                self.batch(&std::mem::take(&mut batch), &mut counts).await?;
                (keys, bytes) = (HashSet::new(), 0);
            }
            keys.extend(group.values.iter().map(|lost| lost.value.key.clone()));
            bytes += group.values.iter().map(LostValue::bytes).sum::<usize>();
            batch.push(group);
        }
        self.batch(&batch, &mut counts).await.map(|()| counts)
    }

    async fn batch(&self, groups: &[Group], counts: &mut [u64; 3]) -> Outcome<()> {
        let verdicts = try_join_all(groups.iter().map(|group| self.group(group))).await?;
        let complete = groups.iter().flat_map(|group| &group.values).filter(|lost| lost.value.is_complete());
        for (verdict, lost) in verdicts.into_iter().flatten().zip(complete) {
            let (count, said) = match verdict {
                Verdict::Replayed(write) => (0, self.args.dry_run.then(|| format!("would be {write}"))),
                Verdict::Present | Verdict::DeletedToo => (1, None),
                Verdict::Repeated => (1, Some(REPEATED.into())),
                Verdict::Skipped(why) => (2, Some(format!("skipped: {why}"))),
            };
            counts[count] += 1;
            said.into_iter()
                .try_for_each(|said| output::line(format!("{}\t{said}", shown(&lost.value.key))))?;
        }
        Ok(())
    }

    /// Writes all values of a group that the primary lacks, or none. Returns a verdict for each complete value.
    async fn group(&self, group: &Group) -> Outcome<Vec<Verdict>> {
        let complete = group.values.iter().filter(|lost| lost.value.is_complete());
        let absent =
            |lost: &LostValue| StoredValue { key: lost.value.key.clone(), top: None, parts: Vec::new() };
        let values: Vec<(&LostValue, StoredValue)> = complete.map(|lost| (lost, absent(lost))).collect();
        let mut verdicts = Vec::new();
        for _ in 0..ATTEMPTS {
            let judging: Vec<_> = values.iter().map(|(lost, absent)| self.judge(lost, absent)).collect();
            let judged: Vec<_> = stream::iter(judging).buffered(VALUES_AT_ONCE).try_collect().await?;
            verdicts = judged.iter().map(|(verdict, _)| *verdict).collect();
            // An equal value can be the result of another transaction, so it does not stand for a part of the lost one.
            let has_changed = |verdict: &Verdict| !matches!(verdict, Verdict::Replayed(_) | Verdict::Present);
            match () {
                () if values.len() < group.values.len() => {
                    return Ok(skip(
                        verdicts,
                        "the file has only a part of a value that it may have been written with",
                    ));
                }
                () if self.args.overwrite => {}
                () if verdicts.iter().any(has_changed) => return Ok(skip(verdicts, WITH_SKIPPED)),
                () if group.is_too_large => return Ok(skip(verdicts, GROUP_TOO_LARGE)),
                () => {}
            }
            let swaps: Vec<Swap> = judged.into_iter().filter_map(|(_, swap)| swap).collect();
            if self.args.dry_run || swaps.is_empty() {
                return Ok(verdicts);
            }
            match self.importer.swap(&swaps).await {
                Ok(true) => return Ok(verdicts),
                Ok(false) => {}
                Err(error)
                    if swaps.len() > 1
                        && matches!(error.code, ErrorCode::TooLarge | ErrorCode::InvalidArgument) =>
                {
                    return Ok(skip(verdicts, GROUP_TOO_LARGE));
                }
                Err(error) if error.code == ErrorCode::TooLarge => {
                    return Ok(skip(verdicts, "it is too large to be checked and replaced in one write"));
                }
                Err(error) => {
                    return Err(Failure::new(
                        exit_of(error.code),
                        format!("{}: {error}; the replay can be run again", shown(&swaps[0].wanted.key)),
                    ));
                }
            }
        }
        Ok(skip(verdicts, "it keeps changing at the primary, or a key of its transaction does"))
    }

    /// Returns what would become of a value on its own, and the write that it needs. `absent` is its key without a value.
    async fn judge<'a>(
        &self,
        lost: &'a LostValue,
        absent: &'a StoredValue,
    ) -> Outcome<(Verdict, Option<Swap<'a>>)> {
        let current = StoredValue::read(&self.table, absent.key.clone()).await?;
        let now_ms = self.table.now_ms().unwrap_or(0);
        let has_expired = lost.value.top.as_ref().is_some_and(|top| (1..=now_ms).contains(&top.expire_at_ms));
        let wanted = if has_expired { absent } else { &lost.value };
        let write = match (self.conflict(lost, &current).await?, wanted.top.is_some()) {
            (None, _) if current.has_content_of(wanted) => return Ok((Verdict::Present, None)),
            (Some(_), true) if current.has_content_of(wanted) => return Ok((Verdict::Repeated, None)),
            (Some(_), false) if current.top.is_none() => return Ok((Verdict::DeletedToo, None)),
            (Some(why), _) if !self.args.overwrite => return Ok((Verdict::Skipped(why), None)),
            (Some(_), true) => "written over a newer change",
            (Some(_), false) => "deleted with a newer value",
            (None, true) => "written",
            (None, false) => "deleted",
        };
        let mut unchanged = current.versions();
        unchanged.truncate(if self.args.overwrite { 1 } else { usize::MAX });
        Ok((Verdict::Replayed(write), Some(Swap { current, wanted, unchanged })))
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
