//! The rules, field by field. Each message names the value and what to write instead.

use crate::kubernetes::is_default;
use crate::wording::excerpt;
use crate::{
    API_VERSION, EngineType, Metadata, Object, PartitioningSpec, PartitioningType, ReplicationSpec,
    StoreClusterSpec, TableMigrationSpec, TableSpec, Violation, Window,
};

const NAME_LEN_MAX: usize = 63;
pub(crate) const REPLICAS_MAX: u32 = 1000;
const SHARDS_MAX: u32 = 1024;
const CONCURRENCY_MAX: u32 = 1024;
const SPLIT_KEY_BYTES_MAX: usize = 64 * 1024;
const THRESHOLD_BYTES_MAX: u64 = 1 << 20;
const DISK_BYTES_PER_S_MIN: u64 = 8 << 20;
const MEMORY_BYTES_MIN: u64 = 16 << 20;
const SPACE_AMPLIFICATION_CAPS: std::ops::RangeInclusive<f64> = 1.3..=3.0;
const STORAGE_BYTES_MIN: u64 = 256 << 20;
// A hundred years: milliseconds of it and of any wall clock add up without overflow.
const TTL_SECONDS_MAX: u64 = 3_155_760_000;
const CHANGE_RETENTION_SECONDS: std::ops::RangeInclusive<u64> = 3600..=31_536_000;

/// Collects what does not hold.
#[derive(Default)]
pub(crate) struct Rules(pub(crate) Vec<Violation>);

impl Rules {
    pub(crate) fn require(&mut self, holds: bool, path: &str, message: impl FnOnce() -> String) {
        if !holds {
            self.0.push(Violation { path: path.into(), message: message() });
        }
    }
}

pub(crate) fn violations(object: &Object) -> Vec<Violation> {
    let mut rules = Rules::default();
    match object {
        Object::StoreCluster(o) => {
            envelope(&mut rules, &o.api_version, &o.metadata);
            store_cluster(&mut rules, &o.spec);
        }
        Object::RouterGroup(o) => {
            envelope(&mut rules, &o.api_version, &o.metadata);
            o.spec.tenants.iter().for_each(|tenant| name(&mut rules, "spec.tenants", tenant));
            rules.0.extend(crate::router_group::violations(o));
        }
        Object::Table(o) => {
            envelope(&mut rules, &o.api_version, &o.metadata);
            table(&mut rules, &o.spec);
        }
        Object::TableLink(o) => {
            envelope(&mut rules, &o.api_version, &o.metadata);
            o.spec.check(&mut rules);
        }
        Object::TableMigration(o) => {
            envelope(&mut rules, &o.api_version, &o.metadata);
            migration(&mut rules, &o.spec);
        }
        Object::Tenant(o) => {
            envelope(&mut rules, &o.api_version, &o.metadata);
            crate::access::tenant(&mut rules, &o.spec);
        }
        Object::AccessPolicy(o) => {
            envelope(&mut rules, &o.api_version, &o.metadata);
            crate::access::policy(&mut rules, &o.spec);
            // Kept and without effect, a field that narrows a rule would leave it wide.
            for (path, _) in &o.newer {
                rules.require(!path.starts_with(&["spec".to_owned()]), &path.join("."), || {
                    "this version does not know the field, and ignoring it could grant more access \
                     than intended; upgrade first"
                        .into()
                });
            }
        }
    }
    rules.0
}

fn envelope(rules: &mut Rules, api_version: &str, metadata: &Metadata) {
    rules.require(api_version == API_VERSION, "apiVersion", || {
        format!("`{}` is not known to this version; use {API_VERSION}", excerpt(api_version, 80))
    });
    name(rules, "metadata.name", &metadata.name);
}

pub(crate) fn name(rules: &mut Rules, path: &str, name: &str) {
    let edge = |b: Option<&u8>| b.is_some_and(u8::is_ascii_alphanumeric);
    let bytes = name.as_bytes();
    let fits = bytes.iter().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || *b == b'-')
        && edge(bytes.first())
        && edge(bytes.last())
        && bytes.len() <= NAME_LEN_MAX;
    rules.require(fits, path, || {
        format!(
            "`{}` is not a valid name; use 1 to {NAME_LEN_MAX} characters from a-z, 0-9 and `-`, \
             with a letter or digit at both ends",
            excerpt(name, 80)
        )
    });
}

