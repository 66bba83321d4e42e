//! `undb link switch` and `undb link failover`.

use super::{Link, POLL_INTERVAL, Patience, Selection, conclude, for_each};
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use std::time::{Duration, Instant};
use undb_backup::time_text;
use undb_proto::v1::{self, LinkStage, change_link_request::Change};
use undb_sdk::{Admin, Client};
use undb_spec::{LinkMode, LinkPrimary, LinkProgress, TableLinkSpec};
use undb_types::{KeyRange, LinkRole};

/// Writes pause for about as long as the new primary is behind.
const LAG_MS_MAX: u64 = 2000;
/// The lag of an idle table reaches this without any write being late, so it is accepted if it lasts.
const IDLE_LAG: Duration = Duration::from_secs(6);

/// Make another site the primary, without losing a write
#[derive(Debug, clap::Args)]
pub struct SwitchArgs {
    #[command(flatten)]
    selection: Selection,
    /// The site that becomes the primary
    #[arg(long, value_name = "SITE")]
    to: String,
    #[command(flatten)]
    patience: Patience,
}

/// Make this site the primary without the other sites; the latest writes may be lost
#[derive(Debug, clap::Args)]
pub struct FailoverArgs {
    #[command(flatten)]
    selection: Selection,
    /// Fail over; without it, the command only says what may be lost
    #[arg(long)]
    yes: bool,
    /// Fail over even in the middle of a catch-up, which can leave parts of values and transactions
    #[arg(long)]
    accept_damage: bool,
    #[command(flatten)]
    patience: Patience,
}

/// Switches each table on its own. It first waits until every site is replicating and the new primary has caught up.
pub async fn switch(args: SwitchArgs) -> Outcome {
    let (admin, mut found) = args.selection.links(false).await?;
    if let Some(link) = found.iter().find(|link| link.object.spec.site_named(&args.to).is_none()) {
        let names: Vec<&str> = link.object.spec.sites.iter().map(|site| site.name.as_str()).collect();
        return Err(Failure::invalid(format!(
            "--to: link {} has no site {:?}; use one of {}",
            link.object.name(),
            args.to,
            names.join(", ")
        )));
    }
    // Tables that have to wait must not hold up the others.
    found.sort_by_key(|link| !link.status.ready);
    let began = Instant::now();
    let switch_one = async |mut link: Link| {
        let (name, table) = (link.object.name().to_owned(), link.object.spec.table.clone());
        if link.status.primary != args.to {
            // A switchover that is stuck is undone by another one, which must not wait for it.
            if link.status.phase != "Switching" {
                let is_close = |status: &LinkProgress| {
                    let limit_ms =
                        if began.elapsed() < IDLE_LAG { LAG_MS_MAX } else { IDLE_LAG.as_millis() as u64 };
                    let peer = status.peers.iter().find(|peer| peer.site == args.to);
                    status.ready
                        && peer
                            .map_or(status.lag_ms, |peer| peer.peer_lag_ms)
                            .is_some_and(|lag_ms| lag_ms <= limit_ms)
                };
                let not_begun = |failure: Failure| Failure {
                    message: format!(
                        "{}; nothing was switched, because site {} is not known to be replicating with a lag of {LAG_MS_MAX} ms or less",
                        failure.message, args.to
                    ),
                    ..failure
                };
                link.status = args.patience.until(&admin, &name, is_close).await.map_err(not_begun)?;
            }
            name_primary(&admin, &mut link, &args.to, LinkPrimary::default()).await?;
        }
        let has_ended =
            |status: &LinkProgress| status.primary == args.to && (status.ready || status.role == "Primary");
        let not_ended = |failure: Failure| Failure {
            message: format!(
                "{}. Writes are refused until the switchover ends; to undo it, switch to the previous primary",
                failure.message
            ),
            ..failure
        };
        let status = args.patience.until(&admin, &name, has_ended).await.map_err(not_ended)?;
        output::line(format!("site {} is the primary of table {table}, in epoch {}", args.to, status.epoch))
    };
    let mut failures = Vec::new();
    let done = for_each(found.into_iter().map(switch_one), &mut failures).await;
    conclude(done.len(), failures)
}

async fn name_primary(admin: &Admin, link: &mut Link, site: &str, how: LinkPrimary) -> Outcome<()> {
    let epoch = link.status.epoch + u32::from(link.status.primary != site);
    let primary = LinkPrimary { site: site.into(), epoch, ..how };
    let read = std::mem::replace(&mut link.object.spec.primary, primary.clone());
    let set_primary = |spec: &mut TableLinkSpec| {
        let other = std::mem::replace(&mut spec.primary, primary.clone());
        if other == read || other == primary || other.epoch < epoch {
            return Ok(());
        }
        let message = format!(
            "another client has made site {} the primary meanwhile; check `undb get links`, and try again",
            other.site
        );
        Err(Failure::new(Exit::Condition, message))
    };
    link.edit(admin, set_primary).await
}

