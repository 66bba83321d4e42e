//! From what a user wrote to the records of a table, and to the changes of one that exists.

use super::shared::{Control, again};
use bytes::Bytes;
use undb_meta::State;
use undb_meta::plan::first_shards;
use undb_proto::v1::{self, ErrorCode, meta_command::Op};
use undb_proto::wire_error;
use undb_spec::{Object, PartitioningType, SplitPolicy, StoreCluster, Table};
use undb_types::{hash_split_points, split_point};

const SHARDS_PER_TABLE_MAX: usize = 4096;
const UNSPLITTABLE_SHARDS: u32 = 8;

impl Control {
    /// Creates a table, or finds it created: idempotent by name and spec.
    pub(super) async fn create_table(&self, epoch: u64, table: &Table) -> Result<v1::TableRecord, v1::Error> {
        self.create_fenced_table(epoch, table, 0).await
    }

    /// Creates a table that only the restore with the token `fence` may use, unless the token is 0.
    pub(super) async fn create_fenced_table(
        &self,
        epoch: u64,
        table: &Table,
        fence: u64,
    ) -> Result<v1::TableRecord, v1::Error> {
        let table = &self.with_initial_shards(table)?;
        let mut record = self.first_record(table)?;
        record.options.get_or_insert_default().restore_fence = fence;
        if self.awaits_stores() {
            return Err(again(
                "cluster control has just started, and not every store has reported yet; try again",
            ));
        }
        let points = split_points(table);
        let count = u32::try_from(points.len() + 2).unwrap_or(u32::MAX);
        let op = Op::AllocateIds(v1::AllocateIds { count });
        let first_id = self.0.meta.propose(epoch, op).await.map_err(v1::Error::from)?.first_id;
        let record = v1::TableRecord { table_id: first_id, ..record };
        let shards = first_shards(first_id, first_id + 1, &points);
        let op = Op::CreateTable(v1::CreateTable { table: Some(record), shards });
        let result = self.0.meta.propose(epoch, op).await.map_err(v1::Error::from)?;
        self.0.reports.stirred.notify_one();
        result.table.ok_or_else(|| wire_error(ErrorCode::Internal, "metadata did not create the table"))
    }

    /// Returns a new table with the number of its shards in its spec, because the default depends on the cluster.
    pub(super) fn with_initial_shards(&self, table: &Table) -> Result<Table, v1::Error> {
        let (state, sizes, mut table) = (self.0.meta.state(), &self.0.settings.sizes, table.clone());
        let can_split = table.spec.split_policy != Some(SplitPolicy::Never)
            && engine_in(&state, &table.spec.store_cluster)?.kind != undb_spec::EngineType::Sled
            && (sizes.split_bytes > 0 || sizes.split_requests_per_s > 0);
        // Until the upgrade is finalized, a rollback would reject a manifest that omits the number.
        if table.spec.partitioning.kind == PartitioningType::Hash
            && state.cluster().level >= undb_types::FORMAT_LEVEL
        {
            table.spec.partitioning.shards.get_or_insert(if can_split { 1 } else { UNSPLITTABLE_SHARDS });
        }
        Ok(table)
    }

    /// The record of a table that does not exist yet, without its id.
    pub(super) fn first_record(&self, table: &Table) -> Result<v1::TableRecord, v1::Error> {
        let spec = &table.spec;
        let state = self.0.meta.state();
        let engine = engine_in(&state, &spec.store_cluster)?;
        let shards = split_points(table).len() + 1;
        if shards > SHARDS_PER_TABLE_MAX {
            let message = format!("spec.partitioning: at most {SHARDS_PER_TABLE_MAX} shards are possible");
            return Err(wire_error(ErrorCode::InvalidArgument, message));
        }
        let partitioning = match spec.partitioning.kind {
            PartitioningType::Range => v1::Partitioning::Range,
            PartitioningType::Hash => v1::Partitioning::Hash,
        } as i32;
        let record = v1::TableRecord {
            name: table.name().into(),
            spec_json: Object::Table(table.clone()).to_json(),
            replication: spec.replication.factor,
            min_available: spec.replication.min_available(),
            partitioning,
            store_cluster: spec.store_cluster.clone(),
            hash_tags: spec.literal_keys != Some(true),
            split_policy: split_policy(table).into(),
            options: Some(v1::TableOptions {
                name: table.name().into(),
                ttl_ms: spec.ttl_seconds.saturating_mul(1000),
                engine: engine.kind.as_str().into(),
                threshold_bytes: engine.separation.threshold.0,
                partitioning,
                change_retention_ms: spec.change_retention_ms(),
                restore_fence: 0,
            }),
            ..Default::default()
        };
        // Metadata decides. This check refuses a dry run too, and spends no ids on a table that cannot be created.
        state.check_tenant_limits(&record, shards as u64)?;
        Ok(record)
    }

