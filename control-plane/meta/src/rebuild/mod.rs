//! Metadata from nothing but what others have kept of it: every member has lost its disk.
//!
//! ```text
//! cold backup ── what people declared ──┐
//! stores ─────── shards, and themselves ├─ rebuild ─> a state, and findings for a person
//! control's mirror ── both, if later ───┤
//! routers' files ── shards, as hints ───┘
//! ```
//! Any source may be stale, or missing. Whose word counts: `mirror`, `stores`, `ranges`, `tables`.
//!
//! ## After metadata is rebuilt
//!
//! Rebuilt metadata has a higher **incarnation** number than any source has seen. Stores reject commands from older
//! incarnations, routers and clients reject older routes, and a member with an old disk steps down. New IDs start at least
//! 131,072 above the highest known ID.
//!
//! After any restore or rebuild, metadata adopts the newer TTL, change retention and link role that a table's shards report,
//! and refuses to change them until a shard has a leader.
//!
//! ## Invariants
//! - The state has no tombstone, no table that is being purged, and no shard that is to be made. So the plan destroys no
//!   replica but with its leader's agreement, and makes no empty shard.
//! - Keys that no store has are a *hole*: a record without replicas, until a store brings them (`plan/restored.rs`) or a
//!   person gives them up (`apply/recovery.rs`).
//! - Incarnation, ids, revision and control lease are above all that any source has seen, once `State::begin_anew` has
//!   left out what missing ones may have.

mod found;
mod mirror;
mod ranges;
mod stores;
mod tables;

use crate::State;
use crate::apply::{NEVER_REACHED, keys_of};
use crate::cold::Backup;
use crate::state::shard_of;
use std::collections::BTreeSet;
use undb_proto::v1;

pub use found::{FoundTable, found_tables, is_of_unknown_table, refuse_deletion};
pub use mirror::{ControlMirror, MirrorUse};
pub use stores::is_nameless;
pub(crate) use stores::nameless;

/// The kind of finding that says that keys are missing.
pub const HOLE: &str = "Hole";
/// The kind of finding that says that no source records whether a table uses hash tags.
pub const UNKNOWN_KEY_LAYOUT: &str = "UnknownKeyLayout";
/// The annotation that says why a person should look at an object. The next apply that changes it takes it away.
pub const REVIEW: &str = "undb.io/review";
/// Each renewal of the control lease is a revision, and no source sees those. Enough for a century.
const REVISIONS_UNSEEN: u64 = 1 << 32;
const LEASES_UNSEEN: u64 = 1 << 20;

/// All that was found.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    pub cluster_id: String,
    pub backup: Option<Backup>,
    pub control: Option<ControlMirror>,
    /// Of routers.
    pub mirrors: Vec<v1::LastGoodRoutes>,
    /// Of the stores that have answered.
    pub stocks: Vec<v1::Stock>,
    /// The tables that, according to an administrator, predate hash tags.
    pub without_hash_tags: Vec<String>,
    pub now_ms: u64,
}

/// What metadata would be.
#[derive(Clone, Debug)]
pub struct Rebuilt {
    /// To go through `State::begin_anew`.
    pub state: State,
    /// Holes first, then shards without a majority.
    pub findings: Vec<v1::Finding>,
    pub mirror: MirrorUse,
}

impl Sources {
    /// Where any source says that a store is. Those that answer name more.
    pub fn addresses(&self) -> BTreeSet<String> {
        let kept = self.backup.iter().flat_map(|backup| &backup.image.stores);
        let kept = kept.chain(self.control.iter().flat_map(|mirror| mirror.state.stores()));
        let kept =
            kept.filter(|store| store.state() != v1::StoreState::StoreRemoved).map(|store| &store.address);
        let routed = self.routes().flat_map(|route| &route.stores).map(|store| &store.address);
        let ours = self.stocks.iter().filter(|stock| stock.cluster_id == self.cluster_id);
        let heard = ours.flat_map(|stock| stock.addresses.values());
        let all: BTreeSet<&String> = kept.chain(routed).chain(heard).collect();
        all.into_iter().filter(|address| !address.is_empty()).cloned().collect()
    }

    fn routes(&self) -> impl Iterator<Item = &v1::TableRoute> {
        self.mirrors
            .iter()
            .filter(|mirror| mirror.cluster_id == self.cluster_id)
            .flat_map(|mirror| &mirror.routes)
    }
}

