//! `undb describe`: one object with everything that is known of it, and what it depends on.

use super::get::{Kind, deleted_tables, fetch, replica_stores, shard_range};
use crate::bytes_text::{self, counted};
use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output::{self, field};
use serde_json::Value;

const EXAMPLES: &str = "\
Examples:
  undb describe table packages        show its spec, status, migration and shards
  undb describe store 2
  undb describe shard 7";

/// Show the spec and status of one object in detail
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// table, store, shard, storecluster, migration or link
    kind: String,
    /// Object name or ID
    name: String,
    #[command(flatten)]
    connect: Connect,
}

/// Prints the object, and for a table its shards.
pub async fn run(args: Args) -> Outcome {
    let kind = Kind::parse(&args.kind)?;
    if args.name.is_empty() {
        return Err(Failure::usage("the name is empty"));
    }
    let admin = args.connect.admin()?;
    let mut out = String::new();
    let found = fetch(&admin, kind, &args.name, "").await;
    let has_answered = found.as_ref().err().is_none_or(|failure| failure.exit == Exit::NotFound);
    let deleted =
        if kind == Kind::Tables && has_answered { deleted_tables(&admin, &args.name).await } else { None };
    if let (Err(_), Some(deleted)) = (&found, &deleted) {
        output::note(deleted.trim_end());
    }
    for object in found? {
        describe(&mut out, &object);
    }
    if kind == Kind::Tables {
        let shards = fetch(&admin, Kind::Shards, "", &args.name).await?;
        out.push_str(&format!("shards ({}):\n", shards.len()));
        for shard in &shards {
            out.push_str(&shard_line(shard));
        }
    }
    out.extend(deleted);
    output::bytes(out.as_bytes())?;
    Ok(Exit::Ok)
}

fn describe(out: &mut String, object: &Value) {
    out.push_str(&format!("{} {}\n", field(object, "/kind").to_lowercase(), field(object, "/metadata/name")));
    for section in ["spec", "status"] {
        if let Some(value) = object.get(section) {
            out.push_str(&format!("{section}:\n"));
            lines(out, value, 1, "");
        }
    }
}

fn shard_line(shard: &Value) -> String {
    let reason = field(shard, "/status/reason");
    let reason = if reason == "-" { String::new() } else { format!("  {reason}") };
    format!(
        "  {:<6} {}  leader: store {}  stores: {}  {}{reason}\n",
        field(shard, "/metadata/name"),
        shard_range(shard),
        field(shard, "/status/leader/store"),
        replica_stores(shard),
        counted(field(shard, "/status/liveKeys"), "key")
    )
}

const INDENT_MAX: usize = 8;

/// Nested fields as indented lines; sizes for people.
fn lines(out: &mut String, value: &Value, indent: usize, name: &str) {
    let pad = "  ".repeat(indent);
    match value {
        Value::Object(map) if indent < INDENT_MAX => {
            for (key, below) in map {
                match below {
                    Value::String(text) if text.is_empty() => {}
                    Value::Object(inner) if !inner.is_empty() => {
                        out.push_str(&format!("{pad}{key}:\n"));
                        lines(out, below, indent + 1, key);
                    }
                    Value::Array(items) if key == "hotKeys" => {
                        out.push_str(&format!("{pad}{key}:\n"));
                        items.iter().for_each(|item| lines(out, item, indent + 1, key));
                    }
                    Value::Array(items) if ["sites", "peers"].contains(&key.as_str()) => {
                        out.push_str(&format!("{pad}{key}:\n"));
                        for item in items {
                            let mut block = String::new();
                            lines(&mut block, item, indent + 1, key);
                            out.push_str(&format!("{pad}- {}", block.trim_start()));
                        }
                    }
                    other => out.push_str(&format!("{pad}{key}: {}\n", scalar(key, other))),
                }
            }
        }
        other => out.push_str(&format!("{pad}{}\n", scalar(name, other))),
    }
}

fn scalar(name: &str, value: &Value) -> String {
    match value {
        Value::String(text) => output::one_line(text),
        Value::Number(n) if name.to_lowercase().ends_with("bytes") => {
            n.as_u64().map_or_else(|| n.to_string(), |b| format!("{b} ({})", bytes_text::size(b)))
        }
        other => other.to_string(),
    }
}
