//! Checks the server settings in a resource, and lays them over the operator's own. Pure.
//!
//! The operator cannot import the servers. It takes the names, types and defaults of their settings from the files that
//! `undb run ROLE --print-config` prints, and repeats their rules here. `e2e/tests/operator_configs.rs` checks that the
//! servers, except the planner, accept whatever these rules accept.
//!
//! ## Refused settings
//!
//! The operator refuses:
//!
//! - An unknown name, a wrong type, and a value with which the server would not start.
//! - A newly added setting that the database's image does not know. During an upgrade, or for a resource with its own image,
//!   `kubectl apply` only warns.
//! - A setting that the operator must control, such as an address, a directory, a token or a certificate.
//! - A setting that has a field of its own, such as `engine.memory_bytes`. The message names that field.
//!
//! `kubectl apply` reports the refusal. If the operator is not running at that moment, the resource later becomes `Stalled`,
//! and no Pod restarts. A setting that is only too new for the image stalls nothing, and causes a warning in the health
//! verdict.

use crate::error::{Error, Result};
use crate::workload::Role;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use undb_spec::ServerSettings;

const MIB: u64 = 1 << 20;
const U32: u64 = u32::MAX as u64;
/// The largest number in a TOML file.
const ANY: u64 = i64::MAX as u64;

/// Settings and sections that the operator must control.
const OWNED: [&str; 29] = [
    "admin_token_file",
    "advertise",
    "begun_file",
    "bolt",
    "cache_dir",
    "cluster_id",
    "console_tls",
    "control",
    "dir",
    "endpoints",
    "executes_plans",
    "grpc",
    "http",
    "join",
    "label",
    "last_good_file",
    "listen",
    "member_id",
    "meta",
    "resp",
    "router_group",
    "routers",
    "secrets_dir",
    "store_cluster",
    "token",
    "token_file",
    "tuning.unsafe_gate_off",
    "zone_file",
    "tls",
];

/// Settings and sections that have a field in the resource, on which the Pod depends too.
const FIELDS: [(&str, &str); 21] = [
    ("auto_approve", "spec.planner.autoApprove"),
    ("capacity_bytes", "spec.storage.size"),
    ("client_tls", "spec.graph.tls"),
    ("cold_backup_password_file", "spec.metadata.coldBackup"),
    ("cold_backup_url", "spec.metadata.coldBackup"),
    ("encryption_key_file", "the field encryption"),
    ("engine.cache", "spec.engine.cache"),
    ("engine.disk_bytes_per_s", "spec.engine.diskBytesPerSecond"),
    ("engine.memory_bytes", "spec.engine.memory"),
    ("engine.space_amplification_max", "spec.engine.spaceAmplificationMax"),
    ("group", "spec.tenants"),
    ("kubernetes", "spec.tokenReview"),
    ("members", "spec.metadata.replicas"),
    ("plan_seconds", "spec.planner.planSeconds"),
    ("resp_tls", "spec.proxy.tls"),
    ("sites", "spec.sites"),
    ("storage", "spec.storage"),
    ("tables", "the field tables"),
    ("tuning.disconnected_ms", "spec.tuning.disconnectedSeconds"),
    ("tuning.down_ms", "spec.tuning.downSeconds"),
    ("tuning.shares_work", "spec.tuning.sharesWork"),
];