    /// Refuses to send a table's shards new options while they may have a role that restored metadata does not know.
    pub(super) fn confirm_options(&self, table_id: u64) -> Result<(), v1::Error> {
        let (is_starting, state) = (self.awaits_stores(), self.0.meta.state());
        let Some(table) = state.table(table_id) else { return Ok(()) };
        self.view(&state, |view| view.confirm_options(table, is_starting))
            .map_err(|why| again(&format!("table {} cannot be changed yet: {why}", table.name)))
    }
}

/// Returns true if replicas must be moved, created or removed, or be told of this Table.
pub(super) fn reaches_replicas(known: &v1::TableRecord, table: &Table) -> bool {
    let wanted = with_spec(known, table);
    table.spec.store_cluster != known.store_cluster
        || wanted.options != known.options
        || wanted.replication != known.replication
}

/// Refuses a spec that contradicts the naming of an existing table. The record decides, because the stored spec lacks the field
/// if the first release created the table, or if the metadata was rebuilt from the stores.
pub(super) fn check_key_naming(known: &v1::TableRecord, table: &Table) -> Result<(), v1::Error> {
    let is_literal = !known.hash_tags;
    // The field has no effect once a table stores, or is about to store, every key under its name.
    let has_begun = known.format.as_ref().is_some_and(|format| format.level >= undb_types::FORMAT_LEVEL);
    if has_begun || table.spec.literal_keys.is_none_or(|wanted| wanted == is_literal) {
        return Ok(());
    }
    let message = format!(
        "spec.literalKeys: cannot be changed from {is_literal} to {}; omit the field, because every table stores keys \
         under their names once the upgrade is finalized",
        !is_literal
    );
    Err(wire_error(ErrorCode::InvalidArgument, message))
}

/// The record with all of a Table but its StoreCluster.
pub(super) fn with_spec(known: &v1::TableRecord, table: &Table) -> v1::TableRecord {
    let (replication, ttl_ms) = (&table.spec.replication, table.spec.ttl_seconds.saturating_mul(1000));
    let (change_retention_ms, mut stored) = (table.spec.change_retention_ms(), table.clone());
    if let Ok(Object::Table(old)) = undb_spec::parse_stored(&known.spec_json) {
        stored.spec.partitioning.shards = stored.spec.partitioning.shards.or(old.spec.partitioning.shards);
    }
    v1::TableRecord {
        spec_json: Object::Table(stored).to_json(),
        replication: replication.factor,
        min_available: replication.min_available(),
        split_policy: split_policy(table).into(),
        options: known.options.clone().map(|options| v1::TableOptions {
            ttl_ms,
            change_retention_ms,
            ..options
        }),
        ..known.clone()
    }
}

fn split_policy(table: &Table) -> v1::SplitPolicy {
    match table.spec.split_policy.unwrap_or_default() {
        SplitPolicy::UnlessHeld => v1::SplitPolicy::UnlessHeld,
        SplitPolicy::Never => v1::SplitPolicy::Never,
        SplitPolicy::Always => v1::SplitPolicy::Always,
    }
}

/// The engine of the StoreCluster that a Table names.
pub(super) fn engine_in(state: &State, name: &str) -> Result<undb_spec::EngineSpec, v1::Error> {
    let Some(record) = state.store_cluster(name) else {
        let known: Vec<&str> = state.store_clusters().map(|s| &s.name[..]).collect();
        let message = format!(
            "spec.storeCluster: there is no StoreCluster `{name}`; apply it first, or name one of: {}",
            known.join(", ")
        );
        return Err(wire_error(ErrorCode::NotFound, message));
    };
    match parse_stored(&record.spec_json)? {
        Object::StoreCluster(StoreCluster { spec, .. }) => Ok(spec.engine),
        _ => Err(wire_error(ErrorCode::Internal, "a StoreCluster record contains an object of another kind")),
    }
}

/// What metadata keeps was checked when it was applied; a newer build may have written it.
pub(super) fn parse_stored(json: &str) -> Result<Object, v1::Error> {
    undb_spec::parse_stored(json)
        .map_err(|e| wire_error(ErrorCode::Internal, format!("this version cannot read a stored spec: {e}")))
}

/// Ascending, without the empty one.
fn split_points(table: &Table) -> Vec<Bytes> {
    let partitioning = &table.spec.partitioning;
    match partitioning.kind {
        PartitioningType::Hash => hash_split_points(partitioning.shard_count()),
        PartitioningType::Range => {
            let mut points: Vec<Bytes> =
                partitioning.split_keys.iter().map(|k| split_point(k.as_bytes())).collect();
            points.sort();
            points.dedup();
            points.retain(|p| !p.is_empty());
            points
        }
    }
}
