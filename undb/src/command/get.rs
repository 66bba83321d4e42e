//! `undb get`: what is there, as columns, JSON or YAML.

use crate::bytes_text;
use crate::connect::Connect;
use crate::exit::{Exit, Failure, Outcome};
use crate::output::{self, Column, Format, field};
use serde_json::Value;
use undb_spec::{TenantResource, TenantResources};

const EXAMPLES: &str = "\
Examples:
  undb get tables
  undb get deletedtables                              their sizes, and when they are purged
  undb get stores -o wide
  undb get shards --table packages
  undb get table packages -o yaml > packages.yaml     a file that `undb apply -f` accepts
  undb get storeclusters,tables
  undb get routergroups                               which routers serve which tenants
  undb get migrations                                 table moves and their progress
  undb get tenants,accesspolicies,users               permissions; see `undb help access`
  undb get leases                                     disruption leases, which let stores be stopped

The RANGE of a shard includes its start and excludes its end. For a hash table it is a share of the
hash space, such as hash:0%..25%. Use -o json for the exact bounds.";

/// List tables, stores, shards or other objects
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// One or more of tables, deletedtables, stores, shards, storeclusters, leases, migrations, links, plans,
    /// routergroups, tenants, accesspolicies and users, separated by commas
    #[arg(value_name = "KIND")]
    kinds: String,
    /// Show only the object with this name or ID
    name: Option<String>,
    /// Output format
    #[arg(short, long, default_value = "table", value_enum)]
    output: Format,
    /// Show only the shards or migrations of this table
    #[arg(long, value_name = "NAME")]
    table: Option<String>,
    #[command(flatten)]
    connect: Connect,
}

/// The kinds that can be listed, as they are on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Tables,
    DeletedTables,
    Stores,
    Shards,
    StoreClusters,
    RouterGroups,
    Tenants,
    AccessPolicies,
    Users,
    Leases,
    Migrations,
    Plans,
    Links,
}

impl Kind {
    /// From singular, plural, or the short name that kubectl will know.
    pub fn parse(text: &str) -> Outcome<Self> {
        match text.to_ascii_lowercase().as_str() {
            "table" | "tables" | "utb" => Ok(Self::Tables),
            "deletedtable" | "deletedtables" => Ok(Self::DeletedTables),
            "store" | "stores" | "ust" => Ok(Self::Stores),
            "shard" | "shards" => Ok(Self::Shards),
            "storecluster" | "storeclusters" | "usc" => Ok(Self::StoreClusters),
            "routergroup" | "routergroups" => Ok(Self::RouterGroups),
            "tenant" | "tenants" => Ok(Self::Tenants),
            "accesspolicy" | "accesspolicies" | "policy" | "policies" => Ok(Self::AccessPolicies),
            "user" | "users" => Ok(Self::Users),
            "lease" | "leases" => Ok(Self::Leases),
            "migration" | "migrations" | "tablemigration" | "tablemigrations" => Ok(Self::Migrations),
            "plan" | "plans" | "upl" => Ok(Self::Plans),
            "link" | "links" | "tablelink" | "tablelinks" | "utl" => Ok(Self::Links),
            _ => Err(Failure::usage(format!(
                "`{text}` is not a kind of object; use tables, stores, shards or another kind listed by \
                 `undb help get`. To read a record, use `undb kv get KEY`"
            ))),
        }
    }

    /// As it is on the wire.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Tables => "tables",
            Self::DeletedTables => "deletedtables",
            Self::Stores => "stores",
            Self::Shards => "shards",
            Self::StoreClusters => "storeclusters",
            Self::RouterGroups => "routergroups",
            Self::Tenants => "tenants",
            Self::AccessPolicies => "accesspolicies",
            Self::Users => "users",
            Self::Leases => "leases",
            Self::Migrations => "migrations",
            Self::Plans => "plans",
            Self::Links => "links",
        }
    }

    pub(super) fn columns(self) -> &'static [Column] {
        match self {
            Self::Tables => TABLES,
            Self::DeletedTables => DELETED_TABLES,
            Self::Stores => STORES,
            Self::Shards => SHARDS,
            Self::StoreClusters => STORE_CLUSTERS,
            Self::RouterGroups => ROUTER_GROUPS,
            Self::Tenants => TENANTS,
            Self::AccessPolicies => POLICIES,
            Self::Users => USERS,
            Self::Leases => LEASES,
            Self::Migrations => MIGRATIONS,
            Self::Plans => PLANS,
            Self::Links => LINKS,
        }
    }
}

