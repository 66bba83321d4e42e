//! What a table is asked, how it stands with its quota, and its hot keys: for `undb describe table` and `undb status`.

use super::super::describe::Health;
use super::super::quotas::enforced;
use super::splits::BlockedSplits;
use serde_json::{Value, json};
use undb_meta::plan::View;
use undb_meta::splits;
use undb_proto::v1;
use undb_spec::QuotaSpec;
use undb_types::{Partitioning, decode_key};

/// Of one table.
const HOT_KEYS_MAX: usize = 10;

/// Of one table.
#[derive(Default)]
pub(in crate::control) struct Usage {
    /// The shards whose leader has reported.
    shards_reported: u64,
    /// The shards that would be split if the table's splits were not blocked.
    overdue_shards: u64,
    live_bytes: u64,
    reads_per_s: u64,
    writes_per_s: u64,
    bytes_per_s: u64,
    write_bytes_per_s: u64,
    /// Told by leaders to come again.
    refused_per_s: u64,
    /// Requests a second and a sentence, the hottest first.
    hot_keys: Vec<(u64, String)>,
}

impl Usage {
    pub fn of(view: &View<'_>, table: &v1::TableRecord) -> Self {
        let mut usage = Usage::default();
        for shard in view.table_shards(table.table_id).iter().filter_map(|record| record.shard.as_ref()) {
            if let Some(leader) = view.leader(shard.shard_id) {
                usage.shards_reported += 1;
                usage.live_bytes += leader.report.live_bytes;
                usage.overdue_shards +=
                    u64::from(splits::are_blocked(table) && view.exceeds_split_limits(leader.report));
            }
            let loads = || view.reports_of(shard.shard_id).filter_map(|(_, report)| report.load.as_ref());
            loads().for_each(|load| usage.add(load));
            let hottest = loads().filter(|load| !load.hot_key.is_empty()).max_by_key(|load| hot_per_s(load));
            usage
                .hot_keys
                .extend(hottest.map(|load| (hot_per_s(load), hot_words(table, shard.shard_id, load))));
        }
        usage.hot_keys.sort_by(|a, b| b.cmp(a));
        usage.hot_keys.truncate(HOT_KEYS_MAX);
        usage
    }

    fn add(&mut self, load: &v1::ShardLoad) {
        self.reads_per_s += load.reads_per_s;
        self.writes_per_s += load.writes_per_s;
        self.bytes_per_s += load.bytes_per_s;
        // Stores report the bytes that writes asked for, which include refused writes.
        self.write_bytes_per_s += load.asked_write_bytes_per_s.min(load.bytes_per_s);
        if load.asked_as_follower_per_s == 0 {
            // Less two for rounding.
            self.refused_per_s += load.asked_per_s.saturating_sub(load.reads_per_s + load.writes_per_s + 2);
        }
    }

    /// A word, and a sentence unless all is well.
    fn standing(&self, quota: &QuotaSpec) -> (&'static str, String) {
        let reached = |bound: Option<undb_spec::ByteSize>| bound.filter(|bound| self.live_bytes >= bound.0);
        if let Some(bound) = reached(quota.bytes) {
            let next = "only deletes are accepted; remove records, or raise spec.quota.bytes";
            return ("Full", format!("it has reached its quota of {bound}: {next}"));
        }
        if let Some(bound) = reached(quota.soft_bytes) {
            let next = "remove records, or raise spec.quota.softBytes";
            return ("OverSoft", format!("it exceeds its soft quota of {bound}; {next}"));
        }
        if self.refused_per_s > 0 && (quota.requests_per_second.is_some() || quota.bytes_per_second.is_some())
        {
            let refused = self.refused_per_s;
            return (
                "Throttled",
                format!(
                    "{refused} requests per second are throttled; send fewer requests, or raise spec.quota"
                ),
            );
        }
        ("Within", String::new())
    }

    /// What a table's owner should know. The cluster is fine all the same.
    pub fn notes(&self, view: &View<'_>, table: &v1::TableRecord) -> Vec<String> {
        let standing =
            view.state.quota_of(table).map(|quota| self.standing(&quota).1).filter(|words| !words.is_empty());
        let hot = self.hot_keys.iter().map(|(_, words)| format!("the hot key {words}"));
        let splits = BlockedSplits::of(table, self.overdue_shards).filter(|splits| splits.needs_attention);
        standing
            .into_iter()
            .chain(splits.map(|splits| splits.message))
            .chain(hot)
            .map(|words| format!("table {}: {words}", table.name))
            .collect()
    }

