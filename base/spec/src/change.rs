//! What an update may do to an object that exists. Pure: old and new in, the changes or the refusals
//! out.

use crate::{Object, StoreClusterSpec, TableMigrationSpec, TableSpec, Violation};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};

/// Stands for the value of a field that is not set.
pub(crate) const UNSET: &str = "unset";

/// One field that an update changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The field.
    pub path: String,
    /// Its value before, as written.
    pub from: String,
    /// Its value after, as written.
    pub to: String,
}

impl Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} -> {}", self.path, self.from, self.to)
    }
}

/// The fields that differ, or those that must not. No differences: nothing is to be done. Fields
/// that only Kubernetes has, labels and annotations do not count, except for the label that assigns a table to a
/// namespace.
pub fn changes(old: &Object, new: &Object) -> Result<Vec<Change>, Vec<Violation>> {
    let diff = compare(old, new);
    if diff.refused.is_empty() { Ok(diff.changes) } else { Err(diff.refused) }
}

/// Returns what an accepted update has changed, for people. It includes labels and annotations other than UNDB's own.
pub fn differences(old: &Object, new: &Object) -> Vec<Change> {
    let mut diff = compare(old, new);
    let (old, new) = (json!(old), json!(new));
    for part in ["labels", "annotations"] {
        let of_users = |object: &Value| {
            let mut entries = object["metadata"][part].as_object().cloned().unwrap_or_default();
            entries.retain(|name, _| !name.starts_with("undb.io/"));
            Value::Object(entries)
        };
        diff.fields(&format!("metadata.{part}"), &of_users(&old), &of_users(&new));
    }
    diff.changes
}

fn compare(old: &Object, new: &Object) -> Diff {
    let mut diff = Diff::default();
    match (old, new) {
        (Object::StoreCluster(a), Object::StoreCluster(b)) => store_cluster(&mut diff, &a.spec, &b.spec),
        (Object::RouterGroup(a), Object::RouterGroup(b)) => {
            diff.fields("spec", &json!(a.spec), &json!(b.spec))
        }
        (Object::Table(a), Object::Table(b)) => {
            table(&mut diff, &a.spec, &b.spec);
            let label = format!("metadata.labels.{}", crate::TEAM_NAMESPACE);
            diff.allow(&label, or_unset(a.team_namespace()), or_unset(b.team_namespace()));
        }
        (Object::TableMigration(a), Object::TableMigration(b)) => migration(&mut diff, &a.spec, &b.spec),
        (Object::TableLink(a), Object::TableLink(b)) => {
            let instead = "remove the link and add it again";
            diff.fixed("spec.table", &a.spec.table, &b.spec.table, instead);
            diff.fields("spec", &json!(a.spec), &json!(b.spec));
        }
        (Object::Tenant(a), Object::Tenant(b)) => diff.fields("spec", &json!(a.spec), &json!(b.spec)),
        (Object::AccessPolicy(a), Object::AccessPolicy(b)) => {
            diff.fixed("spec.tenant", &a.spec.tenant, &b.spec.tenant, "delete the policy and apply it again");
            diff.fields("spec", &json!(a.spec), &json!(b.spec));
        }
        _ => {
            diff.refuse("kind", format!("a {} cannot become a {}; use another name", old.kind(), new.kind()))
        }
    }
    newer(&mut diff, old, new);
    if old.name() != new.name() {
        diff.refuse(
            "metadata.name",
            format!("`{}` cannot be renamed; create `{}` as a separate object", old.name(), new.name()),
        );
    }
    diff
}

/// What a newer version wrote counts, or it would not be kept.
fn newer(diff: &mut Diff, old: &Object, new: &Object) {
    let of = |object: &Object| -> BTreeMap<String, String> {
        let fields = object.newer().iter();
        fields.map(|(path, value)| (path.join("."), value.to_string())).collect()
    };
    let (old, new) = (of(old), of(new));
    let all: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    for path in all {
        diff.allow(path, or_unset(old.get(path)), or_unset(new.get(path)));
    }
}

#[derive(Default)]
struct Diff {
    changes: Vec<Change>,
    refused: Vec<Violation>,
}

impl Diff {
    fn refuse(&mut self, path: &str, message: String) {
        self.refused.push(Violation { path: path.into(), message });
    }

    fn allow(&mut self, path: &str, old: impl Display, new: impl Display) {
        let (from, to) = (old.to_string(), new.to_string());
        if from != to {
            self.changes.push(Change { path: path.into(), from, to });
        }
    }