/// Fetches and prints.
pub async fn run(args: Args) -> Outcome {
    let kinds: Vec<Kind> = args.kinds.split(',').map(Kind::parse).collect::<Outcome<_>>()?;
    if args.name.is_some() && kinds.len() > 1 {
        return Err(Failure::usage("a name can be given with only one kind"));
    }
    let admin = args.connect.admin()?;
    let name = args.name.as_deref().unwrap_or_default();
    let columns = matches!(args.output, Format::Table | Format::Wide);
    let mut all = Vec::new();
    for (i, kind) in kinds.iter().enumerate() {
        let found = fetch(&admin, *kind, name, args.table.as_deref().unwrap_or_default()).await?;
        if !columns {
            all.extend(found);
            continue;
        }
        if i > 0 {
            output::line("")?;
        }
        if found.is_empty() {
            output::note(format_args!("no {}", kind.as_str()));
            continue;
        }
        output::objects(&found, args.output, kind.columns())?;
    }
    if !columns {
        output::objects(&all, args.output, &[])?;
    } else if kinds.contains(&Kind::Tables)
        && !kinds.contains(&Kind::DeletedTables)
        && let Some(deleted) = deleted_tables(&admin, name).await
    {
        // On stderr, because scripts take every row of stdout for a table that exists.
        output::note(format_args!("\n{}", deleted.trim_end()));
    }
    Ok(Exit::Ok)
}

/// Returns a list of the deleted tables with this name, or of all if it is empty, to be shown with the existing tables.
pub(super) async fn deleted_tables(admin: &undb_sdk::Admin, name: &str) -> Option<String> {
    let deleted = fetch(admin, Kind::DeletedTables, name, "").await.ok().filter(|all| !all.is_empty())?;
    let columns = || DELETED_TABLES.iter().filter(|column| !column.wide_only);
    let mut rows = vec![columns().map(|column| column.title.to_owned()).collect::<Vec<_>>()];
    rows.extend(deleted.iter().map(|table| columns().map(|column| (column.cell)(table)).collect()));
    Some(format!("deleted tables ({}):\n{}", deleted.len(), output::aligned(&rows)))
}

/// Objects of a kind; one that was named and is not there is a failure.
pub async fn fetch(admin: &undb_sdk::Admin, kind: Kind, name: &str, table: &str) -> Outcome<Vec<Value>> {
    let objects = admin.get(kind.as_str(), name, table).await?;
    if objects.is_empty() && !name.is_empty() {
        return Err(not_found(kind, name));
    }
    let parse = |json: &String| {
        serde_json::from_str(json)
            .map_err(|e| Failure::internal(format!("cannot parse an object from the server: {e}")))
    };
    objects.iter().map(parse).collect()
}

/// The failure for a name that does not exist.
pub fn not_found(kind: Kind, name: &str) -> Failure {
    let plural = kind.as_str();
    Failure::new(
        Exit::NotFound,
        format!("there is no {} `{name}`; `undb get {plural}` lists them", plural.trim_end_matches('s')),
    )
}

const fn column(title: &'static str, cell: fn(&Value) -> String) -> Column {
    Column { title, wide_only: false, cell }
}

const fn wide(title: &'static str, cell: fn(&Value) -> String) -> Column {
    Column { title, wide_only: true, cell }
}

const NAME: Column = column("NAME", |o| field(o, "/metadata/name"));
const READY: Column = column("READY", |o| match o.pointer("/status/ready").and_then(Value::as_bool) {
    Some(true) => "yes".into(),
    Some(false) => "no".into(),
    None => "?".into(),
});
const REASON: Column = column("REASON", |o| field(o, "/status/reason"));

