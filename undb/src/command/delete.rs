//! `undb delete`: an object goes; a table's data stays for seven days unless told otherwise.

use super::get::Kind;
use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;

const EXAMPLES: &str = "\
Examples:
  undb delete table sessions          its data stays for seven days; `undb undelete table sessions`
  undb delete table sessions --now    at once and for ever
  undb delete table sessions --now --kept
                                      what is still kept of deleted ones; a table that exists stays
  undb delete accesspolicy shop-staff
                                      its rights end within seconds, also in open sessions
  undb delete storecluster small-values";

/// Delete a table, or an object of another kind
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// table, storecluster, routergroup, tenant, accesspolicy or user
    kind: String,
    /// Its name
    name: String,
    /// Do not keep a table's data for seven days
    #[arg(long)]
    now: bool,
    /// Only what is still kept of tables that were deleted before
    #[arg(long, requires = "now")]
    kept: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Deletes one object.
pub async fn run(args: Args) -> Outcome {
    let kind = Kind::parse(&args.kind)?;
    if matches!(kind, Kind::Stores | Kind::Shards | Kind::Leases | Kind::Migrations) {
        return Err(Failure::usage(format!(
            "{} are not deleted by hand; delete a table, storecluster, routergroup, tenant, accesspolicy or user",
            kind.as_str()
        )));
    }
    if args.kept && !matches!(kind, Kind::Tables) {
        return Err(Failure::usage("only tables are kept after their deletion; leave out --kept"));
    }
    let admin = args.connect.admin()?;
    let message = match args.kept {
        true => admin.delete_kept(&args.name).await?,
        false => admin.delete(kind.as_str(), &args.name, args.now).await?,
    };
    let singular = kind.as_str().trim_end_matches('s');
    output::line(if message.is_empty() { format!("{singular}/{} deleted", args.name) } else { message })?;
    Ok(Exit::Ok)
}
