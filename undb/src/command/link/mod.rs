//! `undb link`: replicates tables between sites. The commands edit TableLinks, and wait for the link processes.

mod add;
mod groups;
mod repair;
mod replay;
mod saved;
mod storage;
mod switch;

use super::get::{Kind, fetch, not_found};
use super::update::{Current, update};
use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use futures::StreamExt;
use std::time::{Duration, Instant};
use undb_proto::v1::{self, change_link_request::Change};
use undb_sdk::Admin;
use undb_spec::{LinkProgress, Object, TableLink, TableLinkSpec};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How many tables of `--all` are handled concurrently.
const TABLES_AT_ONCE: usize = 64;
const NOTE_INTERVAL: Duration = Duration::from_secs(5);

const EXAMPLES: &str = "\
Examples:
  undb link add orders --to 127.0.0.1:8380          replicate a table to another cluster
  undb get links                                    phase, primary and lag
  undb link switch orders --to west                 planned switchover; loses nothing
  undb link failover orders --endpoint WEST --yes   when the primary site is lost
  undb link repair orders --from west --save lost.jsonl
  undb link replay orders lost.jsonl --endpoint WEST --dry-run

A site is a cluster with its own control plane. Each needs a link process (`undb run link`), which
`undb dev` includes. To move a data centre, run add, switch and remove with --all.";

/// Replicate tables between sites, and switch their primary
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, clap::Subcommand)]
enum Verb {
    Add(Box<add::Args>),
    /// Stop this site from receiving changes
    Pause(Selection),
    /// Let this site receive changes again
    Resume(Selection),
    Switch(switch::SwitchArgs),
    Failover(switch::FailoverArgs),
    Verify(repair::VerifyArgs),
    Repair(repair::RepairArgs),
    Replay(replay::Args),
    Remove(RemoveArgs),
}

/// The tables that a command is about.
#[derive(Debug, clap::Args)]
struct Selection {
    /// Name of the table
    #[arg(value_name = "TABLE", required_unless_present = "all", conflicts_with = "all")]
    table: Option<String>,
    /// All tables; one that fails does not stop the others
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    connect: Connect,
}

/// How long a command waits for its effect.
#[derive(Debug, clap::Args)]
struct Patience {
    /// Stop waiting after this long; the change itself stays in force
    #[arg(long, default_value_t = 60, value_name = "SECONDS")]
    wait: u32,
}

/// Remove a link at this site; the table keeps its records
#[derive(Debug, clap::Args)]
struct RemoveArgs {
    #[command(flatten)]
    selection: Selection,
    /// Make a standby writable, as an independent table that may lack the latest writes; otherwise it stays read-only
    #[arg(long)]
    writable: bool,
    /// With --writable, accept an incomplete copy, which can lack records and hold parts of values and transactions
    #[arg(long, requires = "writable")]
    accept_damage: bool,
}

/// Runs what was typed.
pub async fn run(args: Args) -> Outcome {
    match args.verb {
        Verb::Add(args) => add::run(*args).await,
        Verb::Pause(selection) => pause(selection, true).await,
        Verb::Resume(selection) => pause(selection, false).await,
        Verb::Switch(args) => switch::switch(args).await,
        Verb::Failover(args) => switch::failover(args).await,
        Verb::Verify(args) => repair::verify(args).await,
        Verb::Repair(args) => repair::repair(args).await,
        Verb::Replay(args) => replay::run(args).await,
        Verb::Remove(args) => remove(args).await,
    }
}

impl From<undb_link::Error> for Failure {
    fn from(error: undb_link::Error) -> Self {
        match error {
            undb_link::Error::Cluster(error) => error.into(),
            undb_link::Error::Runtime(error) => error.into(),
            undb_link::Error::Unreachable(_) => Failure::new(Exit::Unavailable, error),
            undb_link::Error::Invalid(_) | undb_link::Error::Broken(_) => Failure::invalid(error),
            undb_link::Error::Save(_) => Failure::local(error),
        }
    }
}

/// A link with its status.
struct Link {
    object: TableLink,
    status: LinkProgress,
}

impl Link {
    async fn apply(&self, admin: &Admin) -> Outcome<()> {
        let applied =
            admin.apply(Object::TableLink(self.object.clone()).to_json(), false).await.map_err(Failure::from);
        applied.map(drop).map_err(|failure| Failure {
            message: format!("link {}: {}", self.object.name(), failure.message),
            ..failure
        })
    }

