//! `undb apply`: objects from YAML files to the cluster.

use super::get::{Kind, fetch};
use super::update::{Current, Updated, update};
use crate::bytes_text::counted;
use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use std::collections::HashSet;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::Instant;
use undb_import::read_document;
use undb_sdk::{Admin, Client};
use undb_spec::{Change, Object, Parsed};

const FILE_BYTES_MAX: u64 = 64 << 20;

const EXAMPLES: &str = "\
Examples:
  undb apply -f examples/                     apply every *.yaml and *.yml file (not recursive)
  undb apply -f cluster.yaml -f tables.yaml
  cat tables.yaml | undb apply -f -
  undb apply -f examples/ --dry-run           validate against the cluster without changing it

All files are validated before the first object is sent. StoreClusters are applied first.

A manifest replaces the object's spec, and each change is printed. If that would reset a TTL, quota,
limit, change retention, placement or split policy that the manifest omits, nothing is applied. To
remove such a setting, state it, as in `ttlSeconds: 0` or `quota: null`, or use `undb set`.";

/// Create or update tables and other objects from YAML or JSON files
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// A file, a directory, or - for stdin; may be repeated
    #[arg(short, long = "file", value_name = "FILE|DIR", required = true)]
    file: Vec<PathBuf>,
    /// Show what would happen without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Do not wait for the tables to become ready
    #[arg(long)]
    no_wait: bool,
    /// Maximum time to wait for the tables to become ready
    #[arg(long, default_value_t = 60, value_name = "SECONDS")]
    wait: u64,
    #[command(flatten)]
    connect: Connect,
}

/// Reads, checks, then applies.
pub async fn run(args: Args) -> Outcome {
    let mut objects = Vec::new();
    let mut wrong = Vec::new();
    for file in files(&args.file)? {
        let text = read_document(&file, FILE_BYTES_MAX, "`undb apply`; to load records, use `undb import`")?;
        match undb_spec::parse_yaml(&text, &file.display().to_string()) {
            Ok(parsed) => objects.extend(parsed.into_iter().map(|p| (file.clone(), p))),
            Err(error) => wrong.push(error.to_string()),
        }
    }
    for (file, parsed) in &objects {
        if let Object::StoreCluster(object) = &parsed.object
            && let Err(violation) = object.check_without_kubernetes()
        {
            wrong.push(format!("{}:{}: {violation}", file.display(), parsed.line));
        }
    }
    refuse_all(&wrong)?;
    if objects.is_empty() {
        return Err(Failure::invalid("the files contain no objects; see `undb help apply`"));
    }
    // A table needs its StoreCluster, and a migration its table; the order within a kind stays.
    objects.sort_by_key(|(_, parsed)| match parsed.object {
        Object::StoreCluster(_) | Object::Tenant(_) | Object::RouterGroup(_) => 0,
        Object::Table(_) | Object::AccessPolicy(_) => 1,
        Object::TableMigration(_) | Object::TableLink(_) => 2,
    });
    let admin = args.connect.admin()?;
    if objects.len() > 1 {
        refuse_all(&omission_messages(&admin, &objects).await?)?;
    }
    let mut failed: Vec<Failure> = Vec::new();
    let mut tables = Vec::new();
    let total = objects.len();
    let mut not_yet_created: HashSet<String> = HashSet::new();
    for (file, parsed) in &objects {
        let Parsed { object, warnings, line, .. } = parsed;
        let name = label(object);
        for warning in warnings {
            output::note(format_args!("warning: {}:{line}: {name}: {warning}", file.display()));
        }
        if let Some(needed) = references(object).iter().find(|needed| not_yet_created.contains(*needed)) {
            output::line(format!(
                "{name} is valid, but cannot be checked against the cluster until {needed} exists (dry run)"
            ))?;
            not_yet_created.insert(name);
            continue;
        }
        match apply_object(&admin, parsed, args.dry_run).await {
            Ok(done) => {
                let new_warnings = done.warnings.iter().filter(|w| !warnings.contains(w));
                new_warnings.for_each(|w| output::note(format_args!("warning: {name}: {w}")));
                done.print(&name)?;
                if args.dry_run && done.result == "created" {
                    not_yet_created.insert(name);
                }
                if matches!(object, Object::Table(_)) {
                    tables.push(object.name().to_owned());
                }
            }
            Err(failure) => {
                let message = &failure.message;
                output::note(format_args!("undb: {}:{line}: {name}: {message}", file.display()));
                let unreachable = failure.exit == Exit::Unavailable || failure.exit == Exit::Denied;
                failed.push(failure);
                if unreachable {
                    break;
                }
            }
        }
    }
    let waits = !args.dry_run && !args.no_wait && failed.is_empty();
    if waits {
        return wait_until_usable(&args.connect, &tables, Duration::from_secs(args.wait)).await;
    }
    match failed.as_slice() {
        [] => Ok(Exit::Ok),
        [first, ..] if failed.len() == total || total == 1 => Err(Failure::new(first.exit, "")),
        _ if failed.iter().any(|f| f.exit == Exit::Unavailable || f.exit == Exit::Denied) => {
            Err(Failure::new(
                failed[failed.len() - 1].exit,
                "some objects were not applied; run the same command again to apply the rest",
            ))
        }
        _ => Err(Failure::new(
            Exit::Partial,
            format!("{} of {total} objects could not be applied", failed.len()),
        )),
    }
}