/// The smallest and the largest value of a number. Other numbers may have any value from 0.
const RANGES: [(&str, u64, u64); 34] = [
    ("budget.bytes", 1, ANY),
    ("budget.edges", 1, ANY),
    ("budget.time_ms", 1, ANY),
    ("connections_max", 1, U32),
    ("digest_interval_ms", 1, ANY),
    ("discover_ttl_seconds", 0, U32),
    ("engine.maintain_ms", 1, ANY),
    ("heartbeat_ms", 1, ANY),
    ("image_after_entries", 1, ANY),
    ("limits.copies_at_once", 1, U32),
    ("limits.entries_in_flight", 1, U32),
    ("limits.entry_bytes", 1, U32),
    ("limits.entry_commands", 1, U32),
    ("limits.open_concurrency", 1, U32),
    ("limits.session_requests", 1, U32),
    ("limits.shard_queue", 1, U32),
    ("limits.tenant_connections", 1, U32),
    ("log.segment_bytes", 4096, ANY),
    ("memory_bytes", MIB, ANY),
    ("queue_len_max", 1, U32),
    ("raft.heartbeat_ms", 1, ANY),
    ("request_memory_bytes", MIB, ANY),
    ("sample_seconds", 1, 120),
    ("save_seconds", 1, 300),
    // It must end within the grace period of the Pod.
    ("stop_deadline_ms", 0, 30_000),
    ("subscribers_max", 1, U32),
    ("ticket_seconds", 30, 900),
    ("tuning.balance_moves_per_store_max", 0, U32),
    ("tuning.gate_fresh_ms", 1_000, 60_000),
    ("tuning.leader_moves_max", 0, U32),
    ("tuning.lease_ttl_ms", 300, 600_000),
    ("tuning.moves_per_store_max", 1, U32),
    ("tuning.plan_interval_ms", 1, ANY),
    ("tuning.stores_expected", 1, U32),
];

/// Returns the default of each setting of a role, by its name with its section, such as `raft.heartbeat_ms`.
pub fn defaults(role: Role) -> BTreeMap<String, Value> {
    macro_rules! documented {
        ($file:literal) => {
            include_str!(concat!("../../../undb/src/command/run/config/", $file))
        };
    }
    let text = match role {
        Role::Meta => documented!("meta.toml"),
        Role::Control => documented!("control.toml"),
        Role::Access => documented!("access.toml"),
        Role::Routing | Role::GroupRouting => documented!("router.toml"),
        Role::Proxy => documented!("proxy.toml"),
        Role::Graph => documented!("graph.toml"),
        Role::Store => documented!("store.toml"),
        Role::Planner => documented!("planner.toml"),
        Role::Link => documented!("link.toml"),
    };
    let mut all = flatten(&toml::from_str(text).expect("a documented configuration is TOML"));
    if role == Role::Graph {
        // The file has it as a comment, because its default depends on the memory limit.
        all.insert("memory_bytes".into(), json!(4096 * MIB));
    }
    if role == Role::Store {
        // The file has it as a comment, because the rate adapts unless it is set.
        all.insert("raft.snapshot_bytes_per_s".into(), json!(64 * MIB));
    }
    if role == Role::Control {
        // The file has it as a comment, because its default depends on the disks.
        all.insert("tuning.split_bytes".into(), json!(512 * MIB));
    }
    all
}

fn flatten(settings: &Map<String, Value>) -> BTreeMap<String, Value> {
    let mut all = BTreeMap::new();
    for (name, value) in settings {
        match value {
            Value::Object(section) => {
                all.extend(
                    flatten(section).into_iter().map(|(below, value)| (format!("{name}.{below}"), value)),
                );
            }
            _ => all.extend([(name.clone(), value.clone())]),
        }
    }
    all
}

/// Writes checked settings into the fields of a configuration file.
pub(super) fn overlay(fields: &mut Value, settings: &ServerSettings) {
    for (name, value) in flatten(&settings.0) {
        *name.split('.').fold(&mut *fields, |section, part| &mut section[part]) = value;
    }
}

/// The field of a resource that holds the settings of a role.
fn field_of(role: Role) -> String {
    match role {
        Role::Store => "spec.settings".into(),
        Role::Meta => "spec.metadata.settings".into(),
        Role::GroupRouting => field_of(Role::Routing),
        _ => format!("spec.{}.settings", role.component()),
    }
}

