//! `undb delete`: an object goes; a table's data stays for seven days unless told otherwise.

use super::get::Kind;
use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;

const EXAMPLES: &str = "\
Examples:
  undb delete table sessions          keep the data for seven days, for `undb undelete`
  undb delete table sessions --now    delete the data immediately and permanently
  undb delete table sessions --now --kept
                                      purge deleted tables of this name, but not an existing one
  undb delete accesspolicy shop-staff
                                      revoke its permissions within seconds, even in open sessions
  undb delete storecluster small-values
  undb delete shard 17 --now          delete a shard that a metadata recovery has left over";

/// Delete a table or another object
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// table, storecluster, routergroup, tenant, accesspolicy, user or shard
    kind: String,
    /// Object name
    name: String,
    /// Delete a table's data immediately instead of keeping it for seven days
    #[arg(long)]
    now: bool,
    /// Purge only the retained data of previously deleted tables with this name
    #[arg(long, requires = "now")]
    kept: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Deletes one object.
pub async fn run(args: Args) -> Outcome {
    let kind = Kind::parse(&args.kind)?;
    if matches!(kind, Kind::Stores | Kind::Leases | Kind::Migrations) {
        return Err(Failure::usage(format!(
            "{} cannot be deleted with this command; it deletes a table, link, storecluster, routergroup, \
             tenant, accesspolicy or user",
            kind.as_str()
        )));
    }
    if args.kept && !matches!(kind, Kind::Tables) {
        return Err(Failure::usage("--kept applies only to tables"));
    }
    let admin = args.connect.admin()?;
    let was_linked = kind == Kind::Tables && !args.kept && super::link::is_linked(&admin, &args.name).await;
    let message = match args.kept {
        true => admin.delete_kept(&args.name).await?,
        false => admin.delete(kind.as_str(), &args.name, args.now).await?,
    };
    let singular = kind.as_str().trim_end_matches('s');
    output::line(if message.is_empty() { format!("{singular}/{} deleted", args.name) } else { message })?;
    if was_linked {
        output::note(format_args!(
            "table {0} was linked, and the other sites keep their copies; unless you will restore it, run `undb link remove {0}` there",
            args.name
        ));
    }
    Ok(Exit::Ok)
}
