//! Which tables there are, and the records of their shards.
//!
//! | a table | comes back |
//! |---|---|
//! | that the backup has | as it says; with more copies, or another TTL, role or StoreCluster, where the stores prove that it is stale |
//! | that was deleted | deleted, and kept for the whole time again: it may have been undeleted since |
//! | that moves | halted, until a person resumes it |
//! | that only stores have | as they have it, for review; under its name, unless it was dropped or a later table has that |
//! | that only a router or a stale mirror remembers | as a hole if a missing store may have it, else not |

use super::ranges::{Claim, Claims, Piece, Weight, lay_out};
use super::{HOLE, REVIEW, Sources, UNKNOWN_KEY_LAYOUT, finding};
use crate::apply::link::role_of;
use crate::apply::{hole, keys_of};
use crate::migration::{class_now, is_under_way, mutable_options, under_way};
use crate::{DEFAULT_NAME, TABLE_RETENTION_MS, reported_options};
use std::collections::{BTreeMap, BTreeSet};
use undb_proto::v1::{self, Role, StoreState, TableState};
use undb_spec::{Object, PartitioningType, StoreCluster, Table};

/// Leaves room for an id in a name.
const NAME_KEPT_MAX: usize = 40;
const HASH_SHARDS_MAX: usize = 1024;

/// What is known beside the claims.
pub(super) struct Known<'a> {
    sources: &'a Sources,
    stores: BTreeMap<u64, &'a v1::StoreRecord>,
    answers: BTreeSet<u64>,
    /// By replica.
    options: BTreeMap<u64, &'a v1::TableOptions>,
    /// By table.
    newest: BTreeMap<u64, NewestOptions<'a>>,
    /// By table, if any of its replicas has recorded it.
    hash_tags: BTreeMap<u64, bool>,
    /// The backup has seen all ids below it.
    kept_next_id: u64,
    clock_ms: u64,
}

/// The replica of a table that has applied the latest options.
#[derive(Clone, Copy)]
struct NewestOptions<'a> {
    revision: u64,
    store_id: u64,
    options: &'a v1::TableOptions,
    /// A store of an older version does not report this, so its role in a link is unknown.
    reported: Option<&'a v1::ReportedOptions>,
}

/// A table on its way back.
struct Draft {
    table: v1::TableRecord,
    /// Why a person should look at it.
    reviews: Vec<String>,
    is_unknown: bool,
    is_dropped: bool,
    /// No source records whether the table uses hash tags.
    lacks_key_layout: bool,
}