/// Returns the settings of each role in the spec of a ControlPlane, a StoreCluster or a Router.
pub fn in_spec(spec: &Value) -> [(Role, ServerSettings); 9] {
    [
        (Role::Store, spec),
        (Role::Meta, &spec["metadata"]),
        (Role::Control, &spec["control"]),
        (Role::Access, &spec["access"]),
        (Role::Planner, &spec["planner"]),
        (Role::Link, &spec["link"]),
        (Role::Routing, &spec["routing"]),
        (Role::Proxy, &spec["proxy"]),
        (Role::Graph, &spec["graph"]),
    ]
    .map(|(role, part)| (role, ServerSettings(part["settings"].as_object().cloned().unwrap_or_default())))
}

/// Refuses a setting that the role does not have, that the operator controls, or with which the role cannot run.
pub fn check(role: Role, settings: &ServerSettings) -> Result<()> {
    if settings.0.is_empty() {
        return Ok(());
    }
    let refuse =
        |name: &str, problem: String| Err(Error::invalid(format!("{}.{name}", field_of(role)), problem));
    let mut all = defaults(role);
    for (name, value) in flatten(&settings.0) {
        if let Some(problem) = problem_of(role, &name, &value, all.get(&name)) {
            return refuse(&name, problem);
        }
        all.insert(name, value);
    }
    let number = |name: &str| all.get(name).and_then(Value::as_u64).unwrap_or(0);
    let (name, minimum, rule) = match role {
        Role::Meta => ("election_ms", 2 * number("heartbeat_ms") + 1, "more than twice heartbeat_ms"),
        Role::Store if number("raft.election_min_ms") < 2 * number("raft.heartbeat_ms") => {
            ("raft.election_min_ms", 2 * number("raft.heartbeat_ms"), "at least twice raft.heartbeat_ms")
        }
        Role::Store => {
            ("raft.election_max_ms", number("raft.election_min_ms") + 1, "above raft.election_min_ms")
        }
        _ => return Ok(()),
    };
    if number(name) < minimum {
        return refuse(name, format!("is {}, but must be {rule}; set it to {minimum} or more", number(name)));
    }
    Ok(())
}

fn problem_of(role: Role, name: &str, value: &Value, default: Option<&Value>) -> Option<String> {
    let is_or_contains = |listed: &str| name == listed || name.split('.').next() == Some(listed);
    if OWNED.into_iter().any(is_or_contains) {
        return Some("is controlled by the operator; remove it".into());
    }
    let zone = (role == Role::Store).then_some(("zone", "spec.topology.spread"));
    if let Some((_, field)) = FIELDS.into_iter().chain(zone).find(|(listed, _)| is_or_contains(listed)) {
        return Some(format!("has a field of its own; use {field} instead"));
    }
    let expected = match default {
        None => {
            return Some(format!(
                "is not a setting; `undb run {} --print-config` lists them",
                role.argument()
            ));
        }
        Some(Value::Bool(_)) => (!value.is_boolean()).then(|| "true or false".into()),
        Some(Value::Number(_)) => expected_number(name, value.as_u64()),
        Some(Value::String(_)) => expected_text(name, value.as_str()).map(String::from),
        Some(_) => return Some("cannot be set on Kubernetes; remove it".into()),
    };
    expected.map(|expected| format!("is {:.80}, but must be {expected}", value.to_string()))
}

/// Describes the valid values, unless the value is one of them.
fn expected_number(name: &str, value: Option<u64>) -> Option<String> {
    let (minimum, maximum) = match name {
        "tuning.split_bytes" if value != Some(0) => (64 << 10, ANY),
        "watch_ring_len" => (1, U32),
        _ => RANGES.iter().find(|(listed, ..)| *listed == name).map_or((0, ANY), |range| (range.1, range.2)),
    };
    match maximum {
        _ if value.is_some_and(|value| (minimum..=maximum).contains(&value)) => None,
        ANY => Some(format!("a whole number without a unit, at least {minimum}")),
        _ => Some(format!("a whole number from {minimum} to {maximum}")),
    }
}