fn bytes_field(o: &Value, pointer: &str) -> String {
    o.pointer(pointer).and_then(Value::as_u64).map_or("-".into(), bytes_text::size)
}

/// `3/3`: what is there of what should be.
fn of(o: &Value, have: &str, want: &str) -> String {
    format!("{}/{}", field(o, have), field(o, want))
}

/// The stores that have a copy, `1,2,3`.
pub fn replica_stores(shard: &Value) -> String {
    let replicas = shard.pointer("/status/replicas").and_then(Value::as_array);
    let stores = replicas.map(|all| all.iter().map(|r| field(r, "/store")).collect::<Vec<_>>().join(","));
    stores.filter(|s| !s.is_empty()).unwrap_or("-".into())
}

/// The keys of a shard for display: `(min)..g` in a range table, and `hash:0%..25%` in a hash table.
pub fn shard_range(shard: &Value) -> String {
    let start = shard["spec"]["start"].as_str().unwrap_or_default();
    let end = shard["spec"]["end"].as_str().unwrap_or_default();
    match (hash_percent(start), hash_percent(end)) {
        (Some(from), Some(to)) => format!("hash:{from}%..{to}%"),
        (None, Some(to)) if start.is_empty() => format!("hash:0%..{to}%"),
        (Some(from), None) if end.is_empty() => format!("hash:{from}%..100%"),
        _ => {
            let start = if start.is_empty() { "(min)" } else { start };
            let end = if end.is_empty() { "(max)" } else { end };
            format!("{start}..{end}")
        }
    }
}

/// The position in the hash space, to three decimals, of a bound that is `#` and 16 hexadecimal digits.
fn hash_percent(bound: &str) -> Option<f64> {
    let digits = bound.strip_prefix('#').filter(|digits| digits.len() == 16)?;
    let hash = u64::from_str_radix(digits, 16).ok()?;
    Some((hash as f64 / u64::MAX as f64 * 100_000.0).round() / 1000.0)
}

const TABLES: &[Column] = &[
    NAME,
    READY,
    column("SHARDS", |o| of(o, "/status/shardsAvailable", "/status/shards")),
    column("REPLICAS", |o| field(o, "/spec/replication/factor")),
    column("KEYS", |o| field(o, "/status/liveKeys")),
    column("SIZE", |o| bytes_field(o, "/status/liveBytes")),
    column("STORECLUSTER", |o| field(o, "/spec/storeCluster")),
    wide("PARTITIONING", |o| field(o, "/spec/partitioning/type")),
    wide("TTL", |o| field(o, "/spec/ttlSeconds")),
    wide("ID", |o| field(o, "/status/tableId")),
    REASON,
];

fn time_field(o: &Value, pointer: &str) -> String {
    o.pointer(pointer).and_then(Value::as_u64).map_or("-".into(), undb_backup::time_text)
}

const DELETED_TABLES: &[Column] = &[
    NAME,
    column("ID", |o| field(o, "/status/tableId")),
    column("STATE", |o| field(o, "/status/state")),
    column("KEYS", |o| field(o, "/status/liveKeys")),
    column("SIZE", |o| bytes_field(o, "/status/liveBytes")),
    wide("STORECLUSTER", |o| field(o, "/spec/storeCluster")),
    wide("DELETED", |o| time_field(o, "/status/deletedAtMs")),
    column("PURGE", |o| time_field(o, "/status/purgeAfterMs")),
];

const STORES: &[Column] = &[
    NAME,
    READY,
    column("STATE", |o| field(o, "/status/state")),
    column("REPLICAS", |o| field(o, "/status/replicas")),
    column("LEADERS", |o| field(o, "/status/leaders")),
    column("LIVE", |o| bytes_field(o, "/status/liveBytes")),
    column("DISK", |o| bytes_field(o, "/status/diskBytes")),
    column("FREE", |o| bytes_field(o, "/status/freeBytes")),
    column("ZONE", |o| field(o, "/spec/zone")),
    wide("STORECLUSTER", |o| field(o, "/spec/storeCluster")),
    wide("ADDRESS", |o| field(o, "/spec/address")),
    wide("MEMORY", |o| bytes_field(o, "/status/memoryBytes")),
    wide("UUID", |o| field(o, "/spec/uuid")),
    wide("LEASE", |o| field(o, "/status/lease")),
    REASON,
];

