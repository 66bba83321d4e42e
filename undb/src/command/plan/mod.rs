//! `undb plan`: lists, proposes, shows, approves and cancels capacity plans.

mod text;

use super::get::{self, Kind};
use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output::{self, Format};
use serde_json::json;
use undb_console::{plans, usage};
use undb_planner::{StoredPlan, propose, propose_retirement};
use undb_proto::v1::{self, change_plan_request::Change};
use undb_sdk::Admin;

const EXAMPLES: &str = "\
Examples:
  undb plan list                     the last 20 plans
  undb plan show                     the newest plan, with the reason and effect of each step
  undb plan approve plan-3fa9c1d2
  undb plan propose                  propose a plan now, instead of waiting for the planner
  undb plan propose --retire old     move every table out of the StoreCluster `old`

A plan scales only StoreClusters, and moves only tables, that have spec.planning. Its steps never
change. The operator carries out an approved plan; without Kubernetes, `undb run planner` does.";

/// Show, propose, approve or cancel capacity plans
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// List the last 20 plans, oldest first
    List {
        /// Output format
        #[arg(short, long, value_enum, default_value = "table")]
        output: Format,
        #[command(flatten)]
        connect: Connect,
    },
    /// Show the steps of a plan
    Show {
        /// Name of the plan [default: the newest]
        name: Option<String>,
        /// Print the steps as edits of manifests, for a repository that a GitOps tool applies
        #[arg(long, conflicts_with = "output")]
        edits: bool,
        /// Output format
        #[arg(short, long, value_enum, default_value = "table")]
        output: Format,
        #[command(flatten)]
        connect: Connect,
    },
    /// Propose a plan now. It replaces a plan that has not been approved
    Propose(ProposeArgs),
    /// Have the steps of a plan carried out
    Approve(Named),
    /// Start no further step of a plan. A step that has started continues
    Cancel(Named),
}

#[derive(Debug, clap::Args)]
struct Named {
    /// Name of the plan
    name: String,
    #[command(flatten)]
    connect: Connect,
}

#[derive(Debug, clap::Args)]
struct ProposeArgs {
    /// Plan to move every table out of this StoreCluster
    #[arg(long, value_name = "STORECLUSTER")]
    retire: Option<String>,
    /// Print the proposal without storing it
    #[arg(long)]
    dry_run: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value = "table")]
    output: Format,
    /// System table that holds the history, as set in the planner's configuration
    #[arg(long, default_value = undb_console::HISTORY_TABLE_DEFAULT, value_name = "NAME")]
    history_table: String,
    #[command(flatten)]
    connect: Connect,
}

/// Runs the subcommand.
pub async fn run(args: Args) -> Outcome {
    match args.action {
        Action::List { output, connect } => {
            let found = get::fetch(&connect.admin()?, Kind::Plans, "", "").await?;
            match output {
                Format::Table | Format::Wide if found.is_empty() => output::note("no plans"),
                format => output::objects(&found, format, Kind::Plans.columns())?,
            }
        }
        Action::Show { name, edits, output, connect } => {
            show(&connect.admin()?, name.as_deref().unwrap_or_default(), edits, output).await?;
        }
        Action::Propose(args) => propose_now(args).await?,
        Action::Approve(named) => decide(named, Change::Approve(v1::Empty {}), "approved").await?,
        Action::Cancel(named) => decide(named, Change::Cancel(v1::Empty {}), "cancelled").await?,
    }
    Ok(Exit::Ok)
}

async fn show(admin: &Admin, name: &str, as_edits: bool, format: Format) -> Outcome<()> {
    let none = || {
        Failure::new(Exit::NotFound, "there are no plans; `undb plan propose` proposes one if it is needed")
    };
    let object = get::fetch(admin, Kind::Plans, name, "").await?.pop().ok_or_else(none)?;
    if matches!(format, Format::Json | Format::Yaml) {
        return output::objects(&[object], format, &[]);
    }
    let plan: StoredPlan = serde_json::from_value(object).map_err(Failure::internal)?;
    if as_edits {
        return output::objects(&text::edits(&plan.spec.proposal), Format::Yaml, &[]);
    }
    output::bytes(text::stored(&plan).as_bytes())
}

async fn propose_now(args: ProposeArgs) -> Outcome<()> {
    let admin = args.connect.admin()?;
    let (known, report) = (plans::read(&admin, "").await?, admin.read_usage(0).await?);
    let loaded = usage::load_once(args.connect.options()?, args.history_table, report.clone()).await;
    let (usage, has_history) = loaded.map_err(super::forecast::history_failure)?;
    if !has_history {
        output::note("there is no usage history yet, so only present use counts");
    }
    let planned = usage.plan_with(report, move |usage, history, specs, now_ms| match &args.retire {
        Some(name) => propose_retirement(usage, history, specs, now_ms, name),
        None => Ok(propose(usage, history, specs, now_ms)),
    });
    let proposal = planned.await.map_err(|error| Failure::new(Exit::NotFound, error))?;
    if args.dry_run || proposal.steps.is_empty() {
        return match args.output {
            Format::Json | Format::Yaml => output::objects(&[json!({"spec": proposal})], args.output, &[]),
            Format::Table | Format::Wide => output::bytes(text::proposal(&proposal).as_bytes()),
        };
    }
    let name =
        plans::store(&admin, &proposal, known.iter().find(|plan| !plan.status.phase.has_ended())).await?;
    show(&admin, &name, false, args.output).await
}

async fn decide(Named { name, connect }: Named, change: Change, outcome: &str) -> Outcome<()> {
    let has_changed = connect.admin()?.change_plan(&name, change).await?;
    let already = if has_changed { "" } else { "was already " };
    output::line(format!("plan {name} {already}{outcome}; `undb plan show {name}` shows its state"))
}
