//! `undb backup job`: what the Pod of a Backup or a Restore runs. The operator writes the order, and reads the report.

use super::place::Keys;
use super::{AllowUnencrypted, pace, time_basis};
use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use std::collections::BTreeSet;
use std::path::PathBuf;
use undb_backup::format::{Done, Head, Lacking, TableDone};
use undb_backup::{Backup, Consistency, Error, Pace, Place, Policy, Restore, State, Wanted};
use undb_runtime::Clock;
use undb_sdk::Client;
use undb_spec::job::{KeepSpec, Order, RESTORED_BY, Report, Take, Target, Work};

/// Ids that are named to somebody who asked for one that is not there.
const OFFERED_MAX: usize = 5;

/// Run or resume a backup or restore job for the Kubernetes operator
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Job description, as JSON
    order: String,
    /// File to which the result or failure is written, as JSON
    #[arg(long, value_name = "FILE")]
    report: PathBuf,
    #[command(flatten)]
    keys: Keys,
    #[command(flatten)]
    plaintext: AllowUnencrypted,
    #[command(flatten)]
    pace: pace::Flags,
    #[command(flatten)]
    connect: Connect,
}

/// Ends with 0 also where a backup lacks tables or is no consistent cut: another attempt would not change that.
pub async fn run(args: Args) -> Outcome {
    let outcome = Box::pin(carry_out(&args)).await;
    let report = match &outcome {
        Ok(report) => report.clone(),
        Err(failure) => Report { error: Some(failure.message.clone()), ..Report::default() },
    };
    let json = report.into_json();
    output::note(&json);
    let written = std::fs::write(&args.report, json).map_err(|error| Failure::file(&args.report, &error));
    outcome.and(written).map(|()| Exit::Ok)
}

async fn carry_out(args: &Args) -> Outcome<Report> {
    let order: Order = serde_json::from_str(&args.order).map_err(|error| {
        Failure::usage(format!(
            "this undb version cannot parse the job description ({error}); upgrade the ControlPlane's image"
        ))
    })?;
    let (client, pace) = (args.connect.client().await?, args.pace.pace());
    let (keys, place, allows_unencrypted) = (&args.keys, &order.place, args.plaintext.allow_unencrypted);
    match &order.work {
        Work::Take(how) => {
            take(&client, keys.create(place)?.allowing_unencrypted(allows_unencrypted), &order, how, &pace)
                .await
        }
        Work::Check(target) => check(&client, keys.open(place)?, &order, target).await,
        Work::Fill(target) => {
            fill(&client, keys.open(place)?, &order, target, allows_unencrypted, &pace).await
        }
    }
}

async fn take(client: &Client, place: Place, order: &Order, how: &Take, pace: &Pace) -> Outcome<Report> {
    let wanted = Wanted { tables: order.tables.clone(), is_full: how.full, ..Wanted::default() };
    undb_backup::begin_as(client, &place, &wanted, &order.id).await?;
    undb_backup::finish(client, &place, &order.id, pace).await?;
    let (head, done) = undb_backup::find_whole(&place, &order.id).await?;
    let (size, cut) = (done.size(), done.cut());
    let mut report = Report {
        tables: done.tables.len() as u64,
        records: size.records,
        bytes: size.bytes,
        written_bytes: size.written_bytes,
        begun_ms: head.begun_ms,
        ended_ms: done.ended_ms,
        table_id_max: head.tables.iter().map(|table| table.table_id).max().unwrap_or(0),
        cut_ms: cut.time_ms(),
        no_cut: cut.why_not().map(String::from),
        ..lacking(&done.lacking)
    };
    if let Some(keep) = how.keep {
        report.prune_error = prune(client, &place, &head, keep).await.err().map(|error| error.to_string());
        // Also after a prune that failed half way: what it has marked cannot be restored.
        let left = undb_backup::list(&place).await?;
        let left = left.iter().filter(|backup| !matches!(backup.state, State::Deleted));
        let left: BTreeSet<&String> = left.map(|backup| &backup.id).collect();
        // Else its object would say that it can be restored.
        if !left.contains(&order.id) {
            return Err(Failure::invalid(format!(
                "backup {} was pruned immediately because other backups have later timestamps; check \
                 the clocks of the nodes",
                order.id
            )));
        }
        report.gone = how.known.iter().filter(|id| !left.contains(id)).cloned().collect();
    }
    Ok(report)
}

fn lacking(tables: &[Lacking]) -> Report {
    let lacking: Vec<String> = tables.iter().map(|table| table.name.clone()).collect();
    Report { lacking_count: lacking.len() as u64, lacking, ..Report::default() }
}

/// A schedule runs one backup at a time, so an older one of this cluster that is unfinished was given up.
async fn prune(client: &Client, place: &Place, own: &Head, keep: KeepSpec) -> undb_backup::Result<()> {
    undb_backup::update_pins(client, place).await?;
    let is_given_up = |backup: &Backup| match &backup.state {
        State::Unfinished(head) => head.cluster_id == own.cluster_id && head.begun_ms < own.begun_ms,
        _ => false,
    };
    let all = undb_backup::list(place).await?;
    let given_up: Vec<String> = all.into_iter().filter(is_given_up).map(|backup| backup.id).collect();
    if !given_up.is_empty() {
        undb_backup::delete(place, &given_up).await?;
    }
    let [last, hourly, daily, weekly] = [keep.last, keep.hourly, keep.daily, keep.weekly].map(|n| n as usize);
    undb_backup::prune(place, &Policy { last, hourly, daily, weekly }).await.map(|_| ())
}