const SHARDS: &[Column] = &[
    NAME,
    READY,
    column("TABLE", |o| field(o, "/spec/table")),
    column("RANGE", shard_range),
    column("LEADER", |o| field(o, "/status/leader/store")),
    column("STORES", replica_stores),
    column("KEYS", |o| field(o, "/status/liveKeys")),
    column("SIZE", |o| bytes_field(o, "/status/liveBytes")),
    wide("TERM", |o| field(o, "/status/term")),
    wide("MOVE", |o| match o.pointer("/status/move/step") {
        Some(_) => {
            format!(
                "{}->{}: {}",
                field(o, "/status/move/from"),
                field(o, "/status/move/to"),
                field(o, "/status/move/step")
            )
        }
        None => "-".into(),
    }),
    wide("EPOCH", |o| format!("{}.{}", field(o, "/status/epoch/version"), field(o, "/status/epoch/conf"))),
    REASON,
];

const STORE_CLUSTERS: &[Column] = &[
    NAME,
    READY,
    column("STORES", |o| of(o, "/status/stores", "/spec/replicas")),
    column("ENGINE", |o| field(o, "/spec/engine/type")),
    column("THRESHOLD", |o| field(o, "/spec/engine/separation/threshold")),
    wide("SIZE", |o| field(o, "/spec/storage/size")),
    REASON,
];

/// The first few of a list, `a,b,c,+7`.
fn some_of(o: &Value, pointer: &str, word: fn(&Value) -> String) -> String {
    let all = o.pointer(pointer).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default();
    let mut words: Vec<String> = all.iter().take(3).map(word).collect();
    words.extend((all.len() > 3).then(|| format!("+{}", all.len() - 3)));
    if words.is_empty() { "-".into() } else { words.join(",") }
}

const ROUTER_GROUPS: &[Column] = &[
    NAME,
    READY,
    column("TENANTS", |o| some_of(o, "/status/tenants", |name| field(name, ""))),
    column("LEAVING", |o| {
        some_of(o, "/status/leaving", |l| match l["secondsLeft"].as_u64() {
            Some(seconds) => format!("{}({seconds}s)", field(l, "/tenant")),
            None => field(l, "/tenant"),
        })
    }),
    column("ROUTERS", |o| some_of(o, "/spec/routers", |address| field(address, ""))),
    wide("PROXIES", |o| some_of(o, "/spec/proxies", |address| field(address, ""))),
    REASON,
];

/// The texts of a list, or of the objects in it.
fn texts(o: &Value, pointer: &str) -> String {
    let items = o.pointer(pointer).and_then(Value::as_array).into_iter().flatten();
    let inner = items.filter_map(|item| item.as_object().map_or(Some(item), |fields| fields.values().next()));
    inner.filter_map(Value::as_str).collect::<Vec<_>>().join(",")
}

fn count(o: &Value, pointer: &str) -> String {
    o.pointer(pointer).and_then(Value::as_array).map_or(0, Vec::len).to_string()
}

/// A tenant's use of each of its limits, `tables=2/10,bytes=20Gi/100Gi`.
fn tenant_use(tenant: &Value) -> String {
    let read = |value: &Value| serde_json::from_value::<TenantResources>(value.clone()).ok();
    let both = read(&tenant["status"]["used"]).zip(read(&tenant["spec"]["limits"]));
    let cell = |(resource, used, limit): (TenantResource, u64, u64)| {
        format!("{}={}/{}", resource.field(), resource.format(used), resource.format(limit))
    };
    let cells: Vec<String> =
        both.into_iter().flat_map(|(used, limits)| used.against(&limits)).map(cell).collect();
    if cells.is_empty() { "-".into() } else { cells.join(",") }
}

const TENANT: Column = column("TENANT", |o| field(o, "/spec/tenant"));
const TENANTS: &[Column] = &[
    NAME,
    column("TABLES", |o| texts(o, "/spec/tables")),
    column("USED", tenant_use),
    column("DELETED", |o| match o["status"]["deleted"]["tables"].as_u64() {
        Some(count) => format!("{count} ({})", bytes_field(o, "/status/deleted/bytes")),
        None => "-".into(),
    }),
    REASON,
];