/// `Err`: why not, and what to do. Costs by all replicas.
pub fn rebuild(sources: &Sources) -> Result<Rebuilt, String> {
    let mut findings = Vec::new();
    let (sources, mirror) = mirror::work_in(sources.clone(), &mut findings);
    let sources = &sources;
    let mut image = sources.backup.as_ref().map(|backup| backup.image.clone()).unwrap_or_default();
    let kept = image.cluster.take().unwrap_or_default();
    if sources.backup.is_some() && kept.cluster_id != sources.cluster_id {
        return Err(format!(
            "the cold backup belongs to cluster {0}, but this member to {1}; set cluster_id = \"{0}\" in \
             its configuration, move its directory away, and restart it",
            kept.cluster_id, sources.cluster_id
        ));
    }
    for mirror in sources.mirrors.iter().filter(|mirror| mirror.cluster_id != sources.cluster_id) {
        findings
            .push(finding("Ignored", format!("a router's file belongs to cluster {}", mirror.cluster_id)));
    }
    let stocks = stores::counted(sources, &image.stores, &mut findings);
    stores::refuse_other_history(&stocks, &image.stores)?;
    // With a backup all is holes then, which close as stores register: one at a new address waits for that.
    if stocks.is_empty() && sources.backup.is_none() {
        let other = sources.stocks.iter().find(|stock| stock.cluster_id != sources.cluster_id);
        let hint = other.map(|v1::Stock { address, cluster_id, .. }| {
            format!(
                ". To recover the cluster of the store at {address}, set cluster_id = \"{cluster_id}\" in \
                 this member's configuration, move its directory away, and restart it"
            )
        });
        let hint = hint.unwrap_or_default();
        return Err(format!(
            "no store of this cluster answers; start the stores, or name one with --store HOST:PORT{hint}"
        ));
    }
    let mut cluster = cluster(sources, &stocks, kept.clone());
    let claims = ranges::claims(sources, &stocks);
    image.stores = stores::records(sources, &stocks, image.stores, &claims, &mut findings);
    let known = tables::Known::new(sources, &stocks, &image.stores, kept.next_id);
    (image.tables, image.shards) =
        known.tables(image.tables, BTreeSet::new(), claims, &mut cluster.next_id, &mut findings);
    let is_untagged =
        |name: &String| image.tables.iter().any(|table| table.name == *name && !table.hash_tags);
    if let Some(name) = sources.without_hash_tags.iter().find(|name| !is_untagged(name)) {
        return Err(format!(
            "--without-hash-tags: table {name} was not found, or is known to use hash tags; name only tables \
             that the dry run reports as {UNKNOWN_KEY_LAYOUT}"
        ));
    }
    tables::add_store_clusters(&mut image, &mut findings);
    image.cluster = Some(cluster);
    let state = seal(image, sources, &stocks)?;
    findings.sort_by_key(|finding| (finding.kind != HOLE, finding.kind != "NoQuorum", finding.kind.clone()));
    Ok(Rebuilt { state, findings, mirror })
}

/// The holes of a table, each with the stores among these that have a copy of some of its keys.
pub fn holes_and_copies(state: &State, table: &v1::TableRecord, stocks: &[v1::Stock]) -> Vec<v1::Finding> {
    let holes: Vec<&v1::Shard> = state.holes(table.table_id).into_iter().map(shard_of).collect();
    let mut holders = vec![BTreeSet::new(); holes.len()];
    for stock in stocks.iter().filter(|stock| stock.cluster_id == state.cluster().cluster_id) {
        let shards = stock.replicas.iter().filter_map(|replica| replica.report.as_ref()?.shard.as_ref());
        let is_stray = |shard: &&v1::Shard| {
            shard.table_id == table.table_id
                && state.shard(shard.shard_id).is_none()
                && !state.is_purged(shard.shard_id)
        };
        for keys in shards.filter(is_stray).map(keys_of) {
            let first = holes.partition_point(|hole| keys_of(hole).start <= keys.start).saturating_sub(1);
            for (hole, stores) in holes.iter().zip(&mut holders).skip(first) {
                if !keys_of(hole).intersect(&keys).is_empty() {
                    stores.insert(stock.store_id);
                } else if keys_of(hole).start > keys.start {
                    break;
                }
            }
        }
    }
    let found = |(hole, stores): (&v1::Shard, BTreeSet<u64>)| {
        let store_ids = Vec::from_iter(stores);
        let message = match store_ids.is_empty() {
            true => "no reachable store has these keys".to_owned(),
            false => {
                format!(
                    "stores {store_ids:?} have a replica, which serves again when a majority of its shard \
                     is back"
                )
            }
        };
        let (table, shard_id, range) = (table.name.clone(), hole.shard_id, hole.range.clone());
        v1::Finding { table, shard_id, range, store_ids, ..finding(HOLE, message) }
    };
    holes.into_iter().zip(holders).map(found).collect()
}