/// Refuses a Restore into a table that is in use.
async fn check(client: &Client, place: Place, order: &Order, target: &Target) -> Outcome<Report> {
    let done = find_for(&place, order, target).await?;
    let mut names = order.tables.clone();
    if names.is_empty() {
        names.extend(done.tables.iter().map(|table| table.name.clone()));
    }
    // Whether a time is a cut shows only when its changes are read.
    if target.time_ms.is_none() && !target.allow_inconsistent {
        let chosen = done.tables.iter().filter(|table| names.contains(&table.name));
        Consistency::require_cut(chosen.map(TableDone::consistency))?;
    }
    if let Some(name) = &target.name {
        if names.len() != 1 {
            let (id, count) = (&done.id, names.len());
            return Err(Failure::invalid(format!(
                "backup {id} has {count} tables, but spec.newName applies to only one; select it in \
                 spec.tables"
            )));
        }
        names = vec![name.clone()];
    }
    for name in &names {
        // Whatever the reason: it may only have no route yet.
        let unknown = |error: Error| {
            Failure::new(
                Exit::Unavailable,
                format!("cannot determine whether table {name} is empty: {error}"),
            )
        };
        if !undb_backup::check_target(client, name, &done.id).await.map_err(unknown)? {
            return Err(Failure::invalid(format!(
                "table {name} has records, and a Restore overwrites nothing; set spec.newName, or \
                 delete the Table first"
            )));
        }
    }
    Ok(Report::default())
}

async fn find_for(place: &Place, order: &Order, target: &Target) -> Outcome<Done> {
    match target.time_ms {
        Some(time_ms) => {
            let basis = time_basis(target.as_received);
            find(place, &undb_backup::backup_for_time(place, &order.tables, time_ms, basis).await?).await
        }
        None => find(place, &order.id).await,
    }
}

/// The error for an unknown ID names the newest backups.
async fn find(place: &Place, id: &str) -> Outcome<Done> {
    match undb_backup::find_whole(place, id).await {
        Err(Error::NotFound(_)) => {}
        found => {
            let (head, done) = found?;
            // Here too, or the operator would make its tables first.
            place.refuse_plain(&head)?;
            return Ok(done);
        }
    }
    let all = undb_backup::list(place).await?;
    let whole = all.iter().rev().filter(|backup| matches!(backup.state, State::Whole(..)));
    let newest: Vec<&str> = whole.take(OFFERED_MAX).map(|backup| backup.id.as_str()).collect();
    let offer = match newest.is_empty() {
        true => {
            "it has no complete backups; a BackupSchedule stores its backups in the subfolder NAMESPACE/NAME"
                .into()
        }
        false => format!("its newest are {}", newest.join(", ")),
    };
    Err(Failure::new(Exit::NotFound, format!("{} has no backup {id}: {offer}", place.name())))
}

async fn fill(
    client: &Client,
    place: Place,
    order: &Order,
    target: &Target,
    allows_unencrypted: bool,
    pace: &Pace,
) -> Outcome<Report> {
    let begun_ms = Clock::real().now_ms();
    let done = find_for(&place, order, target).await?;
    let wanted = Restore {
        tables: order.tables.clone(),
        name: target.name.clone(),
        shards: target.shards,
        store_cluster: target.store_cluster.clone(),
        replication: target.replication,
        labels: vec![(RESTORED_BY.into(), target.mark.clone())],
        resumes: true,
        allows_unencrypted,
        allows_inconsistent: target.allow_inconsistent,
        time_ms: target.time_ms,
        basis: time_basis(target.as_received),
        ..Restore::default()
    };
    let restored = undb_backup::restore(client, &place, &done.id, &wanted, pace).await?;
    let is_all = order.tables.is_empty();
    let mut missing = if is_all { done.lacking.clone() } else { Vec::new() };
    if let Some(time_ms) = target.time_ms.filter(|_| is_all) {
        let (head, _) = undb_backup::find_whole(&place, &done.id).await?;
        missing.extend(undb_backup::omitted_tables(&place, &head, &done, time_ms).await?);
    }
    let chosen = done.tables.iter().filter(|table| is_all || order.tables.contains(&table.name));
    let cut = Consistency::of_all(restored.iter().map(|table| table.consistency.clone()));
    Ok(Report {
        tables: restored.len() as u64,
        records: restored.iter().map(|table| table.tally.written + table.tally.found).sum(),
        bytes: chosen.map(|table| table.size.bytes).sum(),
        begun_ms,
        ended_ms: Clock::real().now_ms(),
        cut_ms: cut.as_ref().and_then(Consistency::time_ms),
        no_cut: cut.as_ref().and_then(Consistency::why_not).map(String::from),
        ..lacking(&missing)
    })
}