    /// Changes the link's spec as it is now, which may differ from the one that was read.
    async fn edit(&self, admin: &Admin, change: impl Fn(&mut TableLinkSpec) -> Outcome<()>) -> Outcome<()> {
        let name = self.object.name();
        let derive = async |current: &Current| {
            let Some(Object::TableLink(mut link)) = current.live().cloned() else {
                return Err(not_found(Kind::Links, name));
            };
            change(&mut link.spec)?;
            Ok(Object::TableLink(link))
        };
        let updated = update(admin, Kind::Links, name, false, derive).await;
        updated
            .map(drop)
            .map_err(|failure| Failure { message: format!("link {name}: {}", failure.message), ..failure })
    }

    /// Returns the watermark of the primary. During a switchover to this site, it returns the lowest of all sites.
    fn watermark_ms(&self) -> Option<u64> {
        let LinkProgress { peers, primary, .. } = &self.status;
        let writers = peers.iter().filter(|peer| peer.site == *primary || *primary == self.object.spec.site);
        writers.map(|peer| peer.watermark_ms).min().flatten()
    }

    fn is_removed(&self) -> bool {
        self.status.phase == "Removed"
    }
}

async fn links(admin: &Admin, name: &str) -> Outcome<Vec<Link>> {
    let read = |value: serde_json::Value| {
        let unreadable = |error| Failure::internal(format!("this version cannot read a link: {error}"));
        let mut object: TableLink = serde_json::from_value(value).map_err(unreadable)?;
        let status = serde_json::from_value(object.status.take().unwrap_or_default()).map_err(unreadable)?;
        Ok(Link { object, status })
    };
    fetch(admin, Kind::Links, name, "").await?.into_iter().map(read).collect()
}

/// Returns true if a table is known to have a link at this site.
pub async fn is_linked(admin: &Admin, table: &str) -> bool {
    let found = links(admin, "").await.unwrap_or_default();
    found.iter().any(|link| link.object.spec.table == table && !link.is_removed())
}

impl Selection {
    /// Returns the selected links, at least one.
    async fn links(&self, with_removed: bool) -> Outcome<(Admin, Vec<Link>)> {
        let admin = self.connect.admin()?;
        let mut found = links(&admin, "").await?;
        found.retain(|link| self.table.as_ref().is_none_or(|table| link.object.spec.table == *table));
        found.retain(|link| with_removed || !link.is_removed());
        if found.is_empty() {
            let which = self
                .table
                .as_ref()
                .map_or("no table has a link".into(), |table| format!("table {table} has no link"));
            return Err(Failure::new(Exit::NotFound, format!("{which} at this site; see `undb get links`")));
        }
        Ok((admin, found))
    }
}

impl Patience {
    /// Waits until the status of a link is as wanted.
    async fn until(
        &self,
        admin: &Admin,
        name: &str,
        mut holds: impl FnMut(&LinkProgress) -> bool,
    ) -> Outcome<LinkProgress> {
        let (began, mut noted) = (Instant::now(), Instant::now());
        loop {
            let asked = Instant::now();
            let said = match links(admin, name).await {
                Ok(found) => match found.into_iter().next().map(|link| link.status).unwrap_or_default() {
                    status if holds(&status) => return Ok(status),
                    LinkProgress { phase, reason, lag_ms: Some(lag_ms), .. } if reason.is_empty() => {
                        format!("link {name} is in the phase {phase}, with a lag of {lag_ms} ms")
                    }
                    LinkProgress { phase, reason, .. } => {
                        format!("link {name} is in the phase {phase}: {reason}")
                    }
                },
                Err(failure) if failure.exit == Exit::Unavailable => failure.message,
                Err(failure) => return Err(failure),
            };
            if began.elapsed().as_secs() >= self.wait.into() {
                return Err(Failure::new(Exit::Unhealthy, format!("after {} s, {said}", self.wait)));
            }
            if noted.elapsed() >= NOTE_INTERVAL {
                output::note(format_args!("waiting: {said}"));
                noted = Instant::now();
            }
            // Many tables wait at once, and must leave cluster control time for its work.
            tokio::time::sleep((asked.elapsed() * 10).clamp(POLL_INTERVAL, 10 * POLL_INTERVAL)).await;
        }
    }
}