/// Describes the valid values, unless the value is one of them.
fn expected_text(name: &str, value: Option<&str>) -> Option<&'static str> {
    let is_table_name = |text: &str| {
        let table = undb_spec::Table::new(undb_spec::Table::KIND, text, Default::default());
        undb_spec::Object::Table(table).violations().is_empty()
    };
    let (is_valid, expected) = match name {
        "raft.reads" => (matches!(value, Some("lease" | "read_index")), "lease or read_index"),
        "history_table" => (value.is_some_and(is_table_name), "a table name"),
        // A server would replace `${NAME}` with a variable of its environment.
        _ => (value.is_some_and(|text| !text.contains('$')), "a string without `$`"),
    };
    (!is_valid).then_some(expected)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_setting_is_refused_with_its_field_and_a_remedy() {
        for (role, settings, expected) in [
            (
                Role::Store,
                json!({"raft": {"hartbeat_ms": 1}}),
                "spec.settings.raft.hartbeat_ms: is not a setting",
            ),
            (Role::Store, json!({"raft": 1}), "spec.settings.raft: is not a setting"),
            (Role::Store, json!({"dir": "/x"}), "spec.settings.dir: is controlled by the operator"),
            (Role::Store, json!({"zone": "a"}), "use spec.topology.spread"),
            (
                Role::Store,
                json!({"engine": {"space_amplification_max": 2}}),
                "use spec.engine.spaceAmplificationMax",
            ),
            (Role::Store, json!({"storage": {"log": "/x"}}), "use spec.storage"),
            (Role::Store, json!({"log": {"cache_bytes": "64Mi"}}), "a whole number without a unit"),
            (Role::Store, json!({"raft": {"heartbeat_ms": 900}}), "set it to 1800 or more"),
            (Role::Store, json!({"raft": {"reads": "fast"}}), "lease or read_index"),
            (Role::Meta, json!({"election_ms": 500}), "spec.metadata.settings.election_ms: is 500"),
            (Role::Control, json!({"tuning": {"unsafe_gate_off": true}}), "controlled by the operator"),
            (Role::Control, json!({"tuning": {"split_bytes": 512}}), "at least 65536"),
            (Role::Access, json!({"ticket_seconds": -1}), "from 30 to 900"),
            (Role::Planner, json!({"history_table": "Not A Name"}), "a table name"),
            (Role::Proxy, json!({"zone": "${POD_IP}"}), "without `$`"),
        ] {
            let settings = serde_json::from_value(settings).expect("a map");
            let error = check(role, &settings).expect_err(expected).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_store_cluster_can_fix_the_copy_rate() {
        let check_rate = |rate: Value| {
            let settings = json!({"raft": {"snapshot_bytes_per_s": rate}});
            check(Role::Store, &serde_json::from_value(settings).expect("a map")).is_ok()
        };
        assert_eq!([json!(100 * MIB), json!(0), json!("100Mi")].map(check_rate), [true, true, false]);
    }

    #[test]
    fn a_store_cluster_can_choose_the_automatic_rate_of_the_consistency_check() {
        let settings = serde_json::from_value(json!({"compare": {"bytes_per_s": 0}})).expect("a map");
        assert!(check(Role::Store, &settings).is_ok());
    }

    #[test]
    fn a_setting_replaces_that_of_the_operator_and_leaves_its_section() {
        let mut fields = json!({"log": {"cache_bytes": 1, "gather_us": 2}});
        let settings = json!({"log": {"gather_us": 3}, "raft.reads": "lease"});
        overlay(&mut fields, &serde_json::from_value(settings).expect("a map"));
        assert_eq!(fields, json!({"log": {"cache_bytes": 1, "gather_us": 3}, "raft": {"reads": "lease"}}));
    }
}