fn label(object: &Object) -> String {
    format!("{}/{}", object.kind().to_lowercase(), object.name())
}

fn refuse_all(problems: &[String]) -> Outcome<()> {
    match problems {
        [] => Ok(()),
        _ => Err(Failure::invalid(format!("nothing was applied:\n{}", problems.join("\n")))),
    }
}

/// Applies one object, unless that would reset a setting which its manifest omits.
async fn apply_object(admin: &Admin, parsed: &Parsed, dry_run: bool) -> Outcome<Updated> {
    let object = &parsed.object;
    let unless_omitted = async |current: &Current| match omission_message(parsed, current) {
        Some(message) if would_change(admin, object).await? => Err(Failure::invalid(message)),
        _ => Ok(object.clone()),
    };
    update(admin, Kind::parse(object.kind())?, object.name(), dry_run, unless_omitted).await
}

/// Checks all manifests for omitted settings before the first one is applied.
async fn omission_messages(admin: &Admin, objects: &[(PathBuf, Parsed)]) -> Outcome<Vec<String>> {
    let mut messages = Vec::new();
    for (file, parsed) in objects {
        let object = &parsed.object;
        let current = Current::read(admin, Kind::parse(object.kind())?, object.name()).await?;
        // The dry run can fail for lack of an object that would be applied earlier.
        if let Some(message) = omission_message(parsed, &current)
            && would_change(admin, object).await.unwrap_or(true)
        {
            messages.push(format!("{}:{}: {}: {message}", file.display(), parsed.line, label(object)));
        }
    }
    Ok(messages)
}

/// A finished migration and a removed link are still listed, but have no settings to lose.
async fn would_change(admin: &Admin, object: &Object) -> Outcome<bool> {
    Ok(admin.apply(object.to_json(), true).await?.result == "configured")
}

fn omission_message(parsed: &Parsed, current: &Current) -> Option<String> {
    let omitted = parsed.omissions(current.object.as_ref()?);
    let lines: String = omitted.iter().map(|change| format!("\n  {change}")).collect();
    let forms = || omitted.iter().map(Change::explicit_form);
    let nested = |(field, value): (&str, &str)| match field.split_once('.') {
        Some((section, field)) => format!("`{section}: {{{field}: {value}}}`"),
        None => format!("`{field}: {value}`"),
    };
    let stated = forms().map(nested).next()?;
    let assignments: String =
        forms().map(|(field, value)| format!(" {field}={}", value.replace("[]", "'[]'"))).collect();
    let command = format!("undb set {} {}", parsed.object.kind().to_lowercase(), parsed.object.name());
    Some(format!(
        "not applied, because it would reset settings that the manifest omits:{lines}\n\
         To keep them, add them to the manifest, or change single settings with `{command} FIELD=VALUE`.\n\
         To reset them, state the new values, as in {stated}, or run `{command}{assignments}`."
    ))
}

