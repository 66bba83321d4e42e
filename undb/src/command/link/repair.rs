//! `undb link verify` and `undb link repair`. They talk to this site's cluster, and to the other site's link endpoint.

use crate::bytes_text::{counted, escaped, put_bytes};
use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use serde_json::{Map, Value};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use undb_link::{Comparison, Difference, Lost};
use undb_types::stamp_time_ms;

const SHOWN_MAX: usize = 20;

const REPAIR_HELP: &str = "\
Writes at this site stop until the repair has ended. Each record that it replaces is first appended
to the file, as a line of JSON. \"written_here\": true marks the writes that the other site never
saw, and \"deleted\": true the deletes. An interrupted repair can be run again with the same file.";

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

/// Compare the keys and versions of a table with another site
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
    let open = || {
        let file = std::fs::OpenOptions::new().create(true).append(true).mode(0o600).open(&args.save)?;
        // The name must survive a power failure too.
        std::fs::File::open(std::path::absolute(&args.save)?.parent().unwrap_or("/".as_ref()))?.sync_all()?;
        file.sync_all().map(|()| file)
    };
    let (mut file, mut saved) = (open().map_err(|error| Failure::file(&args.save, &error))?, 0);
    let save = |lost: &[Lost]| {
        saved += lost.len();
        file.write_all(lost.iter().map(line).collect::<String>().as_bytes()).and_then(|()| file.sync_data())
    };
    let tally = comparison.repair(save).await.map_err(|error| with_site(error, &args.from))?;
    output::line(format!(
        "table {} is repaired from site {}: {} differed, and {} saved to {}",
        args.sites.table,
        args.from,
        counted(tally.differences, "key"),
        if saved == 1 { "1 record was".into() } else { format!("{saved} records were") },
        args.save.display()
    ))?;
    Ok(Exit::Ok)
}

fn line(lost: &Lost) -> String {
    let mut object = Map::new();
    put_bytes(&mut object, "key", &lost.key.hash);
    if !lost.key.sort.is_empty() {
        put_bytes(&mut object, "sort_key", &lost.key.sort);
    }
    object.insert("written_here".into(), lost.is_own.into());
    if let Some(record) = &lost.record {
        put_bytes(&mut object, "value", &record.value);
        let numbers = [
            ("version", record.version),
            ("time_ms", stamp_time_ms(record.version)),
            ("expire_at_ms", record.expire_at_ms),
            ("kind", record.kind.into()),
        ];
        object.extend(numbers.map(|(name, number)| (name.to_owned(), number.into())));
    } else {
        object.insert("deleted".into(), true.into());
    }
    format!("{}\n", Value::Object(object))
}
