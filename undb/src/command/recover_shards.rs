//! `undb recover`: forces shards that have permanently lost their quorum back into service.

use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use undb_proto::v1::{self, RecoveryOutcome};
use undb_sdk::Admin;
use undb_types::{LinkRole, SiteAccess, counted};

const EXAMPLES: &str = "\
Examples:
  undb recover --lost-stores 2,3          dry run: report what would be done and what may be lost
  undb recover --lost-stores 2,3 --yes    remove the stores permanently, and recover their shards

This is a last resort: ACKNOWLEDGED WRITES CAN BE LOST. If a lost store can be started again, do
that instead. Each shard continues from the surviving replica with the most recent log, and is
then replicated again. The procedure is in docs/operate/disaster-recovery.md. To recover the
metadata, use `undb meta recover`.

The report names the affected tables that are linked to other sites. If this site is their primary,
fail them over first, because another site may have writes that the surviving replicas lack.

Exit code 7: refused, because a named store may still be running. Exit code 10: some shards cannot
be recovered. Exit code 13: some are not recovered yet; run the command again.";

const POLL: Duration = Duration::from_millis(500);
/// The command stops waiting if no shard has been recovered for this long.
const PATIENCE: Duration = Duration::from_secs(60);

/// Force shards that have permanently lost their quorum back into service
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// IDs of the stores whose data is permanently lost, separated by commas
    #[arg(long, value_name = "ID", value_delimiter = ',')]
    lost_stores: Vec<u64>,
    /// Perform the recovery; without this flag the command is a dry run
    #[arg(long)]
    yes: bool,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Prints the plan, or recovers the shards and prints the result.
pub async fn run(args: Args) -> Outcome {
    let admin = args.connect.admin()?;
    let plan = call(&admin, &args.lost_stores, false).await?;
    let linked = linked_tables(&admin, &plan).await?;
    if !args.json {
        linked
            .iter()
            .try_for_each(|(table, access)| output::line(format!("{}\n", link_advice(table, *access))))?;
    }
    let report = if args.yes { recover(&admin, &args.lost_stores).await? } else { plan };
    match args.json {
        true => output::line(as_json(&report, &linked, args.yes).to_string())?,
        false => print(&report, args.yes)?,
    }
    let has = |outcome: RecoveryOutcome| report.shards.iter().any(|shard| shard.outcome() == outcome);
    Ok(match args.yes {
        true if has(RecoveryOutcome::RecoveryPlanned) => Exit::Unhealthy,
        true if has(RecoveryOutcome::RecoveryBlocked) || has(RecoveryOutcome::RecoveryNoSurvivor) => {
            Exit::Partial
        }
        _ => Exit::Ok,
    })
}

async fn call(admin: &Admin, lost_stores: &[u64], confirmed: bool) -> Outcome<v1::RecoverShardsResponse> {
    admin.recover_shards(lost_stores.to_vec(), confirmed).await.map_err(|error| match error.code() {
        v1::ErrorCode::Conflict => Failure::new(Exit::Condition, error),
        _ => error.into(),
    })
}

/// This site's role, by the name of the table.
type LinkedTables = BTreeMap<String, SiteAccess>;

/// Returns the linked tables that have a shard without a quorum.
async fn linked_tables(admin: &Admin, plan: &v1::RecoverShardsResponse) -> Outcome<LinkedTables> {
    let affected = plan.shards.iter().filter(|shard| shard.outcome() != RecoveryOutcome::RecoveryNotNeeded);
    let affected: BTreeSet<&String> = affected.map(|shard| &shard.table).collect();
    let with_role = |table: v1::LinkedTable| {
        let link = table.link.filter(|link| link.stage() != v1::LinkStage::Removed || link.is_lost())?;
        Some((table.name, LinkRole::from(link.role?).access))
    };
    let tables = admin.exchange_links(Default::default()).await?.tables;
    Ok(tables.into_iter().filter(|table| affected.contains(&table.name)).filter_map(with_role).collect())
}

fn link_advice(table: &str, access: SiteAccess) -> String {
    match access {
        SiteAccess::Primary | SiteAccess::ActivePrimary => format!(
            "Table {table} is linked, and this site is its primary. Another site may have writes that the surviving \
             replicas lack, so fail over first: run `undb link failover {table}` at that site. If you recover without \
             a failover, run `undb link repair {table} --from PRIMARY --save FILE` there afterwards, and bring the saved writes back with \
             `undb link replay {table} FILE`."
        ),
        SiteAccess::Standby => format!(
            "Table {table} is linked, and this site is a standby. A recovered shard reads the lost writes from the \
             primary again; follow that with `undb get links`."
        ),
        SiteAccess::ActiveSecondary => format!(
            "Table {table} is linked, and this site is a secondary. Other sites may have writes that the surviving \
             replicas lack, so run `undb link repair {table} --from PRIMARY --save FILE` here after the recovery, and replay the saved file."
        ),
    }
}