/// Runs one piece of work for each table. Returns the results, and adds the failures to `failures`.
async fn for_each<T>(
    work: impl IntoIterator<Item = impl Future<Output = Outcome<T>>>,
    failures: &mut Vec<Failure>,
) -> Vec<T> {
    let outcomes: Vec<_> = futures::stream::iter(work).buffer_unordered(TABLES_AT_ONCE).collect().await;
    outcomes
        .into_iter()
        .filter_map(|outcome| outcome.map_err(|failure| failures.push(failure)).ok())
        .collect()
}

/// Ends a command that has succeeded for `done` tables.
fn conclude(done: usize, mut failures: Vec<Failure>) -> Outcome {
    let Some(first) = failures.first() else { return Ok(Exit::Ok) };
    if done + failures.len() == 1 {
        return Err(failures.remove(0));
    }
    failures.iter().for_each(|failure| output::note(&failure.message));
    Err(Failure::new(
        first.exit,
        format!(
            "the command failed for {} of {} tables, for the reasons above",
            failures.len(),
            done + failures.len()
        ),
    ))
}

async fn pause(selection: Selection, paused: bool) -> Outcome {
    let (admin, found) = selection.links(false).await?;
    for link in found {
        let set_paused = |spec: &mut TableLinkSpec| {
            spec.paused = paused;
            Ok(())
        };
        link.edit(&admin, set_paused).await?;
        let spec = &link.object.spec;
        let verb = if paused { "no longer receives" } else { "receives" };
        output::line(format!("site {} {verb} the changes of table {}", spec.site, spec.table))?;
    }
    Ok(Exit::Ok)
}

/// Forgets a removed link, which makes its table writable.
async fn release(admin: &Admin, table_id: u64) -> Outcome<()> {
    let change = Some(Change::Release(v1::Empty {}));
    admin.change_link(v1::ChangeLinkRequest { table_id, fence: 0, change }).await?;
    Ok(())
}

/// Forgets the link of a table if it was lost with the metadata. Such a link has no TableLink to select it by.
async fn release_lost(admin: &Admin, table: &str) -> Outcome<bool> {
    let is_lost = |linked: &v1::LinkedTable| linked.link.as_ref().is_some_and(v1::LinkRecord::is_lost);
    let Some(linked) = admin.linked_table(table).await?.filter(is_lost) else { return Ok(false) };
    release(admin, linked.table_id).await?;
    Ok(true)
}

impl RemoveArgs {
    async fn refuse_incomplete_copy(&self, table: &str) -> Outcome<()> {
        if self.accept_damage {
            return Ok(());
        }
        let remedy = "to make it writable as it is, add --accept-damage";
        match self.selection.connect.client().await?.link_copy(table).await.map_err(Failure::from) {
            Ok(copy) if copy.is_none_or(|copy| copy.is_complete) => Ok(()),
            Ok(_) => Err(Failure::invalid(format!(
                "table {table} is in the middle of a copy, a catch-up or a repair, so it may hold parts of values; {remedy}"
            ))),
            Err(failure) => Err(Failure {
                message: format!(
                    "cannot check that table {table} is complete ({}); {remedy}",
                    failure.message
                ),
                ..failure
            }),
        }
    }
}

async fn remove(args: RemoveArgs) -> Outcome {
    if let Some(table) = args.selection.table.as_ref().filter(|_| args.writable)
        && release_lost(&args.selection.connect.admin()?, table).await?
    {
        output::line(format!(
            "table {table} is no longer linked, and becomes writable; it may lack writes of the other sites"
        ))?;
        return Ok(Exit::Ok);
    }
    let (admin, found) = args.selection.links(args.writable).await?;
    for link in found {
        let table = &link.object.spec.table;
        let releases = args.writable && link.status.role != "Primary";
        // Once the link is removed, the copy can never become complete.
        if releases {
            args.refuse_incomplete_copy(table).await?;
        }
        let message = if link.is_removed() {
            String::new()
        } else {
            admin.delete("links", link.object.name(), false).await?
        };
        if !releases {
            output::line(message)?;
            continue;
        }
        // The link may have stopped in the middle of a write.
        args.refuse_incomplete_copy(table).await?;
        if let Some(linked) = admin.linked_table(table).await? {
            release(&admin, linked.table_id).await?;
        }
        let arrived = switch::arrived(link.watermark_ms());
        output::line(format!("table {table} is no longer linked, and becomes writable; {arrived}"))?;
    }
    Ok(Exit::Ok)
}