impl<'a> Known<'a> {
    pub fn new(
        sources: &'a Sources,
        stocks: &[&'a v1::Stock],
        stores: &'a [v1::StoreRecord],
        kept_next_id: u64,
    ) -> Self {
        let (mut options, mut newest, mut hash_tags) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        for (stock, replica) in stocks.iter().flat_map(|stock| stock.replicas.iter().map(move |r| (stock, r)))
        {
            let (Some(report), Some(own)) = (&replica.report, &replica.options) else { continue };
            options.insert(report.replica_id, own);
            let table_id = report.shard.as_ref().map_or(0, |shard| shard.table_id);
            hash_tags.extend(replica.hash_tags.map(|uses_tags| (table_id, uses_tags)));
            let revision = super::highest([report.options_revision].into_iter());
            let said = NewestOptions {
                revision,
                store_id: stock.store_id,
                options: own,
                reported: report.options.as_ref(),
            };
            let known = newest.entry(table_id).or_insert(said);
            if (said.revision, said.reported.is_some()) > (known.revision, known.reported.is_some()) {
                *known = said;
            }
        }
        Self {
            sources,
            stores: stores.iter().map(|store| (store.store_id, store)).collect(),
            answers: stocks.iter().map(|stock| stock.store_id).collect(),
            options,
            newest,
            hash_tags,
            kept_next_id,
            clock_ms: stocks.iter().map(|stock| stock.clock_ms).max().unwrap_or(0),
        }
    }

    /// `kept`: those of the backup. `names` are taken by other tables. Holes take their ids from `next_id`.
    pub fn tables(
        &self,
        kept: Vec<v1::TableRecord>,
        mut names: BTreeSet<String>,
        mut claims: Claims,
        next_id: &mut u64,
        findings: &mut Vec<v1::Finding>,
    ) -> (Vec<v1::TableRecord>, Vec<v1::ShardRecord>) {
        let mut kept: BTreeMap<u64, v1::TableRecord> = kept.into_iter().map(|t| (t.table_id, t)).collect();
        let ids: BTreeSet<u64> = kept.keys().chain(claims.keys()).copied().collect();
        let (mut tables, mut shards) = (Vec::new(), Vec::new());
        // The latest first: it was made when its name was free.
        for id in ids.into_iter().rev() {
            let claims = claims.remove(&id).unwrap_or_default();
            let Some(mut draft) = self.draft(id, kept.remove(&id), &claims, findings) else { continue };
            draft.take_name(&mut names);
            self.ask_for_key_layout(&mut draft, findings);
            self.adopt_options(&mut draft, findings);
            self.follow_replicas(&mut draft, &claims);
            self.bring_up_to_date(&mut draft, &claims, findings);
            let mut table = draft.finish(claims.len(), findings);
            shards.extend(self.shards(&mut table, &claims, next_id, findings));
            tables.push(table);
        }
        (tables, shards)
    }

    fn draft(
        &self,
        table_id: u64,
        kept: Option<v1::TableRecord>,
        claims: &[Claim],
        findings: &mut Vec<v1::Finding>,
    ) -> Option<Draft> {
        let is_held = claims.iter().any(|claim| !claim.holders.is_empty());
        if let Some(table) = kept {
            let is_gone = table.purging && !is_held;
            return (!is_gone).then(|| Draft {
                table,
                reviews: Vec::new(),
                is_unknown: false,
                is_dropped: false,
                lacks_key_layout: false,
            });
        }
        let members = || claims.iter().flat_map(|claim| &claim.shard.replicas);
        let left_over = self.sources.backup.iter().flat_map(|backup| &backup.left_over.tables);
        let left_over = left_over.into_iter().find(|table| table.table_id == table_id).cloned();
        // The backup has seen its replicas placed, and then has seen it go.
        let is_dropped = left_over.is_none() && members().any(|r| r.replica_id < self.kept_next_id);
        let lacks_key_layout = left_over.is_none() && self.uses_hash_tags(table_id).is_none();
        let table = left_over.unwrap_or_else(|| self.as_stores_have_it(table_id, claims));
        if !is_held && (is_dropped || !members().any(|r| self.is_missing(r.store_id))) {
            let message = format!(
                "table {} is known only to a router or to cluster control, and no store has it",
                table.name
            );
            findings.push(v1::Finding { table: table.name, ..finding("Ignored", message) });
            return None;
        }
        let why = match is_dropped {
            true => "it was dropped, but stores still have replicas of it; delete it unless you need it",
            false => "the cold backup does not have it; check its spec, and set its quota again",
        };
        Some(Draft { table, reviews: vec![why.into()], is_unknown: true, is_dropped, lacks_key_layout })
    }

    fn is_missing(&self, store_id: u64) -> bool {
        let is_removed = self.stores.get(&store_id).is_some_and(|s| s.state() == StoreState::StoreRemoved);
        !is_removed && !self.answers.contains(&store_id)
    }

    fn as_stores_have_it(&self, table_id: u64, claims: &[Claim]) -> v1::TableRecord {
        let route = self.sources.routes().find(|route| route.table_id == table_id);
        let routed = route.map(|route| v1::TableOptions {
            name: route.name.clone(),
            partitioning: route.partitioning,
            engine: undb_spec::EngineType::default().as_str().into(),
            threshold_bytes: undb_spec::SeparationSpec::default().threshold.0,
            ..Default::default()
        });
        let newest = self.newest.get(&table_id);
        let options = newest.map(|newest| newest.options.clone()).or(routed).unwrap_or_default();
        let store = newest.and_then(|newest| self.stores.get(&newest.store_id));
        let mut copies: Vec<u32> = claims.iter().map(voters).collect();
        copies.sort_unstable();
        // Odd; rather one copy too many.
        let replication = copies.get(copies.len() / 2).copied().unwrap_or(0) | 1;
        v1::TableRecord {
            table_id,
            name: options.name.clone(),
            created_at_ms: self.sources.now_ms,
            replication,
            min_available: replication / 2 + 1,
            partitioning: options.partitioning,
            store_cluster: store.map_or(DEFAULT_NAME, |store| &store.store_cluster[..]).into(),
            hash_tags: self.uses_hash_tags(table_id) == Some(true),
            // A route does not say why splits are blocked, so a policy of `Never` also comes back as a hold.
            has_split_hold: route.is_some_and(|route| route.splits_blocked),
            options: Some(options),
            ..Default::default()
        }
    }

    fn uses_hash_tags(&self, table_id: u64) -> Option<bool> {
        let route = self.sources.routes().find(|route| route.table_id == table_id);
        route
            .map(|route| route.hash_tags || route.key_conversion != 0)
            .or(self.hash_tags.get(&table_id).copied())
    }

    /// An administrator must either name the table as one without hash tags, or confirm the finding.
    fn ask_for_key_layout(&self, draft: &mut Draft, findings: &mut Vec<v1::Finding>) {
        let table = &mut draft.table;
        if !draft.lacks_key_layout || self.sources.without_hash_tags.contains(&table.name) {
            return;
        }
        table.hash_tags = true;
        let message = format!(
            "no source records whether table {0} uses Redis hash tags; if the first release created it, add \
             `--without-hash-tags {0}`, or proxies will not find its keys that contain a {{tag}}",
            table.name
        );
        findings.push(v1::Finding { table: table.name.clone(), ..finding(UNKNOWN_KEY_LAYOUT, message) });
    }

    fn adopt_options(&self, draft: &mut Draft, findings: &mut Vec<v1::Finding>) {
        let Draft { table, reviews, .. } = draft;
        let newer =
            self.newest.get(&table.table_id).filter(|newest| newest.revision > table.options_revision);
        let Some(newer) = newer else { return };
        let ((old_ttl_ms, old_retention_ms), old_role) = (mutable_options(table), role_of(table));
        let v1::TableOptions { ttl_ms, change_retention_ms, restore_fence, .. } = *newer.options;
        let (revision, link) = match newer.reported {
            Some(reported) => (newer.revision, reported.link),
            None if change_retention_ms == 0 => (newer.revision, None),
            // With the old revision, changes are refused until the planner has adopted the role.
            None => {
                reviews
                    .push("its TTL, retention and link cannot change until its stores are upgraded".into());
                (table.options_revision, old_role)
            }
        };
        reported_options::adopt(
            table,
            revision,
            &v1::ReportedOptions { ttl_ms, change_retention_ms, link, restore_fence },
        );
        if change_retention_ms != old_retention_ms {
            reviews.push(format!(
                "stores have a newer retention of changes, of {} s",
                change_retention_ms / 1000
            ));
        }
        if ttl_ms != old_ttl_ms {
            reviews.push(format!("stores have a newer TTL, of {} s", ttl_ms / 1000));
        }
        match reported_options::lost_link(table) {
            Some(message) => {
                findings.push(v1::Finding { table: table.name.clone(), ..finding("LostLink", message) })
            }
            None if link != old_role => reviews.push("stores have a newer role in its link".into()),
            None => {}
        }
    }

    /// Detects a move that the record does not know, so that repairs do not use a StoreCluster which the table has left.
    fn follow_replicas(&self, draft: &mut Draft, claims: &[Claim]) {
        let table = &mut draft.table;
        let (pieces, _) = lay_out(claims);
        let served = pieces.iter().filter_map(|piece| piece.claim.filter(|_| piece.is_served));
        let voters =
            served.flat_map(|claim| &claim.shard.replicas).filter(|replica| replica.role() == Role::Voter);
        let locate = |replica: &v1::Replica| {
            Some((
                &self.stores.get(&replica.store_id)?.store_cluster[..],
                *self.options.get(&replica.replica_id)?,
            ))
        };
        let mut found: BTreeMap<&str, &v1::TableOptions> = voters.filter_map(locate).collect();
        let mut is_partial = found.remove(&table.store_cluster[..]).is_some();
        if let Some(from) = under_way(table).and_then(|migration| migration.from.as_ref()) {
            is_partial |= found.remove(&from.store_cluster[..]).is_some();
        }
        // A StoreCluster that has never had stores can share those of the default one.
        if self.stores.values().all(|store| store.store_cluster != table.store_cluster) {
            found.remove(DEFAULT_NAME);
        }
        let Some((name, options)) = found.pop_first() else { return };
        if is_partial || !found.is_empty() || under_way(table).is_some() {
            return draft.reviews.push(format!(
                "it belongs to StoreCluster {}, but has replicas in {name}; repeat the move that was under way",
                table.store_cluster
            ));
        }
        draft.reviews.push(format!("it has moved from StoreCluster {} to {name}", table.store_cluster));
        (table.store_cluster, table.first_class) = (name.into(), None);
        let known = table.options.get_or_insert_default();
        (known.engine, known.threshold_bytes) = (options.engine.clone(), options.threshold_bytes);
    }

    /// IMPORTANT: the row may be older than what people have done. Nothing goes on that cannot be undone.
    fn bring_up_to_date(&self, draft: &mut Draft, claims: &[Claim], findings: &mut Vec<v1::Finding>) {
        let table = &mut draft.table;
        if table.state() == TableState::TableDeleted {
            (table.deleted_at_ms, table.deleted_clock_ms) = (self.sources.now_ms, self.clock_ms);
            (table.purge_after_ms, table.purging) = (self.sources.now_ms + TABLE_RETENTION_MS, false);
            let message = format!(
                "table {0} is deleted, and is retained for 7 days from now; `undb undelete table {0}` \
                 restores it",
                table.name
            );
            findings.push(v1::Finding { table: table.name.clone(), ..finding("DeletedTable", message) });
        } else {
            // Else routers would take its route away from clients that are being served.
            table.set_state(TableState::TableReady);
        }
        table.condition.clear();
        let held = claims.iter().filter(|claim| claim.weight == Weight::Sure && !claim.holders.is_empty());
        // The most that any has: a factor that is too low takes copies away, also in a frozen cluster. An even number is
        // that of a replica on its way.
        let copies = held.map(voters).filter(|copies| copies % 2 == 1 && *copies > table.replication).max();
        if let Some(copies) = copies.filter(|_| under_way(table).is_none()) {
            draft
                .reviews
                .push(format!("some of its shards have {copies} replicas, not {}", table.replication));
            (table.replication, table.min_available) = (copies, copies / 2 + 1);
        }
        if let Some(migration) = table.migrations.last_mut().filter(|migration| is_under_way(migration)) {
            migration.halted = "metadata was rebuilt; resume the move if it is still wanted".into();
            draft
                .reviews
                .push(format!("its move {} is halted until an administrator resumes it", migration.name));
        }
    }

    fn shards(
        &self,
        table: &mut v1::TableRecord,
        claims: &[Claim],
        next_id: &mut u64,
        findings: &mut Vec<v1::Finding>,
    ) -> Vec<v1::ShardRecord> {
        let (pieces, ended) = lay_out(claims);
        let mut found: Vec<v1::Finding> = ended.into_iter().filter_map(overlap).collect();
        let mut records = Vec::new();
        for piece in pieces {
            let Some(claim) = piece.claim.filter(|_| piece.is_served) else {
                found.push(hole_finding(&piece, *next_id));
                records.push(hole(table.table_id, *next_id, piece.range));
                *next_id += 1;
                continue;
            };
            found.extend(no_quorum(claim));
            let shard = v1::Shard { range: Some(piece.range.into()), ..claim.shard.clone() };
            let classes = shard.replicas.iter().filter_map(|replica| self.class(table, replica)).collect();
            records.push(v1::ShardRecord { shard: Some(shard), classes, ..Default::default() });
        }
        if table.first_class.is_none() && records.iter().any(|record| !record.classes.is_empty()) {
            table.first_class = Some(class_now(table));
        }
        findings.extend(found.into_iter().map(|found| v1::Finding { table: table.name.clone(), ..found }));
        records
    }

    /// What a replica was made as, unless that is the table's first class.
    fn class(&self, table: &v1::TableRecord, replica: &v1::Replica) -> Option<v1::ReplicaClass> {
        let now = class_now(table);
        let first = table.first_class.clone().unwrap_or_else(|| now.clone());
        let store_cluster = self.stores.get(&replica.store_id)?.store_cluster.clone();
        let options = self.options.get(&replica.replica_id);
        let fits = |class: &v1::ReplicaClass| {
            options.is_none_or(|o| o.engine == class.engine && o.threshold_bytes == class.threshold_bytes)
        };
        let class = match (fits(&now), fits(&first)) {
            (true, true) if store_cluster == now.store_cluster => now,
            (_, true) => return None,
            (true, false) => now,
            (false, false) => {
                let v1::TableOptions { engine, threshold_bytes, .. } = (*options?).clone();
                v1::ReplicaClass { store_id: 0, store_cluster, engine, threshold_bytes }
            }
        };
        (class != first).then_some(v1::ReplicaClass { store_id: replica.store_id, ..class })
    }
}

impl Draft {
    fn take_name(&mut self, taken: &mut BTreeSet<String>) {
        let table = &mut self.table;
        let is_deleted = table.state() == TableState::TableDeleted;
        if is_deleted || !self.is_dropped && !table.name.is_empty() && taken.insert(table.name.clone()) {
            return;
        }
        if !self.is_dropped {
            self.reviews.push(format!("a newer table uses its name `{}`", table.name));
        }
        let stem: String = table.name.chars().take(NAME_KEPT_MAX).collect();
        table.name = format!("{}-{}", if stem.is_empty() { "table" } else { &stem }, table.table_id);
        table.options.get_or_insert_default().name = table.name.clone();
        taken.insert(table.name.clone());
    }