    /// Returns the table's row in the response to `ReadUsage`, without the load by key range.
    pub fn into_row(self, view: &View<'_>, table: &v1::TableRecord, health: &Health) -> v1::TableUsage {
        v1::TableUsage {
            table_id: table.table_id,
            name: table.name.clone(),
            store_cluster: table.store_cluster.clone(),
            replication: table.replication,
            state: table.state,
            engine: table.options.as_ref().map(|options| options.engine.clone()).unwrap_or_default(),
            partitioning: table.partitioning,
            is_system: super::system::is_system(table),
            is_moving: undb_meta::migration::under_way(table).is_some(),
            shards: health.shards,
            shards_available: health.available,
            shards_under_replicated: health.under_replicated,
            shards_reported: self.shards_reported,
            live_bytes: self.live_bytes,
            live_keys: health.live_keys,
            reads_per_s: self.reads_per_s,
            writes_per_s: self.writes_per_s,
            bytes_per_s: self.bytes_per_s,
            write_bytes_per_s: self.write_bytes_per_s,
            refused_per_s: self.refused_per_s,
            quota: view.state.quota_of(table).and_then(enforced),
            hot_keys: self.hot_keys.into_iter().map(|(_, words)| words).collect(),
            heat: Vec::new(),
            planning_store_clusters: planning_store_clusters(table),
            moved_at_ms: table.migrations.last().map_or(0, |migration| migration.ended_at_ms),
            overdue_shards: self.overdue_shards,
        }
    }
}

fn planning_store_clusters(table: &v1::TableRecord) -> Vec<String> {
    // Most tables have none, and are not worth parsing.
    match table.spec_json.contains("\"planning\"").then(|| undb_spec::parse_stored(&table.spec_json)) {
        Some(Ok(undb_spec::Object::Table(table))) => table.spec.planning.unwrap_or_default().store_clusters,
        _ => Vec::new(),
    }
}

fn hot_per_s(load: &v1::ShardLoad) -> u64 {
    load.asked_per_s.saturating_mul(u64::from(load.hot_key_share)) / 100
}

fn hot_words(table: &v1::TableRecord, shard_id: u64, load: &v1::ShardLoad) -> String {
    let is_hash = table.partitioning() == v1::Partitioning::Hash;
    let decoded = decode_key(if is_hash { Partitioning::Hash } else { Partitioning::Range }, &load.hot_key);
    let key = decoded.map_or_else(|_| load.hot_key.clone(), |(hash_key, _)| hash_key);
    let slowed = match load.hot_key_limit_per_s {
        0 => String::new(),
        limit => format!("; throttled to {limit} per second because other requests were being rejected"),
    };
    let (key, share, per_s) = (key.escape_ascii(), load.hot_key_share, hot_per_s(load));
    format!("`{key}` gets {share} % of the requests of shard {shard_id}, about {per_s} per second{slowed}")
}

/// Adds to the status of a table what there is to say.
pub(in crate::control) fn describe(view: &View<'_>, table: &v1::TableRecord, status: &mut Value) {
    let usage = Usage::of(view, table);
    status["load"] = json!({
        "readsPerSecond": usage.reads_per_s, "writesPerSecond": usage.writes_per_s,
        "bytesPerSecond": usage.bytes_per_s, "refusedPerSecond": usage.refused_per_s,
    });
    if let Some(quota) = view.state.quota_of(table) {
        let (state, message) = usage.standing(&quota);
        status["quota"] = json!({"state": state, "message": message, "effective": quota});
    }
    if let Some(BlockedSplits { message, .. }) = BlockedSplits::of(table, usage.overdue_shards) {
        status["splits"] =
            json!({"state": "Never", "overdueShards": usage.overdue_shards, "message": message});
    }
    if !usage.hot_keys.is_empty() {
        status["hotKeys"] = usage.hot_keys.into_iter().map(|(_, words)| words).collect();
    }
}
