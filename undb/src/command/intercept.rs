//! `undb mode` and `undb allow`: a person's word on what the cluster holds back. It is written down, with its reason.

use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use undb_proto::v1;

const MODE_EXAMPLES: &str = "\
Examples:
  undb mode                                      show the mode and the recorded decisions
  undb mode steady --reason 'sale until Monday'
  undb mode frozen --reason 'network maintenance'
  undb mode lively --reason 'zone b is permanently lost'

In every mode, clients are served and lost replicas are rebuilt. The cluster freezes automatically
while more than a third of its stores are down at once; setting any mode ends that freeze.";

const ALLOW_EXAMPLES: &str = "\
Examples:
  undb allow one_copy --table scratch --reason 'rebuilt every night'      then apply the table again
  undb allow too_large --reason 'filling fifty new stores tonight'
  undb allow many_silent --reason 'zone b is permanently lost'
  undb allow too_large --table users --reason 'its old stores are permanently lost'
  undb allow empties_table --table old --reason 'created after the restored metadata copy'

`undb status` shows which changes are blocked and what to do. Other safety checks cannot be
overridden: they block changes that are never valid, or they clear automatically.";

/// Show or set the cluster mode, which limits automatic data movement
#[derive(Debug, clap::Args)]
#[command(after_help = MODE_EXAMPLES)]
pub struct ModeArgs {
    /// Mode to set; omit it to show the current mode
    #[arg(requires = "reason")]
    mode: Option<Mode>,
    /// Reason for the decision, recorded in the metadata
    #[arg(long, value_name = "WHY", requires = "mode")]
    reason: Option<String>,
    /// Name to record with the decision [default: $USER]
    #[arg(long, value_name = "NAME")]
    who: Option<String>,
    #[command(flatten)]
    connect: Connect,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Mode {
    /// Normal operation: repairs, moves, rebalancing, splits and merges
    Lively,
    /// Repairs and requested operations only; no automatic rebalancing, splits or merges
    Steady,
    /// Repairs only; no drains, moves or purges, and no running store may be stopped
    Frozen,
}

/// Override a safety check for one hour
#[derive(Debug, clap::Args)]
#[command(after_help = ALLOW_EXAMPLES)]
pub struct AllowArgs {
    /// The check to override, as named in the error
    rule: Rule,
    /// The table that the override applies to
    #[arg(long, value_name = "NAME", required_if_eq_any = [("rule", "one_copy"), ("rule", "quota_below_use"), ("rule", "empties_table"), ("rule", "unfinished_transactions")])]
    table: Option<String>,
    /// Reason for the decision, recorded in the metadata
    #[arg(long, value_name = "WHY")]
    reason: String,
    /// Name to record with the decision [default: $USER]
    #[arg(long, value_name = "NAME")]
    who: Option<String>,
    #[command(flatten)]
    connect: Connect,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
#[value(rename_all = "snake_case")]
enum Rule {
    /// Reducing the replication factor to 1
    OneCopy,
    /// Setting a quota below the table's current size
    QuotaBelowUse,
    /// With --table, a route update that drops many shards; without it, exceeding the per-minute budget of
    /// moves, splits and merges
    TooLarge,
    /// Dropping the route of a table that is missing from the metadata
    EmptiesTable,
    /// Declaring unresponsive stores lost while more than 35% are unresponsive; takes no --table
    ManySilent,
    /// Purging a deleted table although another table may still need the outcome of one of its transactions
    UnfinishedTransactions,
}

/// Sets the mode, or shows it.
pub async fn mode(args: ModeArgs) -> Outcome {
    let admin = args.connect.admin()?;
    let mode = match args.mode {
        Some(Mode::Lively) => v1::Mode::Lively,
        Some(Mode::Steady) => v1::Mode::Steady,
        Some(Mode::Frozen) => v1::Mode::Frozen,
        None => {
            let status = admin.status().await?;
            let decisions: String = status.decisions.iter().map(|line| format!("\n  - {line}")).collect();
            output::line(format!("{}{decisions}", status.mode().name()))?;
            return Ok(Exit::Ok);
        }
    };
    let reason =
        args.reason.ok_or_else(|| Failure::usage("setting the mode requires --reason".to_owned()))?;
    output::line(admin.set_mode(mode, &who(args.who), &reason).await?)?;
    Ok(Exit::Ok)
}

/// Opens a rule for an hour.
pub async fn allow(args: AllowArgs) -> Outcome {
    let rule = match args.rule {
        Rule::OneCopy => v1::Rule::OneCopy,
        Rule::QuotaBelowUse => v1::Rule::QuotaBelowUse,
        Rule::TooLarge => v1::Rule::TooLarge,
        Rule::EmptiesTable => v1::Rule::EmptiesTable,
        Rule::ManySilent => v1::Rule::ManySilent,
        Rule::UnfinishedTransactions => v1::Rule::UnfinishedTransactions,
    };
    let table = args.table.unwrap_or_default();
    output::line(args.connect.admin()?.allow(rule, &table, &who(args.who), &args.reason).await?)?;
    Ok(Exit::Ok)
}

fn who(named: Option<String>) -> String {
    let user = || std::env::var("USER").ok().filter(|name| !name.is_empty());
    named.or_else(user).unwrap_or_else(|| "somebody".into())
}