/// Above all that was seen, also by stores that do not count.
fn cluster(sources: &Sources, counted: &[&v1::Stock], kept: v1::ClusterRecord) -> v1::ClusterRecord {
    let stocks = || sources.stocks.iter().filter(|stock| stock.cluster_id == sources.cluster_id);
    let reports = || stocks().flat_map(|stock| &stock.replicas).flat_map(|replica| &replica.report);
    let routed = sources.routes().flat_map(|route| &route.shards).flat_map(|routed| &routed.shard);
    let of_shards = reports().flat_map(|report| &report.shard).chain(routed).flat_map(|shard| {
        let members = shard.replicas.iter().flat_map(|r| [r.replica_id, r.store_id]);
        members.chain([shard.shard_id, shard.table_id])
    });
    let of_stores = stocks().flat_map(|stock| stock.addresses.keys().copied().chain([stock.store_id]));
    let images = || sources.backup.iter().flat_map(|backup| [&backup.image, &backup.left_over]);
    let ids = (of_shards.chain(of_stores).chain(reports().map(|report| report.replica_id)))
        .chain(sources.routes().flat_map(|route| &route.stores).map(|store| store.store_id))
        .chain(images().flat_map(|image| &image.tables).map(crate::route_number))
        .chain(images().flat_map(|image| &image.stores).map(|store| store.store_id));
    let mirrors = sources.mirrors.iter().filter(|mirror| mirror.cluster_id == sources.cluster_id);
    let incarnations = stocks().map(|stock| stock.seen_incarnation).chain(mirrors.map(|m| m.incarnation));
    // A store marks its directory only when every process has the level.
    let level = counted.iter().map(|stock| stock.level_kept).fold(kept.level_coming, u32::max);
    v1::ClusterRecord {
        cluster_id: sources.cluster_id.clone(),
        incarnation: incarnations.fold(kept.incarnation, u32::max),
        next_id: highest(ids.chain([kept.next_id])) + 1,
        // Else an empty one would take the name of one that is only not found.
        default_table_created: true,
        level,
        level_coming: level,
        ..kept
    }
}

/// Gives every record its revision, and refuses what is no metadata.
fn seal(mut image: v1::MetaImage, sources: &Sources, stocks: &[&v1::Stock]) -> Result<State, String> {
    let of_options = image.tables.iter().map(|table| table.options_revision);
    let seen = stocks.iter().map(|stock| stock.seen_revision).chain(of_options).chain([image.revision]);
    let revision = highest(seen) + REVISIONS_UNSEEN;
    image.stores.iter_mut().for_each(|record| record.revision = revision);
    image.store_clusters.iter_mut().for_each(|record| record.revision = revision);
    image.tables.iter_mut().for_each(|record| record.revision = revision);
    image.shards.iter_mut().for_each(|record| record.revision = revision);
    // A router may have later groups than the backup. Proxies take them only under a revision above their own.
    let mirrors = sources.mirrors.iter().filter(|mirror| mirror.cluster_id == sources.cluster_id);
    let groups = mirrors.flat_map(|mirror| &mirror.groups).chain(&image.router_groups);
    let groups = groups.max_by_key(|groups| groups.revision).cloned();
    image.router_groups = groups.map(|groups| v1::RouterGroups { revision, ..groups });
    let mirrored = sources.control.iter().map(|mirror| mirror.state.control_lease().epoch);
    let epoch = highest(stocks.iter().map(|stock| stock.seen_control_lease).chain(mirrored)) + LEASES_UNSEEN;
    image.control_lease = Some(v1::ControlLease { epoch, ..Default::default() });
    (image.format_version, image.revision, image.now_ms) = (crate::FORMAT_VERSION, revision, sources.now_ms);
    let why = "metadata was rebuilt; an administrator should review the recovery report";
    image.interception = Some(crate::intercept::begin_frozen("undb meta recover", why, sources.now_ms));
    let mut state = State::from_image(image).map_err(|error| error.to_string())?;
    state.give_roll_groups();
    state.revision += 1;
    match state.check().first() {
        None => Ok(state),
        Some(broken) => Err(format!(
            "the sources contradict each other: {broken}; leave out the router's file, or stop the store or \
             control process, that causes the conflict"
        )),
    }
}

fn highest(numbers: impl Iterator<Item = u64>) -> u64 {
    numbers.filter(|number| *number < NEVER_REACHED).max().unwrap_or(0)
}

fn is_id(number: u64) -> bool {
    (1..NEVER_REACHED).contains(&number)
}

fn finding(kind: &str, message: String) -> v1::Finding {
    v1::Finding { kind: kind.into(), message, ..Default::default() }
}
