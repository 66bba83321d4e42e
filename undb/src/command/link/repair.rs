//! `undb link verify` and `undb link repair`. They talk to this site's cluster, and to the other site's link endpoint.

use super::saved;
use super::storage::Destination;
use crate::bytes_text::{counted, escaped};
use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use std::path::PathBuf;
use undb_link::{Comparison, Difference, Replaced};

const SHOWN_MAX: usize = 20;

const REPAIR_HELP: &str = "\
Writes at this site stop until the repair has ended. Each record that it replaces is first appended
to the file, as a line of JSON. \"written_here\": true marks the writes that the other site lacks,
and \"deleted\": true the deletes. \"maybe_lost\": true marks a write that the other site has
overwritten, and may have received through a third site before. `undb link replay` writes lost
values at the primary. An interrupted repair can be run again with the same file.";

/// The table, and how both sites are reached.
#[derive(Debug, clap::Args)]
struct Sites {
    /// Name of the table
    #[arg(value_name = "TABLE")]
    table: String,
    /// Directory with the link's Secrets, as in `secrets_dir` of the link process
    #[arg(long, value_name = "DIR", env = "UNDB_LINK_SECRETS", default_value = "/etc/undb-links")]
    secrets: PathBuf,
    #[command(flatten)]
    connect: Connect,
}

/// Compare the records of a table with another site
#[derive(Debug, clap::Args)]
pub struct VerifyArgs {
    /// The other site [default: the only other one]
    #[arg(long, value_name = "SITE")]
    with: Option<String>,
    #[command(flatten)]
    sites: Sites,
}

/// Make a table at this site equal to another site, and rejoin the link
#[derive(Debug, clap::Args)]
#[command(after_help = REPAIR_HELP)]
pub struct RepairArgs {
    /// The site whose records are right
    #[arg(long, value_name = "SITE")]
    from: String,
    /// File to which the replaced records are appended
    #[arg(long, value_name = "FILE")]
    save: PathBuf,
    /// The file is on the workstation that runs `kubectl undb`
    #[arg(long, hide = true)]
    on_workstation: bool,
    #[command(flatten)]
    sites: Sites,
}

impl Sites {
    async fn open(&self, other: Option<&str>) -> Outcome<Comparison> {
        Ok(Comparison::open(self.connect.options()?, self.secrets.clone(), &self.table, other).await?)
    }
}

fn with_site(error: undb_link::Error, site: &str) -> Failure {
    let failure = Failure::from(error);
    Failure { message: format!("comparing with site {site}: {}", failure.message), ..failure }
}

/// Prints the first differences, and fails if there are any.
pub async fn verify(args: VerifyArgs) -> Outcome {
    let (comparison, mut shown) = (args.sites.open(args.with.as_deref()).await?, Vec::new());
    let (site, table) = (comparison.other_site(), &args.sites.table);
    let keep = |difference: Difference| {
        if shown.len() < SHOWN_MAX {
            shown.push(difference);
        }
    };
    let tally = comparison.verify(keep).await.map_err(|error| with_site(error, site))?;
    let version = |version: u64| if version == 0 { "no record".into() } else { format!("version {version}") };
    for Difference { key, own_version, other_version } in shown {
        let sort = if key.sort.is_empty() { String::new() } else { format!("\t{}", escaped(&key.sort)) };
        output::line(format!(
            "{}{sort}\t{} here, {} at {site}",
            escaped(&key.hash),
            version(own_version),
            version(other_version)
        ))?;
    }
    if tally.unchecked > 0 {
        let keys = counted(tally.unchecked, "key");
        let unchecked = format!(
            "{keys} of table {table} could not be checked, because one site did not follow the other's writes in time; see `undb get links`"
        );
        if tally.differences == 0 {
            return Err(Failure::new(Exit::Partial, unchecked));
        }
        output::note(unchecked);
    }
    if tally.differences == 0 {
        output::line(format!("table {table} is equal to site {site}: {}", counted(tally.records, "record")))?;
        return Ok(Exit::Ok);
    }
    let keys = counted(tally.differences, "key");
    Err(Failure::new(
        Exit::Corrupt,
        format!(
            "table {table} differs from site {site} in {keys}; see `undb get links` and `undb link repair`"
        ),
    ))
}

/// Repairs.
pub async fn repair(args: RepairArgs) -> Outcome {
    let comparison = args.sites.open(Some(&args.from)).await?;
    let mut file = match args.on_workstation {
        true => Destination::on_workstation(&args.save)?,
        false => Destination::open(&args.save)?,
    };
    let (table, mut records, mut lost, mut is_graph) = (&args.sites.table, 0, 0, false);
    let mut maybe_lost = 0;
    let mut save = |replaced: &[Replaced]| {
        let is_first = records == 0;
        for value in replaced {
            records += 1 + value.parts.len();
            lost += u64::from(value.lost_after.is_some() && !value.may_have_arrived);
            maybe_lost += u64::from(value.may_have_arrived);
            is_graph |= value.is_graph;
        }
        file.append(&saved::encode(table, replaced, is_first)?)
    };
    let tally = comparison.repair(&mut save).await.map_err(|error| with_site(error, &args.from))?;
    file.append(saved::END).map_err(|error| Failure::file(&file.path, &error))?;
    file.finish()?;
    let (path, program) = (file.path.display(), if args.on_workstation { "kubectl undb" } else { "undb" });
    let report = |text: String| {
        if file.is_stdout {
            output::note(text);
            return Ok(());
        }
        output::line(text)
    };
    report(format!(
        "table {table} is repaired from site {}: {} differed, and {} saved to {path}",
        args.from,
        counted(tally.differences, "key"),
        if records == 1 { "1 record was".into() } else { format!("{records} records were") },
    ))?;
    if lost > 0 {
        let next = match is_graph {
            true => "the records of a graph cannot be replayed, so repeat its latest transactions".into(),
            false => {
                format!(
                    "if you want them back, run `{program} link replay {table} {path} --dry-run` at the primary"
                )
            }
        };
        let (site, keys) = (&args.from, counted(lost, "key"));
        report(match tally.is_unrelated {
            true => format!(
                "the sites had no common history, so it is unknown whether site {site} lacks the writes to {keys}, or has replaced them; \
                 do not replay them if its table was restored or replaced on purpose; otherwise, {next}"
            ),
            false => format!("site {site} lacks the last writes to {keys}; {next}"),
        })?;
    }
    if maybe_lost > 0 {
        report(format!(
            "site {} has newer writes to {} whose last writes it may or may not have received through a third site; \
             their lines have \"maybe_lost\": true",
            args.from,
            counted(maybe_lost, "key")
        ))?;
    }
    Ok(Exit::Ok)
}
