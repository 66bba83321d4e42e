//! INFO. It reports only what the proxy knows, and leaves out the fields of Redis that have no meaning here.

use super::{Found, Session, Step, VERSION};
use crate::bus::TopicKind;
use crate::key_counts::KeyCount;
use crate::resp::Reply;
use crate::server::Shared;
use crate::users::Who;
use bytes::Bytes;
use futures::future::join_all;
use std::fmt::Display;
use std::time::Duration;
use undb_access::Verb;
use undb_runtime::process;

/// The sections in their order. The last one is not among the default sections.
const SECTIONS: [&str; 10] = [
    "Server",
    "Clients",
    "Memory",
    "Persistence",
    "Stats",
    "Replication",
    "Cluster",
    "Tables",
    "Keyspace",
    "Commandstats",
];
/// Clients check their connection with INFO, so it must answer while the stores do not.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);

/// The lines of one section.
#[derive(Default)]
struct Lines(String);

impl Lines {
    fn add(&mut self, name: &str, value: impl Display) -> &mut Self {
        self.0 += &format!("{name}:{value}\r\n");
        self
    }
}

/// One INFO command.
struct Report {
    sections: Vec<&'static str>,
    port: u16,
    /// The numbered tables whose keys the client may count.
    tables: Vec<(usize, String)>,
}

impl Session {
    /// INFO [section ...]
    pub(super) fn info(&self, words: &[Bytes]) -> Step {
        let asks = |name: &str| words.iter().any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
        let is_wanted = |section: &&str| {
            let is_default = *section != "Commandstats" && (words.is_empty() || asks("default"));
            is_default || asks(section) || asks("all") || asks("everything")
        };
        let sections: Vec<&'static str> = SECTIONS.into_iter().filter(is_wanted).collect();
        // Asking for a user's rights on other tables would fill the audit log with refusals.
        let is_counted =
            |(_, name): &(usize, String)| self.who.user.is_none() || name == self.selected_name();
        let tables = self.shared.tables.numbered().iter().cloned().enumerate().filter(is_counted).collect();
        let port = self.record.details.lock().local_address.map_or(0, |address| address.port());
        let report = Report { sections, port, tables };

        if !report.sections.contains(&"Keyspace") || self.multi.is_some() {
            let latest = |(_, name): &(usize, String)| {
                self.shared.key_counts.latest(name).filter(|_| self.who.user.is_none())
            };
            let counts: Vec<_> = report.tables.iter().map(latest).collect();
            return Step::Answer(report.text(&self.shared, &counts));
        }
        let (shared, who) = (self.shared.clone(), self.who.clone());
        Step::Alone(Box::pin(async move {
            let counting: Vec<_> =
                report.tables.iter().map(|(_, name)| count_keys(&shared, &who, name)).collect();
            let counts = join_all(counting).await;
            Found::Answer(report.text(&shared, &counts))
        }))
    }
}

/// Returns `None` if the client may not read the whole table, or if the table has never answered.
async fn count_keys(shared: &Shared, who: &Who, table: &str) -> Option<KeyCount> {
    if let Some(user) = &who.user {
        let pass = tokio::time::timeout(COUNT_TIMEOUT, user.pass(table)).await.ok()?.ok()?;
        if !pass.allows_all(Verb::Read) {
            return None;
        }
    }
    let count = async {
        let keys = shared.open_whole(who, table).await?;
        shared.key_counts.count(table, &*keys, shared.clock.now_ms()).await
    };
    match tokio::time::timeout(COUNT_TIMEOUT, count).await {
        Ok(count) => count.ok(),
        Err(_) => shared.key_counts.latest(table),
    }
}

impl Report {
    fn text(&self, shared: &Shared, counts: &[Option<KeyCount>]) -> Reply {
        let section = |name: &&str| {
            let mut lines = Lines(format!("# {name}\r\n"));
            match *name {
                "Server" => server(&mut lines, shared, self.port),
                "Clients" => clients(&mut lines, shared),
                "Memory" => memory(&mut lines),
                "Persistence" => persistence(&mut lines, shared),
                "Stats" => stats(&mut lines, shared),
                "Replication" => lines.0 += "role:master\r\nconnected_slaves:0\r\n",
                "Cluster" => lines.0 += "cluster_enabled:0\r\n",
                "Tables" => tables(&mut lines, shared),
                "Keyspace" => self.keyspace(&mut lines, counts),
                _ => command_stats(&mut lines, shared),
            }
            lines.0
        };
        Reply::Text(self.sections.iter().map(section).collect::<Vec<_>>().join("\r\n"))
    }