fn store_cluster(rules: &mut Rules, spec: &StoreClusterSpec) {
    rules.require((1..=REPLICAS_MAX).contains(&spec.replicas), "spec.replicas", || {
        format!("{} is not valid; use 1 to {REPLICAS_MAX}", spec.replicas)
    });
    if let Some(planning) = &spec.planning {
        planning.check(rules);
    }
    let threshold = spec.engine.separation.threshold;
    rules.require(threshold.0 <= THRESHOLD_BYTES_MAX, "spec.engine.separation.threshold", || {
        format!(
            "{threshold} is too large; use at most 1Mi, or engine type lsm to keep every value in the index"
        )
    });
    if let Some(memory) = spec.engine.memory {
        rules.require(memory.0 >= MEMORY_BYTES_MIN, "spec.engine.memory", || {
            format!("{memory} is too little for a store to run; use 16Mi or more")
        });
    }
    if let Some(rate) = spec.engine.disk_bytes_per_second {
        rules.require(rate.0 >= DISK_BYTES_PER_S_MIN, "spec.engine.diskBytesPerSecond", || {
            format!("{rate} is too slow to write a large value in time; use 8Mi or more")
        });
    }
    if let Some(cap) = spec.engine.space_amplification_max {
        rules.require(SPACE_AMPLIFICATION_CAPS.contains(&cap), "spec.engine.spaceAmplificationMax", || {
            let (min, max) = SPACE_AMPLIFICATION_CAPS.into_inner();
            format!("{cap} is not valid; use a factor from {min} to {max}")
        });
    }
    if let Some(size) = spec.storage.as_ref().and_then(|s| s.size) {
        rules.require(size.0 >= STORAGE_BYTES_MIN, "spec.storage.size", || {
            format!("{size} is too small for a log of several segments; use 256Mi or more")
        });
    }
}

fn table(rules: &mut Rules, spec: &TableSpec) {
    name(rules, "spec.storeCluster", &spec.store_cluster);
    replication(rules, &spec.replication);
    partitioning(rules, &spec.partitioning);
    if let Some(planning) = &spec.planning {
        planning.check(rules);
    }
    rules.require(spec.ttl_seconds <= TTL_SECONDS_MAX, "spec.ttlSeconds", || {
        format!("{} is more than a hundred years; use 0 for records that never expire", spec.ttl_seconds)
    });
    if let Some(changes) = &spec.changes {
        let seconds = changes.retention_seconds;
        rules.require(CHANGE_RETENTION_SECONDS.contains(&seconds), "spec.changes.retentionSeconds", || {
            format!(
                "{seconds} is not between {} (one hour) and {} (one year); omit `changes` to record no changes",
                CHANGE_RETENTION_SECONDS.start(),
                CHANGE_RETENTION_SECONDS.end()
            )
        });
    }
    if let Some(quota) = &spec.quota {
        quota_fields(rules, "spec.quota", quota);
    }
}

pub(crate) fn quota_fields(rules: &mut Rules, path: &str, quota: &crate::QuotaSpec) {
    rules.require(quota.bytes.is_none_or(|b| b.0 > 0), &format!("{path}.bytes"), || {
        "0 would reject every write; omit the field for no limit".into()
    });
    rules.require(quota.requests_per_second != Some(0), &format!("{path}.requestsPerSecond"), || {
        "0 would reject every request; omit the field for no limit".into()
    });
    rules.require(quota.bytes_per_second.is_none_or(|b| b.0 > 0), &format!("{path}.bytesPerSecond"), || {
        "0 would reject every request; omit the field for no limit".into()
    });
    let is_earlier = quota.soft_bytes.zip(quota.bytes).is_none_or(|(soft, hard)| soft <= hard);
    rules.require(is_earlier, &format!("{path}.softBytes"), || {
        "softBytes must not exceed bytes, or the warning would come after writes are rejected".into()
    });
}

fn migration(rules: &mut Rules, spec: &TableMigrationSpec) {
    name(rules, "spec.table", &spec.table);
    name(rules, "spec.to", &spec.to);
    if let Some(factor) = spec.replication_factor {
        rules.require(matches!(factor, 1 | 3 | 5 | 7), "spec.replicationFactor", || {
            format!("{factor} is not valid; use 1, 3, 5 or 7")
        });
    }
    rules.require(spec.bytes_per_second.is_none_or(|rate| rate.0 > 0), "spec.bytesPerSecond", || {
        "0 would move nothing; omit the field for no limit, or set paused: true".into()
    });
    if let Some(count) = spec.concurrency {
        rules.require((1..=CONCURRENCY_MAX).contains(&count), "spec.concurrency", || {
            format!("{count} is not valid; use 1 to {CONCURRENCY_MAX}")
        });
    }
    if let Some(Err(why)) = spec.window.as_deref().map(str::parse::<Window>) {
        rules.require(false, "spec.window", || why);
    }
}

