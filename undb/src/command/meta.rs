//! `undb meta`: the members of the metadata group, and its cold backup.

use super::recover;
use crate::bytes_text::{counted, span};
use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use serde_json::json;
use undb_proto::v1;

const EXAMPLES: &str = "\
Examples:
  undb meta members                    list the members, with role, lag and lost disks
  undb meta replace 2                  replace member 2, which lost its disk, with the process
                                       that waits at its address with an empty directory
  undb meta replace 2 meta-4:7390      replace it with a process at another address
  undb meta add meta-4:7390            add a member; start it first, with `join` configured
  undb meta remove 2
  undb meta verify-backup              compare the SQL copy (cold backup) with the metadata
  undb meta recover --config meta.toml recover after most or all members lost their disks

The group stays available during membership changes. If a command times out, it is safe to repeat.";

/// Manage the members of the metadata group, verify its SQL copy, or recover it
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List the metadata members
    Members {
        /// Print one JSON object per line
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        connect: Connect,
    },
    /// Add a member; its process must be running with an empty directory
    Add {
        /// Address of the new member
        #[arg(value_name = "HOST:PORT")]
        address: String,
        #[command(flatten)]
        connect: Connect,
    },
    /// Permanently remove a member
    Remove {
        /// Member ID
        member: u64,
        #[command(flatten)]
        connect: Connect,
    },
    /// Replace a member with a process that has an empty directory
    Replace {
        /// Member ID
        member: u64,
        /// Address of the new member [default: the old member's address]
        #[arg(value_name = "HOST:PORT")]
        address: Option<String>,
        #[command(flatten)]
        connect: Connect,
    },
    /// Compare the SQL copy (cold backup) with the metadata; rows that differ are rewritten, with exit code
    /// 12
    VerifyBackup {
        /// Print one JSON object
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        connect: Connect,
    },
    Recover(recover::Args),
}

/// Shows or changes.
pub async fn run(args: Args) -> Outcome {
    match args.command {
        Command::Members { json, connect } => {
            let found = connect.admin()?.meta_members().await?;
            show(&found, json)?;
            let lost = found.members.iter().any(|m| m.lost);
            Ok(if lost { Exit::Unhealthy } else { Exit::Ok })
        }
        Command::Add { address, connect } => change(&connect, 0, address).await,
        Command::Remove { member, connect } => change(&connect, member, String::new()).await,
        Command::Replace { member, address, connect } => {
            let address = match address {
                Some(address) => address,
                None => address_of(&connect, member).await?,
            };
            change(&connect, member, address).await
        }
        Command::VerifyBackup { json, connect } => {
            let found = connect.admin()?.verify_cold_backup().await.map_err(not_compared)?;
            show_backup(&found, json)?;
            Ok(if found.differences.is_empty() { Exit::Ok } else { Exit::Corrupt })
        }
        Command::Recover(args) => recover::run(args).await,
    }
}

async fn change(connect: &Connect, remove: u64, add: String) -> Outcome {
    let now = connect.admin()?.change_meta_members(remove, add).await?;
    output::line(&now.message)?;
    show(&now, false)?;
    Ok(Exit::Ok)
}

async fn address_of(connect: &Connect, member: u64) -> Outcome<String> {
    let found = connect.admin()?.meta_members().await?;
    let known = found.members.into_iter().find(|m| m.member_id == member);
    known.map(|m| m.address).ok_or_else(|| {
        Failure::new(
            Exit::NotFound,
            format!("there is no metadata member {member}; `undb meta members` lists them"),
        )
    })
}

/// A database that does not answer comes with the code of an unknown outcome; but a comparison writes nothing.
fn not_compared(error: undb_sdk::Error) -> Failure {
    match error {
        undb_sdk::Error::Ambiguous { reason } => {
            Failure::new(Exit::Unavailable, format!("nothing was compared: {reason}"))
        }
        other => other.into(),
    }
}

fn show_backup(found: &v1::VerifyColdBackupResponse, json: bool) -> Outcome<()> {
    if json {
        let object = json!({
            "database": found.database, "rows": found.rows, "incarnation": found.incarnation,
            "revision": found.revision, "differences": found.differences, "leftOver": found.left_over,
        });
        return output::line(object.to_string());
    }
    found.differences.iter().try_for_each(output::line)?;
    for row in &found.left_over {
        output::line(format!(
            "{row} predates a metadata recovery and is not in the metadata; its row is kept"
        ))?;
    }
    let verdict =
        if found.differences.is_empty() { "matches the metadata" } else { "differs from the metadata" };
    let (database, rows, revision) = (&found.database, found.rows, found.revision);
    output::line(format!(
        "The cold backup in {database} {verdict}: {}, as of revision {revision}.",
        counted(rows, "row")
    ))
}

fn show(found: &v1::MetaMembersResponse, json: bool) -> Outcome<()> {
    if json {
        for m in &found.members {
            let line = json!({
                "memberId": m.member_id, "address": m.address, "voter": m.voter, "lost": m.lost,
                "leader": m.member_id == found.leader_member_id, "silentMs": m.silent_ms,
                "behindEntries": m.behind_entries,
            });
            output::line(line.to_string())?;
        }
        return Ok(());
    }
    let mut rows = vec![["MEMBER", "ROLE", "BEHIND", "HEARD", "ADDRESS"].map(String::from).to_vec()];
    rows.extend(found.members.iter().map(|m| row(found, m)));
    output::bytes(output::aligned(&rows).as_bytes())
}

fn row(found: &v1::MetaMembersResponse, m: &v1::MetaMember) -> Vec<String> {
    let role = match m {
        m if m.lost => "lost its disk",
        m if m.member_id == found.leader_member_id => "leader",
        m if m.voter => "follower",
        _ => "joining",
    };
    let last_contact = match m.silent_ms {
        u64::MAX => "never".into(),
        ms => format!("{} ago", span(ms as f64 / 1000.0)),
    };
    let behind = if m.behind_entries == u64::MAX { "-".into() } else { m.behind_entries.to_string() };
    vec![m.member_id.to_string(), role.into(), behind, last_contact, m.address.clone()]
}