/// Repeats the call until every shard that can be recovered has a leader, and combines the answers.
async fn recover(admin: &Admin, lost_stores: &[u64]) -> Outcome<v1::RecoverShardsResponse> {
    let (mut done, mut removed_stores, mut progressed) = (BTreeMap::new(), Vec::new(), Instant::now());
    let mut was_settled = false;
    loop {
        let answer = call(admin, lost_stores, true).await?;
        removed_stores.extend(answer.removed_stores);
        let is_running = |shard: &v1::ShardRecovery| match shard.outcome() {
            RecoveryOutcome::RecoveryPlanned | RecoveryOutcome::RecoveryDone => true,
            // A forced replica is its own majority, and has not been reported as the leader yet.
            RecoveryOutcome::RecoveryNotNeeded => done.contains_key(&shard.shard_id),
            _ => false,
        };
        let is_settled = !answer.shards.iter().any(is_running);
        let (recovered, rest): (Vec<_>, Vec<_>) =
            answer.shards.into_iter().partition(|shard| shard.outcome() == RecoveryOutcome::RecoveryDone);
        if !recovered.is_empty() {
            done.extend(recovered.into_iter().map(|shard| (shard.shard_id, shard)));
            progressed = Instant::now();
            output::note(format_args!("{} recovered so far", counted(done.len(), "shard")));
        }
        // A recovered shard can complete a split, whose right half then appears in the next answer.
        if is_settled && (was_settled || done.is_empty()) || progressed.elapsed() > PATIENCE {
            let rest: Vec<_> = rest.into_iter().filter(|shard| !done.contains_key(&shard.shard_id)).collect();
            let shards = done.into_values().chain(rest).collect();
            return Ok(v1::RecoverShardsResponse { shards, removed_stores, error: None });
        }
        was_settled = is_settled;
        tokio::time::sleep(if is_settled { 4 * POLL } else { POLL }).await;
    }
}

fn outcome_name(shard: &v1::ShardRecovery) -> &'static str {
    match shard.outcome() {
        RecoveryOutcome::RecoveryPlanned => "Planned",
        RecoveryOutcome::RecoveryDone => "Recovered",
        RecoveryOutcome::RecoveryBlocked => "Blocked",
        RecoveryOutcome::RecoveryNoSurvivor => "NoSurvivor",
        RecoveryOutcome::RecoveryNotNeeded => "NotNeeded",
        RecoveryOutcome::Unspecified => "Unknown",
    }
}

fn last_write(shard: &v1::ShardRecovery) -> Option<String> {
    let time = chrono::DateTime::from_timestamp_millis(i64::try_from(shard.last_write_ms).ok()?)?;
    (shard.last_write_ms > 0).then(|| time.to_rfc3339_opts(chrono::SecondsFormat::Millis, true))
}

fn as_json(report: &v1::RecoverShardsResponse, linked: &LinkedTables, confirmed: bool) -> serde_json::Value {
    let shard = |shard: &v1::ShardRecovery| {
        let range = shard.range.clone().unwrap_or_default();
        json!({
            "shard": shard.shard_id, "table": shard.table, "outcome": outcome_name(shard),
            "startKeyBase64": crate::bytes_text::to_base64(&range.start),
            "endKeyBase64": crate::bytes_text::to_base64(&range.end),
            "store": (shard.store_id > 0).then_some(shard.store_id), "lastWrite": last_write(shard),
            "missingEntries": shard.missing_entries, "message": shard.message,
        })
    };
    let shards: Vec<_> = report.shards.iter().map(shard).collect();
    let link = |(table, access): (&String, &SiteAccess)| json!({"table": table, "primary": access.is_primary(), "message": link_advice(table, *access)});
    let linked: Vec<_> = linked.iter().map(link).collect();
    json!({"dryRun": !confirmed, "removedStores": report.removed_stores, "shards": shards, "linkedTables": linked})
}

fn print(report: &v1::RecoverShardsResponse, confirmed: bool) -> Outcome<()> {
    if report.shards.is_empty() {
        return output::line(
            "No shard has lost its quorum, and nothing was changed. If `undb get stores` still lists a lost \
             store, run `undb remove store ID --lost`.",
        );
    }
    let mut rows =
        vec![["SHARD", "TABLE", "OUTCOME", "FROM STORE", "LAST WRITE", "DETAILS"].map(String::from).to_vec()];
    rows.extend(report.shards.iter().map(|shard| {
        vec![
            shard.shard_id.to_string(),
            output::one_line(&shard.table),
            outcome_name(shard).into(),
            if shard.store_id > 0 { shard.store_id.to_string() } else { "-".into() },
            last_write(shard).unwrap_or_else(|| "-".into()),
            output::one_line(&shard.message),
        ]
    }));
    output::line(output::aligned(&rows).trim_end())?;
    let count =
        |outcome: RecoveryOutcome| report.shards.iter().filter(|shard| shard.outcome() == outcome).count();
    let (planned, recovered) =
        (count(RecoveryOutcome::RecoveryPlanned), count(RecoveryOutcome::RecoveryDone));
    let stores = report.removed_stores.iter().map(u64::to_string).collect::<Vec<_>>().join(", ");
    let mut lines = vec![String::new()];
    if planned + recovered > 0 {
        lines.push("Writes that were acknowledged after a shard's LAST WRITE may be lost. A dash means that this time is unknown.".into());
    }
    if !stores.is_empty() {
        let verb = if confirmed { "were" } else { "will be" };
        lines.push(format!("These stores {verb} removed permanently: {stores}."));
    }
    lines.push(match (confirmed, planned, recovered) {
        (false, 0, _) => "This was a dry run. No shard can be forced, so --yes would change nothing.".into(),
        (false, ..) => format!("This was a dry run. Add --yes to recover {}.", counted(planned, "shard")),
        (true, 0, 0) => "No shard was recovered.".into(),
        (true, 0, _) => format!(
            "Recovered {}. Each has a single replica until it is replicated again: replace the lost stores, and \
             follow the progress with `undb status`.",
            counted(recovered, "shard")
        ),
        (true, ..) => format!("Not recovered yet: {}. Run the command again.", counted(planned, "shard")),
    });
    output::line(lines.join("\n"))
}