    /// Allows every field below `path` to change, and lists each one separately.
    fn fields(&mut self, path: &str, old: &Value, new: &Value) {
        if old.is_object() || new.is_object() {
            let maps = [old, new].into_iter().filter_map(Value::as_object);
            for name in maps.flat_map(|map| map.keys()).collect::<BTreeSet<_>>() {
                self.fields(&format!("{path}.{name}"), &old[name], &new[name]);
            }
            return;
        }
        let text = |value: &Value| match value {
            Value::Null => UNSET.to_owned(),
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        if old != new {
            self.changes.push(Change { path: path.into(), from: text(old), to: text(new) });
        }
    }

    fn fixed(&mut self, path: &str, old: impl Display, new: impl Display, instead: &str) {
        let (from, to) = (old.to_string(), new.to_string());
        if from != to {
            self.refuse(path, format!("cannot be changed from {from} to {to}; {instead}"));
        }
    }
}

fn or_unset(value: Option<impl Display>) -> String {
    value.map_or(UNSET.into(), |v| v.to_string())
}

fn store_cluster(diff: &mut Diff, old: &StoreClusterSpec, new: &StoreClusterSpec) {
    diff.allow("spec.replicas", old.replicas, new.replicas);
    diff.fields("spec.planning", &json!(old.planning), &json!(new.planning));
    diff.fixed(
        "spec.engine.type",
        old.engine.kind.as_str(),
        new.engine.kind.as_str(),
        "create another StoreCluster and move the tables there with `undb move table`",
    );
    let threshold = |spec: &StoreClusterSpec| spec.engine.separation.threshold;
    diff.allow("spec.engine.separation.threshold", threshold(old), threshold(new));
    diff.allow("spec.engine.memory", or_unset(old.engine.memory), or_unset(new.engine.memory));
    let cache = |spec: &StoreClusterSpec| or_unset(spec.engine.cache.map(|mode| mode.as_str()));
    diff.allow("spec.engine.cache", cache(old), cache(new));
    let rate = |spec: &StoreClusterSpec| or_unset(spec.engine.disk_bytes_per_second);
    diff.allow("spec.engine.diskBytesPerSecond", rate(old), rate(new));
    let cap = |spec: &StoreClusterSpec| or_unset(spec.engine.space_amplification_max);
    diff.allow("spec.engine.spaceAmplificationMax", cap(old), cap(new));
    let size = |spec: &StoreClusterSpec| spec.storage.as_ref().and_then(|s| s.size);
    match (size(old), size(new)) {
        (Some(from), Some(to)) if to < from => {
            diff.refuse("spec.storage.size", format!("cannot shrink from {from} to {to}; volumes only grow"));
        }
        (from, to) => diff.allow("spec.storage.size", or_unset(from), or_unset(to)),
    }
}

fn table(diff: &mut Diff, old: &TableSpec, new: &TableSpec) {
    diff.allow("spec.storeCluster", &old.store_cluster, &new.store_cluster);
    diff.allow("spec.replication.factor", old.replication.factor, new.replication.factor);
    diff.allow(
        "spec.replication.minAvailable",
        old.replication.min_available(),
        new.replication.min_available(),
    );
    let layout = |spec: &TableSpec| {
        // An omitted number of shards matches any existing table.
        let mut partitioning = spec.partitioning.clone();
        partitioning.shards = partitioning.shards.or(match partitioning.kind {
            crate::PartitioningType::Hash => Some(old.partitioning.shard_count()),
            crate::PartitioningType::Range => None,
        });
        serde_json::to_string(&partitioning).unwrap_or_default()
    };
    diff.fixed(
        "spec.partitioning",
        layout(old),
        layout(new),
        "a table's partitioning is fixed; create another table and import into it",
    );
    // A spec may omit the naming, so cluster control compares this field with the table itself.
    diff.allow("spec.literalKeys", or_unset(old.literal_keys), or_unset(new.literal_keys));
    diff.allow("spec.ttlSeconds", old.ttl_seconds, new.ttl_seconds);
    let retention =
        |spec: &TableSpec| or_unset(spec.changes.as_ref().map(|changes| changes.retention_seconds));
    diff.allow("spec.changes.retentionSeconds", retention(old), retention(new));
    let quota = |spec: &TableSpec| spec.quota.clone().unwrap_or_default();
    diff.allow("spec.quota.bytes", or_unset(quota(old).bytes), or_unset(quota(new).bytes));
    diff.allow(
        "spec.quota.requestsPerSecond",
        or_unset(quota(old).requests_per_second),
        or_unset(quota(new).requests_per_second),
    );
    diff.allow("spec.quota.softBytes", or_unset(quota(old).soft_bytes), or_unset(quota(new).soft_bytes));
    let rate = |spec: &TableSpec| or_unset(quota(spec).bytes_per_second);
    diff.allow("spec.quota.bytesPerSecond", rate(old), rate(new));
    let policy = |spec: &TableSpec| format!("{:?}", spec.deletion_policy);
    diff.allow("spec.deletionPolicy", policy(old), policy(new));
    let splits = |spec: &TableSpec| format!("{:?}", spec.split_policy.unwrap_or_default());
    diff.allow("spec.splitPolicy", splits(old), splits(new));
    diff.fields("spec.planning", &json!(old.planning), &json!(new.planning));
}

fn migration(diff: &mut Diff, old: &TableMigrationSpec, new: &TableMigrationSpec) {
    let instead = "apply a new TableMigration with a different name";
    diff.fixed("spec.table", &old.table, &new.table, instead);
    diff.fixed("spec.to", &old.to, &new.to, instead);
    let factors = (or_unset(old.replication_factor), or_unset(new.replication_factor));
    diff.fixed("spec.replicationFactor", factors.0, factors.1, instead);
    diff.allow("spec.bytesPerSecond", or_unset(old.bytes_per_second), or_unset(new.bytes_per_second));
    diff.allow("spec.window", or_unset(old.window.as_ref()), or_unset(new.window.as_ref()));
    diff.allow("spec.concurrency", or_unset(old.concurrency), or_unset(new.concurrency));
    diff.allow("spec.paused", old.paused, new.paused);
    diff.allow("spec.cancel", old.cancel, new.cancel);
}