const POLICIES: &[Column] = &[
    NAME,
    TENANT,
    column("SUBJECTS", |o| texts(o, "/spec/subjects")),
    column("RULES", |o| count(o, "/spec/rules")),
    REASON,
];

const USERS: &[Column] = &[
    NAME,
    TENANT,
    column("SERVICE", |o| field(o, "/spec/service")),
    column("TOKENS", |o| count(o, "/status/tokens")),
    REASON,
];

const LEASES: &[Column] = &[
    NAME,
    column("KIND", |o| field(o, "/spec/kind")),
    column("PHASE", |o| field(o, "/status/phase")),
    column("STORES", |o| {
        let stores = o.pointer("/spec/stores").and_then(Value::as_array);
        stores.map_or("-".into(), |all| all.iter().map(ToString::to_string).collect::<Vec<_>>().join(","))
    }),
    column("HOLDER", |o| field(o, "/spec/holder")),
    column("LEFT", |o| {
        let left_ms = o.pointer("/status/leftMs").and_then(Value::as_u64);
        left_ms.map_or("-".into(), |ms| format!("{} s", ms.div_ceil(1000)))
    }),
    REASON,
];

const PLANS: &[Column] = &[
    NAME,
    column("PHASE", |o| field(o, "/status/phase")),
    column("STARTED", |o| format!("{}/{}", field(o, "/status/stepsStarted"), count(o, "/spec/steps"))),
    column("STEPS", |o| field(o, "/status/summary")),
    wide("REASON", |o| field(o, "/status/reason")),
];

const LINKS: &[Column] = &[
    NAME,
    wide("TABLE", |o| field(o, "/spec/table")),
    column("SITE", |o| field(o, "/spec/site")),
    column("ROLE", |o| field(o, "/status/role")),
    column("PHASE", |o| field(o, "/status/phase")),
    column("PRIMARY", |o| field(o, "/status/primary")),
    column("EPOCH", |o| field(o, "/status/epoch")),
    column("LAG", |o| o["status"]["lagMs"].as_f64().map_or("-".into(), |ms| bytes_text::span(ms / 1000.0))),
    wide("WATERMARK", |o| {
        let peers = o["status"]["peers"].as_array().into_iter().flatten();
        peers.filter_map(|peer| peer["watermarkMs"].as_u64()).min().map_or("-".into(), undb_backup::time_text)
    }),
    column("CONFLICTS", |o| field(o, "/status/conflicts")),
    REASON,
];

const MIGRATIONS: &[Column] = &[
    NAME,
    column("TABLE", |o| field(o, "/spec/table")),
    column("FROM", |o| field(o, "/status/from")),
    column("TO", |o| field(o, "/spec/to")),
    column("COPIES", |o| {
        let from = field(o, "/status/fromReplicationFactor");
        let to = o.pointer("/spec/replicationFactor").map(Value::to_string).filter(|to| *to != from);
        to.map_or(from.clone(), |to| format!("{from}->{to}"))
    }),
    column("PHASE", |o| field(o, "/status/phase")),
    column("DONE", |o| format!("{}%", field(o, "/status/percent"))),
    column("SHARDS", |o| of(o, "/status/shardsDone", "/status/shards")),
    column("RATE", |o| {
        let rate = o.pointer("/status/bytesPerSecond").and_then(Value::as_u64).filter(|rate| *rate > 0);
        rate.map_or("-".into(), |rate| format!("{}/s", bytes_text::size(rate)))
    }),
    column("LEFT", |o| {
        o.pointer("/status/secondsLeft").and_then(Value::as_u64).map_or("-".into(), super::move_table::about)
    }),
    wide("MOVED", |o| bytes_field(o, "/status/movedBytes")),
    wide("COMPARED", |o| field(o, "/status/replicasCompared")),
    wide("WINDOW", |o| field(o, "/spec/window")),
    wide("BANDWIDTH", |o| field(o, "/spec/bytesPerSecond")),
    REASON,
];
