//! `undb access`: users and their tokens, what somebody may do, and the audit log. Tenants and policies are applied.

use super::get::{Kind, fetch};
use super::kv::io::duration;
use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output::{self, field};
use serde_json::{Value, json};
use std::time::Duration;
use undb_access::{Pass, Verb, new_token, read_unverified, token_hash, token_id, user_of_token};
use undb_proto::v1::{self, change_access_request::Change};
use undb_sdk::Admin;

const EXAMPLES: &str = "\
Examples:
  undb apply -f examples/access/shop.yaml           create a Tenant and its AccessPolicy
  undb access add-user ann --tenant shop
  undb access token ann --ttl 90d > ann.token       shown once; the cluster keeps only its hash
  undb access whoami --token-file ann.token
  undb access can-i write shop-carts ann/1 --token-file ann.token
  undb access tokens ann                            list IDs for `undb access revoke ann ID`
  undb access audit --refusals
  undb get tenants,accesspolicies,users             `undb delete user ann` deletes a user

Users and policies need a cluster with tokens.";

/// Manage users and tokens, check permissions, and read the audit log
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Create a user in a tenant; an AccessPolicy grants its permissions
    AddUser {
        /// User name, unique in the cluster
        name: String,
        /// Tenant that the user belongs to
        #[arg(long, value_name = "NAME")]
        tenant: String,
        /// Mark the user as an application rather than a person
        #[arg(long)]
        service: bool,
        #[command(flatten)]
        connect: Connect,
    },
    /// Create and print a new token for a user; existing tokens stay valid
    Token {
        /// User name
        user: String,
        /// Lifetime of the token, such as 12h or 90d [default: no expiry]
        #[arg(long, value_parser = duration, value_name = "TIME")]
        ttl: Option<Duration>,
        /// Description of the token's purpose
        #[arg(long, default_value = "", hide_default_value = true, value_name = "TEXT")]
        note: String,
        #[command(flatten)]
        connect: Connect,
    },
    /// List the tokens of a user
    Tokens {
        /// User name
        user: String,
        #[command(flatten)]
        connect: Connect,
    },
    /// Revoke a token, including in open sessions
    Revoke {
        /// User name
        user: String,
        /// Token ID from `undb access tokens`, or the token itself
        id: String,
        #[command(flatten)]
        connect: Connect,
    },
    /// Show the identity and permissions of your token or certificate
    Whoami {
        #[command(flatten)]
        connect: Connect,
    },
    /// Check whether you may perform an action; exits with code 4 if not
    CanI {
        /// Action to check
        #[arg(value_enum)]
        verb: Wish,
        /// Table name
        table: String,
        /// Key to check [default: all keys]
        key: Option<String>,
        #[command(flatten)]
        connect: Connect,
    },
    /// Show audit events (administrative actions and denied requests), oldest first
    Audit(AuditArgs),
    /// Rotate the key that signs access tokens (tickets), without disrupting clients
    RotateKey {
        /// Invalidate tickets signed by the old key immediately; use this if the key is compromised
        #[arg(long)]
        at_once: bool,
        #[command(flatten)]
        connect: Connect,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Wish {
    Read,
    Write,
    Admin,
}

#[derive(Debug, clap::Args)]
struct AuditArgs {
    /// Show only the newest COUNT events
    #[arg(long, default_value_t = 100, value_name = "COUNT")]
    limit: u32,
    /// Show only events of this tenant's users
    #[arg(long, value_name = "NAME")]
    tenant: Option<String>,
    /// Show only events of this subject: NAME, cert:NAME or sa:NAMESPACE/NAME
    #[arg(long, value_name = "SUBJECT")]
    who: Option<String>,
    /// Show only denied requests
    #[arg(long, conflicts_with = "acts")]
    refusals: bool,
    /// Show only administrative actions
    #[arg(long)]
    acts: bool,
    /// Print one JSON object per line
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

/// Runs what was typed.
pub async fn run(args: Args) -> Outcome {
    match args.command {
        Command::AddUser { name, tenant, service, connect } => {
            let op = v1::PutUser { name: name.clone(), tenant, is_service: service };
            let changed = connect.admin()?.change_access(Change::PutUser(op)).await?;
            output::line(format!("user/{name} {}", if changed { "added" } else { "unchanged" }))?;
        }
        Command::Token { user, ttl, note, connect } => token(&connect.admin()?, user, ttl, note).await?,
        Command::Tokens { user, connect } => tokens(&connect.admin()?, &user).await?,
        Command::Revoke { user, id, connect } => {
            let id = if user_of_token(&id).is_some() { token_id(&token_hash(&id)) } else { id };
            let op = v1::RevokeToken { user: user.clone(), token_id: id.clone() };
            if !connect.admin()?.change_access(Change::RevokeToken(op)).await? {
                let message = format!("{user} has no token {id:.12}; `undb access tokens {user}` lists them");
                return Err(Failure::new(Exit::NotFound, message));
            }
            output::line(format!("token {id} of {user} revoked"))?;
        }
        Command::Whoami { connect } => whoami(&connect.admin()?).await?,
        Command::CanI { verb, table, key, connect } => {
            return can_i(&connect.admin()?, verb, &table, key).await;
        }
        Command::Audit(args) => audit(args).await?,
        Command::RotateKey { at_once, connect } => {
            connect.admin()?.change_access(Change::RotateKey(v1::RotateKey { at_once })).await?;
            output::line(if at_once {
                "the signing key was replaced"
            } else {
                "the new signing key takes effect in 30 seconds"
            })?;
        }
    }
    Ok(Exit::Ok)
}

async fn token(admin: &Admin, user: String, ttl: Option<Duration>, note: String) -> Outcome<()> {
    let token = new_token(&user, rand::random());
    let hash = token_hash(&token);
    let told = format!(
        "created token {} for {user}; save it now, because it cannot be shown again",
        token_id(&hash)
    );
    let ttl_ms = ttl.map_or(0, |ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
    admin.change_access(Change::AddToken(v1::AddToken { user, hash, ttl_ms, note })).await?;
    output::note(told);
    output::line(token)
}

async fn tokens(admin: &Admin, user: &str) -> Outcome<()> {
    let mut rows = vec![["ID", "MADE", "EXPIRES", "NOTE"].map(String::from).to_vec()];
    for object in fetch(admin, Kind::Users, user, "").await? {
        for token in object["status"]["tokens"].as_array().into_iter().flatten() {
            let at = |name: &str| token[name].as_u64().filter(|ms| *ms > 0).map_or("never".into(), time);
            let expires = if token["expired"] == true { "expired".into() } else { at("expiresAtMs") };
            rows.push(vec![field(token, "/id"), at("createdAtMs"), expires, field(token, "/note")]);
        }
    }
    output::bytes(output::aligned(&rows).as_bytes())
}

async fn whoami(admin: &Admin) -> Outcome<()> {
    let login = admin.log_in("").await?;
    let Some(ticket) = read_unverified(&login.ticket).filter(|_| !login.ticket.is_empty()) else {
        return output::line(
            "no user: you have the permissions of a cluster token, which grants access to every table",
        );
    };
    let (subject, tenant, tables) = (ticket.subject, ticket.tenant, login.tenant_tables.join(", "));
    output::line(format!("{subject} of tenant {tenant}, whose tables are {tables}"))?;
    let mut rows = vec![["ROLE", "TABLES", "KEYS"].map(String::from).to_vec()];
    for rule in &login.rules {
        let prefixes: Vec<_> =
            rule.prefixes.iter().map(|p| format!("{}*", String::from_utf8_lossy(p))).collect();
        let keys = if prefixes.is_empty() { "all".into() } else { prefixes.join(", ") };
        rows.push(vec![format!("{:?}", rule.role()).to_lowercase(), rule.tables.join(", "), keys]);
    }
    output::bytes(output::aligned(&rows).as_bytes())
}

async fn can_i(admin: &Admin, wish: Wish, table: &str, key: Option<String>) -> Outcome {
    let verb = if wish == Wish::Read { Verb::Read } else { Verb::Write };
    let may = match admin.log_in(table).await {
        Ok(login) if login.ticket.is_empty() && wish == Wish::Admin => {
            // The two tokens of the cluster differ only in this.
            admin.get("tables", table, "").await.map(|_| true)
        }
        Ok(login) if login.ticket.is_empty() => Ok(true),
        Ok(login) => {
            Ok(read_unverified(&login.ticket).map(Pass::unverified).is_some_and(|pass| match &key {
                _ if wish == Wish::Admin => pass.ticket().administers,
                Some(key) => pass.allows_hash_key(verb, key.as_bytes()),
                None => pass.allows_all(verb),
            }))
        }
        Err(error) => Err(error),
    };
    match may.map_err(Failure::from) {
        Ok(true) => output::line("yes").map(|()| Exit::Ok),
        Ok(false) => output::line("no").map(|()| Exit::Denied),
        Err(failure) if failure.exit == Exit::Denied => output::line("no").and(Err(failure)),
        Err(failure) => Err(failure),
    }
}

async fn audit(args: AuditArgs) -> Outcome<()> {
    let request = v1::ReadAuditRequest {
        limit: args.limit,
        tenant: args.tenant.unwrap_or_default(),
        who: args.who.unwrap_or_default(),
        only_refusals: args.refusals,
        only_acts: args.acts,
    };
    let entries = args.connect.admin()?.read_audit(request).await?;
    if entries.is_empty() {
        output::note("no audit events match");
        return Ok(());
    }
    let entries: Vec<Value> = entries.iter().map(entry).collect();
    if args.json {
        return entries.iter().try_for_each(|entry| output::line(entry.to_string()));
    }
    let names = ["time", "kind", "count", "place", "tenant", "who", "from", "what", "result"];
    let mut rows = vec![names.map(str::to_uppercase).to_vec()];
    rows.extend(entries.iter().map(|entry| names.map(|name| field(entry, &format!("/{name}"))).to_vec()));
    output::bytes(output::aligned(&rows).as_bytes())
}

fn entry(entry: &v1::AuditEntry) -> Value {
    let kind = if entry.is_refusal { "refusal" } else { "act" };
    json!({
        "number": entry.number, "time": time(entry.last_ms), "first": time(entry.first_ms), "kind": kind,
        "count": entry.count, "place": entry.place, "tenant": entry.tenant, "who": entry.who, "from": entry.from,
        "what": entry.what, "result": entry.result,
    })
}

fn time(ms: u64) -> String {
    let time = i64::try_from(ms).ok().and_then(chrono::DateTime::from_timestamp_millis);
    time.map_or("never".into(), |time| time.to_rfc3339_opts(chrono::SecondsFormat::Secs, true))
}