    fn keyspace(&self, lines: &mut Lines, counts: &[Option<KeyCount>]) {
        for ((number, _), count) in self.tables.iter().zip(counts) {
            if let Some(KeyCount { keys, expiring, ttl_ms }) = count.filter(|count| count.keys > 0) {
                lines.add(&format!("db{number}"), format!("keys={keys},expires={expiring},avg_ttl={ttl_ms}"));
            }
        }
    }
}

fn server(lines: &mut Lines, shared: &Shared, port: u16) {
    let now_ms = shared.clock.now_ms();
    let uptime = now_ms.saturating_sub(shared.started_ms) / 1000;
    let own_version = env!("CARGO_PKG_VERSION");
    lines.0 += &format!("redis_version:{VERSION}\r\nredis_mode:standalone\r\nundb_version:{own_version}\r\n");
    lines
        .add("os", format!("{} {}", std::env::consts::OS, std::env::consts::ARCH))
        .add("arch_bits", usize::BITS)
        .add("process_id", std::process::id())
        .add("run_id", &shared.run_id)
        .add("tcp_port", port)
        .add("server_time_usec", now_ms * 1000)
        .add("uptime_in_seconds", uptime)
        .add("uptime_in_days", uptime / 86_400);
}

fn clients(lines: &mut Lines, shared: &Shared) {
    let all = shared.clients.all();
    lines
        .add("connected_clients", shared.connections())
        .add("maxclients", shared.connections_max)
        .add("blocked_clients", all.iter().filter(|client| client.is_blocked()).count())
        .add("pubsub_clients", all.iter().filter(|client| client.is_subscriber()).count())
        .add("tracking_clients", 0);
}

/// The proxy's memory. The data is on the stores, and is never evicted.
fn memory(lines: &mut Lines) {
    let resident = process::resident_bytes().unwrap_or(0);
    let peak = process::peak_resident_bytes().unwrap_or(resident);
    for (name, bytes) in [
        ("used_memory", resident),
        ("used_memory_rss", resident),
        ("used_memory_peak", peak),
        ("maxmemory", 0),
    ] {
        lines.add(name, bytes).add(&format!("{name}_human"), human(bytes));
    }
    lines.add("maxmemory_policy", "noeviction");
}

/// Every write is durable before its reply, so nothing is ever unsaved.
fn persistence(lines: &mut Lines, shared: &Shared) {
    lines
        .add("loading", 0)
        .add("async_loading", 0)
        .add("rdb_changes_since_last_save", 0)
        .add("rdb_bgsave_in_progress", 0)
        .add("rdb_last_save_time", shared.clock.now_ms() / 1000)
        .add("aof_enabled", 1)
        .add("aof_rewrite_in_progress", 0);
}

fn stats(lines: &mut Lines, shared: &Shared) {
    let counted = &shared.statistics;
    lines
        .add("total_connections_received", counted.connections.get())
        .add("total_commands_processed", counted.calls())
        .add("instantaneous_ops_per_sec", counted.rate())
        .add("total_net_input_bytes", counted.input_bytes.get())
        .add("total_net_output_bytes", counted.output_bytes.get())
        .add("rejected_connections", counted.rejected_connections.get())
        .add("evicted_keys", 0)
        .add("keyspace_hits", counted.hits.get())
        .add("keyspace_misses", counted.misses.get())
        .add("pubsub_channels", shared.buses.topics(TopicKind::Channel))
        .add("pubsub_patterns", shared.buses.topics(TopicKind::Pattern))
        .add("pubsubshard_channels", shared.buses.topics(TopicKind::ShardChannel))
        .add("total_error_replies", counted.error_replies.get());
}

fn tables(lines: &mut Lines, shared: &Shared) {
    for (number, name) in shared.tables.numbered().iter().enumerate() {
        lines.add(&format!("table_db{number}"), name);
    }
}

fn command_stats(lines: &mut Lines, shared: &Shared) {
    let counted = shared.statistics.commands.iter();
    let mut called: Vec<_> =
        counted.map(|(name, one)| (*name, one.calls.get(), one.microseconds.get())).collect();
    called.sort_unstable();
    for (name, calls, usec) in called.into_iter().filter(|(_, calls, _)| *calls > 0) {
        let each = usec as f64 / calls as f64;
        lines.add(&format!("cmdstat_{name}"), format!("calls={calls},usec={usec},usec_per_call={each:.2}"));
    }
}

fn human(bytes: u64) -> String {
    let unit = [(30, 'G'), (20, 'M'), (10, 'K')].into_iter().find(|(bits, _)| bytes >> bits > 0);
    unit.map_or(format!("{bytes}B"), |(bits, unit)| {
        format!("{:.2}{unit}", bytes as f64 / (1u64 << bits) as f64)
    })
}