/// Starts the failover of all tables at once, and then waits for each.
pub async fn failover(args: FailoverArgs) -> Outcome {
    let (admin, mut found) = args.selection.links(false).await?;
    for Link { object, status } in found.iter().filter(|link| link.status.role == "Primary") {
        output::line(format!(
            "site {} is the primary of table {} already",
            status.primary, object.spec.table
        ))?;
    }
    found.retain(|link| link.status.role != "Primary");
    let records = admin.exchange_links(Default::default()).await?.tables;
    let mut failures = Vec::new();
    let record_of = |link: &Link| records.iter().find(|linked| linked.name == link.object.spec.table);
    found.retain(|link| args.check(link, record_of(link)).map_err(|failure| failures.push(failure)).is_ok());
    if !args.yes && !found.is_empty() {
        failures.iter().for_each(|failure| output::note(&failure.message));
        for link in &found {
            output::line(loss(link, link.watermark_ms()))?;
        }
        return Err(Failure::usage(
            "nothing was changed; stop the old primary's clients if you can, and add --yes",
        ));
    }
    let begin = async |mut link: Link| {
        let (site, accept_damage) = (link.object.spec.site.clone(), args.accept_damage);
        forget_refusal(&admin, record_of(&link)).await?;
        name_primary(
            &admin,
            &mut link,
            &site,
            LinkPrimary { force: true, accept_damage, ..Default::default() },
        )
        .await?;
        Ok(link)
    };
    let begun = for_each(found.into_iter().map(begin), &mut failures).await;
    let client = args.selection.connect.client().await?;
    let done = for_each(begun.iter().map(|link| args.await_open(&admin, &client, link)), &mut failures).await;
    conclude(done.len(), failures)
}

fn is_unsettled(linked: &v1::LinkedTable) -> bool {
    linked.report.as_ref().is_some_and(|report| report.is_unsettled)
}

/// Lets the link process try a failover again that it has refused in the same epoch.
async fn forget_refusal(admin: &Admin, linked: Option<&v1::LinkedTable>) -> Outcome<()> {
    if let Some(v1::LinkedTable { table_id, link: Some(record), .. }) = linked
        && record.has_refused_failover()
    {
        let (table_id, change) = (*table_id, Some(Change::RefusedTerm(0)));
        admin.change_link(v1::ChangeLinkRequest { table_id, fence: record.fence, change }).await?;
    }
    Ok(())
}

impl FailoverArgs {
    /// Refuses a table that cannot take over, before its old primary is told to stop.
    fn check(&self, link: &Link, linked: Option<&v1::LinkedTable>) -> Outcome<()> {
        let table = &link.object.spec.table;
        match linked
            .filter(|linked| linked.link.as_ref().is_some_and(|record| record.stage() == LinkStage::Ready))
        {
            None => Err(Failure::invalid(format!(
                "this site has no complete copy of table {table} (phase {}); to use it as it is, run `undb link remove {table} --writable --accept-damage`",
                link.status.phase
            ))),
            Some(linked) if is_unsettled(linked) && !self.accept_damage => {
                Err(Failure::invalid(format!("table {table} was not failed over: {}", undb_link::DAMAGE)))
            }
            Some(_) => Ok(()),
        }
    }

    async fn await_open(&self, admin: &Admin, client: &Client, link: &Link) -> Outcome<()> {
        let spec = &link.object.spec;
        let status =
            self.patience.until(admin, link.object.name(), |status| status.role == "Primary").await?;
        let (table, began) = (client.table(&spec.table).await?, Instant::now());
        let is_open = |(_, shard): &(KeyRange, v1::ChangeBounds)| {
            LinkRole::from(shard.link.unwrap_or_default()).access.is_primary()
        };
        while !table
            .change_bounds(&KeyRange::all(), false)
            .await
            .is_ok_and(|shards| shards.iter().all(is_open))
        {
            if began.elapsed().as_secs() >= self.patience.wait.into() {
                let why = format!(
                    "site {} is the primary of table {}, but not every shard serves it yet; see `undb status`",
                    spec.site, spec.table
                );
                return Err(Failure::new(Exit::Unhealthy, why));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        output::line(format!(
            "site {} is the primary of table {}, in epoch {}",
            spec.site, spec.table, status.epoch
        ))?;
        if self.accept_damage && status.failover_watermark_ms.is_some() {
            output::note(format_args!(
                "warning: values of table {} that changed after the watermark may be incomplete",
                spec.table
            ));
        }
        output::line(match status.failover_watermark_ms {
            Some(watermark_ms) => loss(link, Some(watermark_ms).filter(|ms| *ms > 1)),
            None => "every site took part, so no write was lost".into(),
        })
    }
}

/// Says which writes of other sites have arrived.
pub(super) fn arrived(watermark_ms: Option<u64>) -> String {
    match watermark_ms {
        Some(watermark_ms) => format!(
            "every write acknowledged before {} is here, and later ones may be missing",
            time_text(watermark_ms)
        ),
        None => "it is unknown which writes are missing".into(),
    }
}

fn loss(link: &Link, watermark_ms: Option<u64>) -> String {
    let (spec, known) = (&link.object.spec, arrived(watermark_ms));
    let next = match spec.mode {
        LinkMode::Active => {
            "when the other site returns, it either merges them or asks for a repair that saves them".into()
        }
        LinkMode::Standby => format!(
            "when the other site returns, save them there with `undb link repair {} --from {} --save FILE`",
            spec.table, spec.site
        ),
    };
    format!("table {}: {known}; {next}", spec.table)
}