/// The objects that must exist before this one is applied, as `kind/name`.
fn references(object: &Object) -> Vec<String> {
    match object {
        Object::Table(table) => vec![format!("storecluster/{}", table.spec.store_cluster)],
        Object::AccessPolicy(policy) => vec![format!("tenant/{}", policy.spec.tenant)],
        Object::TableLink(link) => vec![format!("table/{}", link.spec.table)],
        Object::TableMigration(migration) => {
            vec![format!("table/{}", migration.spec.table), format!("storecluster/{}", migration.spec.to)]
        }
        Object::StoreCluster(_) | Object::Tenant(_) | Object::RouterGroup(_) => Vec::new(),
    }
}

/// A table is made in steps and routers hear of it a moment later; the next command of a script should
/// find it.
pub(super) async fn wait_until_usable(connect: &Connect, tables: &[String], limit: Duration) -> Outcome {
    if tables.is_empty() {
        return Ok(Exit::Ok);
    }
    let (admin, client) = (connect.admin()?, connect.client().await?);
    let begun = Instant::now();
    let mut last_reason = String::new();
    for table in tables {
        while let Some(reason) = not_usable(&admin, &client, table).await? {
            if begun.elapsed() >= limit {
                let message = format!(
                    "table/{table} was applied but is not ready yet: {reason}; `undb describe table \
                     {table}` shows its progress"
                );
                return Err(Failure::new(Exit::Unhealthy, message));
            }
            if begun.elapsed() >= FIRST_NOTE_AFTER && reason != last_reason {
                output::note(format_args!("waiting: {reason} (table/{table})"));
                last_reason = reason;
            }
            tokio::time::sleep(ASK_INTERVAL).await;
        }
    }
    Ok(Exit::Ok)
}

const ASK_INTERVAL: Duration = Duration::from_millis(100);
/// Most tables are there by then.
const FIRST_NOTE_AFTER: Duration = Duration::from_secs(2);

/// Why a table cannot be used yet; `None`: it can.
async fn not_usable(admin: &Admin, client: &Client, table: &str) -> Outcome<Option<String>> {
    let found = fetch(admin, Kind::Tables, table, "").await?;
    let status = found.first().map(|o| o["status"].clone()).unwrap_or_default();
    if status["ready"].as_bool() != Some(true) {
        let reason = status["reason"].as_str().filter(|r| !r.is_empty()).unwrap_or("no reason given");
        return Ok(Some(reason.to_owned()));
    }
    if let Some(count) = status["shardsWithOldOptions"].as_u64() {
        return Ok(Some(format!("the new options have not reached {} yet", counted(count, "shard"))));
    }
    match client.table(table).await {
        Ok(_) => Ok(None),
        Err(error @ undb_sdk::Error::TableNotFound { .. }) => {
            Ok(Some(format!("a router reports that {error}")))
        }
        Err(error) => Err(error.into()),
    }
}

/// The files that were named, those of a directory in order of their names.
fn files(named: &[PathBuf]) -> Outcome<Vec<PathBuf>> {
    let mut out = Vec::new();
    for path in named {
        if path.as_os_str() == "-" || !path.is_dir() {
            out.push(path.clone());
            continue;
        }
        let mut found = Vec::new();
        let entries = std::fs::read_dir(path).map_err(|e| Failure::file(path, &e))?;
        for entry in entries {
            let file = entry.map_err(|e| Failure::file(path, &e))?.path();
            let yaml = file
                .extension()
                .is_some_and(|e| e.eq_ignore_ascii_case("yaml") || e.eq_ignore_ascii_case("yml"));
            if yaml && file.is_file() {
                found.push(file);
            }
        }
        if found.is_empty() {
            return Err(Failure::invalid(format!("{} contains no *.yaml or *.yml file", path.display())));
        }
        found.sort();
        out.extend(found);
    }
    Ok(out)
}
