//! `undb set`: changes single settings of an object, and keeps all others.

use super::apply::wait_until_usable;
use super::get::{Kind, fetch, not_found};
use super::update::{Current, is_conflict, update};
use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use std::time::Duration;
use undb_sdk::Admin;
use undb_spec::Assignment;

const EXAMPLES: &str = "\
Examples:
  undb set table sessions ttlSeconds=3600
  undb set table orders quota.bytes=10Gi 'changes={}'
  undb set table orders quota.bytes=null            remove a setting
  undb set tenant shop limits.tables=20 --dry-run
  undb set routergroup shop 'tenants=[shop, checkout]'

FIELD is a path below `spec`, and VALUE is YAML. A list replaces the list, and a map is merged into
the map. On Kubernetes, edit the resource instead, because the operator restores its spec.";

/// Change single settings of a table or another object
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// table, storecluster, routergroup, tenant, accesspolicy, migration or link
    kind: String,
    /// Object name
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: String,
    /// The new values; null removes a setting
    #[arg(required = true, value_name = "FIELD=VALUE")]
    assignments: Vec<Assignment>,
    /// Show what would happen without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Do not wait for a table to become ready
    #[arg(long)]
    no_wait: bool,
    /// Maximum time to wait for a table to become ready
    #[arg(long, default_value_t = 60, value_name = "SECONDS")]
    wait: u64,
    #[command(flatten)]
    connect: Connect,
}

/// Changes the object, and prints each field that has changed.
pub async fn run(args: Args) -> Outcome {
    let (kind, name) = (Kind::parse(&args.kind)?, &args.name);
    if matches!(
        kind,
        Kind::DeletedTables | Kind::Stores | Kind::Shards | Kind::Users | Kind::Leases | Kind::Plans
    ) {
        let message =
            format!("{} have no settings to change; `undb help set` lists the kinds that do", kind.as_str());
        return Err(Failure::usage(message));
    }
    let admin = args.connect.admin()?;
    let shown = fetch(&admin, kind, name, "").await?.pop().unwrap_or_default();
    let derive = async |current: &Current| {
        let object = current.live().ok_or_else(|| not_found(kind, name))?;
        let wanted = undb_spec::assign(object, &args.assignments).map_err(Failure::invalid)?.object;
        match current.replace(&admin, &wanted, true).await {
            Ok(trial) if !trial.was_compared => Err(Failure::new(Exit::Unsupported, CANNOT_COMPARE)),
            // The apply itself meets the same conflict, and is then repeated.
            Err(error) if !is_conflict(&error) => Err(error.into()),
            _ => Ok(wanted),
        }
    };
    let updated = update(&admin, kind, name, args.dry_run, derive).await?;
    let label = format!("{}/{name}", output::field(&shown, "/kind").to_lowercase());
    updated.warnings.iter().for_each(|warning| output::note(format_args!("warning: {label}: {warning}")));
    updated.print(&label)?;
    if kind != Kind::Tables || args.dry_run || args.no_wait {
        return Ok(Exit::Ok);
    }
    wait_until_usable(&args.connect, std::slice::from_ref(name), Duration::from_secs(args.wait)).await
}

const CANNOT_COMPARE: &str = "nothing was changed: cluster control or access runs an earlier version, which could lose a \
    concurrent change; upgrade them, or edit the output of `undb get KIND NAME -o yaml` and pass it to `undb apply`";

/// Creates a table from its manifest, or makes an existing one record its changes without touching its other settings.
pub(super) async fn create_or_track(admin: &Admin, manifest: &serde_json::Value) -> Outcome<()> {
    let new = undb_spec::parse_stored(&manifest.to_string()).map_err(Failure::internal)?;
    let tracking = ["changes={}".parse::<Assignment>().map_err(Failure::internal)?];
    let derive = async |current: &Current| match &current.object {
        Some(table) => Ok(undb_spec::assign(table, &tracking).map_err(Failure::invalid)?.object),
        None => Ok(new.clone()),
    };
    update(admin, Kind::Tables, new.name(), false, derive).await.map(drop)
}