fn replication(rules: &mut Rules, spec: &ReplicationSpec) {
    let factor = spec.factor;
    rules.require(matches!(factor, 1 | 3 | 5 | 7), "spec.replication.factor", || {
        let why = if factor > 0 && factor.is_multiple_of(2) {
            " (an even number tolerates no more failures than the odd number below it)"
        } else {
            ""
        };
        format!("{factor} is not valid{why}; use 1, 3, 5 or 7")
    });
    if let Some(min) = spec.min_available {
        let least = u32::from(factor > 1);
        rules.require((least..=factor.max(1)).contains(&min), "spec.replication.minAvailable", || {
            format!(
                "{min} is not valid with factor {factor}; use {least} to {factor}, or omit the field \
                 for a majority"
            )
        });
    }
}

fn partitioning(rules: &mut Rules, spec: &PartitioningSpec) {
    match spec.kind {
        PartitioningType::Range => {
            rules.require(spec.shards.is_none(), "spec.partitioning.shards", || {
                "shards applies only to hash partitioning; set splitKeys, or type: hash".into()
            });
            split_keys(rules, &spec.split_keys);
        }
        PartitioningType::Hash => {
            rules.require(spec.split_keys.is_empty(), "spec.partitioning.splitKeys", || {
                "splitKeys applies only to range partitioning; set shards, or type: range".into()
            });
            let shards = spec.shard_count();
            rules.require((1..=SHARDS_MAX).contains(&shards), "spec.partitioning.shards", || {
                format!("{shards} is not valid; use 1 to {SHARDS_MAX}")
            });
        }
    }
}

fn split_keys(rules: &mut Rules, keys: &[String]) {
    let path = "spec.partitioning.splitKeys";
    rules.require(keys.len() < SHARDS_MAX as usize, path, || {
        format!("{} keys are too many; use at most {}", keys.len(), SHARDS_MAX - 1)
    });
    for (i, key) in keys.iter().enumerate() {
        let path = format!("{path}[{i}]");
        rules.require(!key.is_empty(), &path, || {
            "an empty key would leave the first shard without keys; remove it".into()
        });
        rules.require(key.len() <= SPLIT_KEY_BYTES_MAX, &path, || {
            format!("a key of {} bytes is too long; use at most {SPLIT_KEY_BYTES_MAX}", key.len())
        });
        if let Some(before) = i.checked_sub(1).and_then(|b| keys.get(b)) {
            let shown = |k: &str| excerpt(k, 40);
            rules.require(before.as_bytes() < key.as_bytes(), &path, || {
                format!(
                    "`{}` does not come after `{}` in byte order; sort the keys and remove duplicates",
                    shown(key),
                    shown(before)
                )
            });
        }
    }
}

impl crate::StoreCluster {
    /// Refuses a field that promises protection which only the operator can give.
    pub fn check_without_kubernetes(&self) -> Result<(), Violation> {
        let message = "it has no effect outside Kubernetes, so the data would not be encrypted; remove the field, and set \
                       encryption_key_file in each store's configuration";
        match self.spec.encryption {
            Some(_) => Err(Violation { path: "spec.encryption".into(), message: message.into() }),
            None => Ok(()),
        }
    }
}

