//! `undb upgrade check`: lists what must change before the first process restarts with this build.
//!
//! The refusals are those of the roles themselves ([`Settings::refusals`]). This file adds only what a role would accept, but
//! with another meaning than in the previous release. Every remedy must be valid for that release too.

use super::run::PlaintextFlag;
use super::run::role::Role;
use super::run::settings::Settings;
use crate::bytes_text::counted;
use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use clap::ValueEnum;
use std::path::PathBuf;
use undb_sdk::ErrorCode;
use undb_types::MIN_SERVING_LEVEL;

const EXAMPLES: &str = "\
Examples:
  undb upgrade check /etc/undb/*.toml
  undb upgrade check --offline proxy=edge.toml

Run it with the new binary on each machine, in the roles' directory and with their environment. It
changes nothing, and exits with code 6 if something must change.";

const BACKUPS: &str = "note: a backup of a table on encrypted stores is refused without a key; give its job \
    --encryption-key-file, or set UNDB_BACKUP_ALLOW_UNENCRYPTED=true (--allow-unencrypted) for it";

/// Prepare an upgrade to this build
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List the settings to change before the first process restarts with this build
    #[command(after_help = EXAMPLES)]
    Check(CheckArgs),
}

#[derive(Debug, clap::Args)]
pub struct CheckArgs {
    /// Configuration files, each as ROLE=FILE or with its role in its name, such as store-1.toml
    #[arg(value_name = "FILE", value_parser = config_file, required = true)]
    files: Vec<(Role, PathBuf)>,
    /// Check only the files, and not the running cluster
    #[arg(long)]
    offline: bool,
    #[command(flatten)]
    plaintext: PlaintextFlag,
    #[command(flatten)]
    connect: Connect,
}

fn config_file(argument: &str) -> Result<(Role, PathBuf), String> {
    let role = |word: &str| Role::from_str(word, true).ok();
    if let Some((Some(role), path)) = argument.split_once('=').map(|(word, path)| (role(word), path)) {
        return Ok((role, path.into()));
    }
    let path = PathBuf::from(argument);
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let roles: Vec<Role> = name.split(|c: char| !c.is_ascii_alphabetic()).filter_map(role).collect();
    match roles[..] {
        [role] => Ok((role, path)),
        _ => Err(format!("its name does not identify a role; write ROLE=FILE, such as proxy={argument}")),
    }
}

/// Prints one line for each change.
pub async fn run(Command::Check(args): Command) -> Outcome {
    let mut count = 0;
    for (role, path) in &args.files {
        for change in file_changes(*role, path, args.plaintext.allow_plaintext).await {
            output::line(change)?;
            count += 1;
        }
    }
    output::line(BACKUPS)?;
    if !args.offline {
        let changes = cluster_changes(&args).await.map_err(|failure| {
            let message = format!("the cluster was not checked (--offline skips it): {}", failure.message);
            Failure::new(failure.exit, message)
        })?;
        count += changes.len();
        changes.iter().try_for_each(|change| output::line(format!("cluster: {change}")))?;
    }
    if count > 0 {
        return Err(Failure::invalid(format!("make {} before the first restart", counted(count, "change"))));
    }
    output::line("no setting needs to change")?;
    Ok(Exit::Ok)
}

async fn file_changes(role: Role, path: &std::path::Path, allows_plaintext: bool) -> Vec<String> {
    let (file, mut changes) = (path.display(), Vec::new());
    let mut unknown = |name: &str, line: usize| {
        changes.push(format!("{file}:{line}: this build has no setting `{name}`; remove it"));
    };
    match Settings::load(role, path, Some(&mut unknown)) {
        // The message names the file.
        Err(failure) => changes.push(failure.message),
        Ok(settings) => {
            let refusals = settings.refusals(allows_plaintext).await.into_iter().map(|it| it.message);
            let all = refusals.chain(changed_meanings(&settings));
            changes.extend(all.map(|change| format!("{file}: {change}")));
        }
    }
    changes
}

/// Returns the settings with which the role would start, and then lock somebody out or leave a step unfinished.
fn changed_meanings(settings: &Settings) -> Vec<String> {
    let (listeners, mut changes) = (settings.listeners(), Vec::new());
    if let Some((setting, None)) = listeners.tls_switch
        && listeners.has_certificate()
    {
        changes.push(format!(
            "{setting} is not set, so this build would require TLS and lock out plaintext clients; give the \
             clients the CA and set {setting} = true, or set {setting} = false"
        ));
    }
    if let Settings::Meta(config) = settings
        && config.cold_backup().is_ok_and(|database| database.is_some_and(|it| it.verifies_by_default()))
    {
        changes.push(
            "cold_backup_url has no sslmode, so this build would verify the server's certificate; add \
             sslmode=verify-full and any sslrootcert, or sslmode=prefer to verify nothing"
                .into(),
        );
    }
    let tokens = settings.tokens().ok().filter(|tokens| tokens.validate().is_ok());
    changes.extend(tokens.and_then(|tokens| tokens.overlap()).map(|overlap| overlap.message));
    changes
}

/// Returns the files whose role would send an admin token that the running processes do not accept.
async fn refused_admin_tokens(args: &CheckArgs) -> Outcome<Vec<String>> {
    let mut changes = Vec::new();
    for (role, path) in &args.files {
        let settings = Settings::load(*role, path, Some(&mut |_: &str, _: usize| {})).ok();
        let Some(file) = settings.as_ref().and_then(|settings| settings.token_files().1) else { continue };
        let mut options = args.connect.options()?.token(undb_runtime::read_token_file(file).ok());
        options.token_file = None;
        let answer = undb_sdk::Admin::new(&options)?.status().await;
        if answer.is_err_and(|error| {
            matches!(error.code(), ErrorCode::Unauthenticated | ErrorCode::PermissionDenied)
        }) {
            changes.push(format!(
                "it does not accept the first token in the admin_token_file of {}, so a restarted process could not join \
                 it; follow docs/operate/upgrades/from-0.1.2.md#move-from-one-token-to-two",
                path.display()
            ));
        }
    }
    Ok(changes)
}

async fn cluster_changes(args: &CheckArgs) -> Outcome<Vec<String>> {
    let connect = &args.connect;
    let (admin, mut changes) = (connect.admin()?, Vec::new());
    let level = admin.status().await?.level;
    if level < MIN_SERVING_LEVEL {
        changes.push(format!(
            "its level is {level}, and a rolling upgrade needs level {MIN_SERVING_LEVEL}; first upgrade to version \
             0.1.2 and finalize, or stop all processes for the upgrade"
        ));
    }
    changes.extend(refused_admin_tokens(args).await?);
    let mut anonymous = connect.options()?.token(None);
    anonymous.token_file = None;
    // Only a cluster without tokens answers a caller that has none.
    let has_policies = !admin.get("accesspolicies", "", "").await?.is_empty();
    if has_policies && undb_sdk::Admin::new(&anonymous)?.get("accesspolicies", "", "").await.is_ok() {
        changes.push(
            "it has AccessPolicies but no tokens, so they are not enforced and this build refuses to apply \
             them; set token_file and admin_token_file, or delete the policies"
                .into(),
        );
    }
    Ok(changes)
}
