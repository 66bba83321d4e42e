//! `undb mode` and `undb allow`: a person's word on what the cluster holds back. It is written down, with its reason.

use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use undb_proto::v1;

const MODE_EXAMPLES: &str = "\
Examples:
  undb mode                                      the mode, and who has decided what
  undb mode steady --reason 'sale until Monday'
  undb mode frozen --reason 'network is rebuilt'
  undb mode lively --reason 'zone b is gone for good, we know'

In every mode clients are served and lost copies are made again. The cluster freezes itself while
more than a third of its stores are gone at once; any mode that is set ends that.";

const ALLOW_EXAMPLES: &str = "\
Examples:
  undb allow one_copy --table scratch --reason 'it is rebuilt every night'      then apply it again
  undb allow too_large --reason 'fifty new stores are to be filled tonight'
  undb allow many_silent --reason 'zone b has burnt down'
  undb allow too_large --table users --reason 'its old stores are lost for good'
  undb allow empties_table --table old --reason 'it was made after the copy that we restored'

For an hour the rule holds no such change. `undb status` says what was held, where, and what to do;
what the other rules stop is never right, or passes by itself.";

/// Show or set how much the cluster does by itself
#[derive(Debug, clap::Args)]
#[command(after_help = MODE_EXAMPLES)]
pub struct ModeArgs {
    /// Without it: only show
    #[arg(requires = "reason")]
    mode: Option<Mode>,
    /// Why, for those who come after you; it is kept in metadata
    #[arg(long, value_name = "WHY", requires = "mode")]
    reason: Option<String>,
    /// Who decides [default: $USER]
    #[arg(long, value_name = "NAME")]
    who: Option<String>,
    #[command(flatten)]
    connect: Connect,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Mode {
    /// Everything: repair, moves, balance, splits and merges
    Lively,
    /// Repair, and what people ask for; no balance, no split or merge by itself
    Steady,
    /// Repair only: no drain, move or purge, and no store that runs may be stopped
    Frozen,
}

/// Let a change through that a rule holds
#[derive(Debug, clap::Args)]
#[command(after_help = ALLOW_EXAMPLES)]
pub struct AllowArgs {
    /// As the refusal names it
    rule: Rule,
    /// Of which a change is held
    #[arg(long, value_name = "NAME", required_if_eq_any = [("rule", "one_copy"), ("rule", "quota_below_use"), ("rule", "empties_table")])]
    table: Option<String>,
    /// Why, for those who come after you; it is kept in metadata
    #[arg(long, value_name = "WHY")]
    reason: String,
    /// Who decides [default: $USER]
    #[arg(long, value_name = "NAME")]
    who: Option<String>,
    #[command(flatten)]
    connect: Connect,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
#[value(rename_all = "snake_case")]
enum Rule {
    /// A replication factor that goes down to 1
    OneCopy,
    /// A quota of fewer bytes than the table holds
    QuotaBelowUse,
    /// With --table: a route that loses many shards. Without: more moves, splits and merges than a minute's budget
    TooLarge,
    /// A table that metadata lacks, and whose route routers and clients keep
    EmptiesTable,
    /// Giving up silent stores while more than 35 % are silent; without --table
    ManySilent,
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
    let reason = args.reason.ok_or_else(|| Failure::usage("say why, with --reason".to_owned()))?;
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
    };
    let table = args.table.unwrap_or_default();
    output::line(args.connect.admin()?.allow(rule, &table, &who(args.who), &args.reason).await?)?;
    Ok(Exit::Ok)
}

fn who(named: Option<String>) -> String {
    let user = || std::env::var("USER").ok().filter(|name| !name.is_empty());
    named.or_else(user).unwrap_or_else(|| "somebody".into())
}