    /// The spec follows the record, and says why.
    fn finish(self, shards: usize, findings: &mut Vec<v1::Finding>) -> v1::TableRecord {
        let (mut record, why) = (self.table, self.reviews.join("; "));
        if why.is_empty() {
            return record;
        }
        let mut table = match undb_spec::parse_stored(&record.spec_json) {
            Ok(Object::Table(table)) => table,
            _ => Table::new(Table::KIND, &record.name, Default::default()),
        };
        let spec = &mut table.spec;
        if record.partitioning() == v1::Partitioning::Hash && spec.partitioning.kind != PartitioningType::Hash
        {
            spec.partitioning.kind = PartitioningType::Hash;
            spec.partitioning.shards = Some(shards.clamp(1, HASH_SHARDS_MAX) as u32);
        }
        if spec.replication.factor != record.replication {
            (spec.replication.factor, spec.replication.min_available) = (record.replication, None);
        }
        spec.store_cluster = record.store_cluster.clone();
        reported_options::write_spec(&record, spec);
        table.metadata.name = record.name.clone();
        table.metadata.annotations.insert(REVIEW.into(), why.clone());
        record.spec_json = Object::Table(table).to_json();
        let kind = if self.is_unknown { "UnknownTable" } else { "ChangedTable" };
        let message = format!("table {} is restored for review: {why}", record.name);
        findings.push(v1::Finding { table: record.name.clone(), ..finding(kind, message) });
        record
    }
}

fn voters(claim: &Claim) -> u32 {
    claim.shard.replicas.iter().filter(|r| r.role() == Role::Voter).count() as u32
}

fn about(claim: &Claim, kind: &str, message: String) -> v1::Finding {
    let (shard_id, range) = (claim.shard.shard_id, Some(keys_of(&claim.shard).into()));
    v1::Finding { shard_id, range, store_ids: claim.holders.clone(), ..finding(kind, message) }
}

/// None of what no store has.
fn overlap(claim: &Claim) -> Option<v1::Finding> {
    let (id, holders) = (claim.shard.shard_id, &claim.holders);
    let why = match claim.weight {
        Weight::Unborn => "was created for a split that did not happen",
        Weight::Memberless | Weight::Sure => "has keys that belong to a newer shard",
    };
    let message = format!(
        "shard {id} {why}; it serves nothing, and stays on stores {holders:?} until you run `undb delete shard {id} --now`"
    );
    (!holders.is_empty()).then(|| about(claim, "Overlap", message))
}

fn no_quorum(claim: &Claim) -> Option<v1::Finding> {
    let voters = claim.shard.replicas.iter().filter(|r| r.role() == Role::Voter).map(|r| r.store_id);
    let (id, holders, voters) = (claim.shard.shard_id, &claim.holders, Vec::from_iter(voters));
    let message = match claim.weight {
        Weight::Sure => format!(
            "shard {id} has its voters on stores {voters:?}, and only {holders:?} have a replica; it serves when a \
             majority is back"
        ),
        Weight::Unborn | Weight::Memberless => {
            format!("the replicas of shard {id} on stores {holders:?} are corrupted or uninitialized")
        }
    };
    (!claim.has_quorum).then(|| about(claim, "NoQuorum", message))
}

fn hole_finding(piece: &Piece<'_>, shard_id: u64) -> v1::Finding {
    let remembered = piece.claim.filter(|claim| claim.holders.is_empty()).map(|claim| &claim.shard);
    let store_ids: Vec<u64> =
        remembered.iter().flat_map(|shard| &shard.replicas).map(|r| r.store_id).collect();
    let hint =
        remembered.map(|s| format!("; they were last known as shard {} on stores {store_ids:?}", s.shard_id));
    let message = format!("no reachable store has these keys{}", hint.unwrap_or_default());
    v1::Finding { shard_id, range: Some(piece.range.clone().into()), store_ids, ..finding(HOLE, message) }
}

/// Those that stores and tables name, and the backup does not have.
pub(super) fn add_store_clusters(image: &mut v1::MetaImage, findings: &mut Vec<v1::Finding>) {
    let stores = image.stores.iter().filter(|store| store.state() != StoreState::StoreRemoved);
    let named = stores.map(|store| &store.store_cluster).chain(image.tables.iter().map(|t| &t.store_cluster));
    let mut named: BTreeSet<String> = named.cloned().collect();
    image.store_clusters.iter().for_each(|kept| _ = named.remove(&kept.name));
    for name in named {
        let mut spec: undb_spec::StoreClusterSpec = serde_json::from_str("{}").unwrap_or_default();
        spec.replicas = image.stores.iter().filter(|store| store.store_cluster == name).count().max(1) as u32;
        let table = image.tables.iter().find(|table| table.store_cluster == name);
        if let Some(options) = table.and_then(|table| table.options.as_ref()) {
            spec.engine.kind = serde_json::from_value(options.engine.clone().into()).unwrap_or_default();
            spec.engine.separation.threshold = undb_spec::ByteSize(options.threshold_bytes);
        }
        let mut class = StoreCluster::new(StoreCluster::KIND, &name, spec);
        if table.is_none() {
            class
                .metadata
                .annotations
                .insert(REVIEW.into(), "its engine could not be determined from any table".into());
        }
        let spec_json = Object::StoreCluster(class).to_json();
        let message = format!("the cold backup does not have StoreCluster {name}; apply it again");
        findings.push(finding("UnknownStoreCluster", message));
        image.store_clusters.push(v1::StoreClusterRecord { name, spec_json, revision: 0 });
    }
}