pub(crate) fn warnings(object: &Object) -> Vec<String> {
    let mut out = Vec::new();
    match object {
        Object::StoreCluster(o) => {
            let fields =
                kubernetes_metadata(&o.metadata).into_iter().chain(kubernetes_store_cluster(&o.spec));
            ignored(&mut out, fields);
            server_side(&mut out, o.status.is_some());
            if o.spec.engine.kind == EngineType::Sled {
                out.push(
                    "spec.engine.type: sled is experimental; keep no data in it that you cannot rebuild"
                        .into(),
                );
            }
        }
        Object::RouterGroup(o) => server_side(&mut out, o.status.is_some()),
        Object::Table(o) => {
            let reference = ("spec.controlPlaneRef", o.spec.control_plane_ref.is_some());
            ignored(&mut out, kubernetes_metadata(&o.metadata).into_iter().chain([reference]));
            server_side(&mut out, o.status.is_some());
            if o.spec.replication.factor == 1 {
                out.push("spec.replication.factor: 1 keeps one copy; a lost disk loses data".into());
            }
        }
        Object::TableLink(o) => {
            ignored(&mut out, kubernetes_metadata(&o.metadata).into_iter());
            server_side(&mut out, o.status.is_some());
        }
        Object::TableMigration(o) => {
            ignored(&mut out, kubernetes_metadata(&o.metadata).into_iter());
            server_side(&mut out, o.status.is_some());
            if o.spec.replication_factor == Some(1) && !o.spec.cancel {
                out.push(
                    "spec.replicationFactor: 1 keeps one copy, and the other replicas are removed \
                     first; a lost disk loses data"
                        .into(),
                );
            }
        }
        Object::Tenant(o) => {
            let namespaces = ("spec.namespaces", !o.spec.namespaces.is_empty());
            ignored(&mut out, kubernetes_metadata(&o.metadata).into_iter().chain([namespaces]));
            server_side(&mut out, o.status.is_some());
        }
        Object::AccessPolicy(o) => {
            ignored(&mut out, kubernetes_metadata(&o.metadata).into_iter());
            server_side(&mut out, o.status.is_some());
            for (i, rule) in o.spec.rules.iter().enumerate() {
                if rule.prefixes.iter().flatten().any(|prefix| prefix.ends_with('*')) {
                    out.push(format!(
                        "spec.rules[{i}].prefixes: `*` is not a wildcard here and matches only a \
                         literal `*`; write the prefix without it"
                    ));
                }
            }
        }
    }
    out
}

/// One warning for all: a file that is written for Kubernetes sets many of them.
fn ignored(out: &mut Vec<String>, fields: impl Iterator<Item = (&'static str, bool)>) {
    let set: Vec<&str> = fields.filter(|(_, set)| *set).map(|(path, _)| path).collect();
    if !set.is_empty() {
        out.push(format!("no effect outside Kubernetes: {}", set.join(", ")));
    }
}

fn server_side(out: &mut Vec<String>, set: bool) {
    if set {
        out.push("status is written by the servers and ignored here".into());
    }
}

fn kubernetes_metadata(m: &Metadata) -> [(&'static str, bool); 9] {
    [
        ("metadata.namespace", m.namespace.is_some()),
        ("metadata.uid", m.uid.is_some()),
        ("metadata.resourceVersion", m.resource_version.is_some()),
        ("metadata.generation", m.generation.is_some()),
        ("metadata.creationTimestamp", m.creation_timestamp.is_some()),
        ("metadata.deletionTimestamp", m.deletion_timestamp.is_some()),
        ("metadata.finalizers", m.finalizers.is_some()),
        ("metadata.ownerReferences", m.owner_references.is_some()),
        ("metadata.managedFields", m.managed_fields.is_some()),
    ]
}

fn kubernetes_store_cluster(s: &StoreClusterSpec) -> [(&'static str, bool); 21] {
    [
        // Elsewhere a store's own configuration says how much it may use.
        ("spec.engine.memory", s.engine.memory.is_some()),
        ("spec.engine.cache", s.engine.cache.is_some()),
        ("spec.engine.diskBytesPerSecond", s.engine.disk_bytes_per_second.is_some()),
        ("spec.engine.spaceAmplificationMax", s.engine.space_amplification_max.is_some()),
        ("spec.storage.size", s.storage.as_ref().is_some_and(|s| s.size.is_some())),
        ("spec.storage.class", s.storage.as_ref().is_some_and(|s| s.class.is_some())),
        ("spec.storage.log", s.storage.as_ref().is_some_and(|s| s.log.is_some())),
        ("spec.storage.values", s.storage.as_ref().is_some_and(|s| s.values.is_some())),
        ("spec.storage.device", s.storage.as_ref().is_some_and(|s| s.device.is_some())),
        ("spec.storage.cache", s.storage.as_ref().is_some_and(|s| s.cache.is_some())),
        ("spec.controlPlaneRef", s.control_plane_ref.is_some()),
        ("spec.image", s.image.is_some()),
        ("spec.resources", s.resources.is_some()),
        ("spec.podTemplate", s.pod_template.is_some()),
        ("spec.settings", !is_default(&s.settings)),
        ("spec.topology", !is_default(&s.topology)),
        ("spec.updateStrategy", !is_default(&s.update_strategy)),
        ("spec.disruptionPolicy", !is_default(&s.disruption_policy)),
        ("spec.replacementPolicy", !is_default(&s.replacement_policy)),
        (
            "spec.persistentVolumeClaimRetentionPolicy",
            !is_default(&s.persistent_volume_claim_retention_policy),
        ),
        ("spec.paused", s.paused),
    ]
}
