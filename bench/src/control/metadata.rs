//! Metadata's state machine without its group, and the state that a simulation begins with.

use super::Size;
use crate::Result;
use bytes::Bytes;
use prost::Message;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::HashSet;
use undb_meta::plan::first_shards;
use undb_meta::{DEFAULT_NAME, Reject, State};
use undb_proto::v1::{self, meta_command::Op};

pub const COPIES: usize = 3;
pub const ZONES: u64 = 5;
/// Tables with more replicas than there are stores cannot have a store for each.
const DRAWS_MAX: usize = 200;

pub struct Metadata {
    pub state: State,
    /// Refused ones too.
    pub proposals: u64,
    /// What watchers are sent, with the revision that it leads to.
    pub changes: Vec<(u64, Bytes)>,
}

impl Metadata {
    /// Tables that are ready, with as many shards each; their replicas lie in different zones, on stores drawn by chance
    /// from the emptier ones.
    pub fn new(size: Size) -> Result<Self> {
        let store = |store_id| v1::StoreRecord {
            store_id,
            uuid: format!("{store_id:032x}"),
            address: format!("store-{store_id}:7400"),
            zone: format!("zone-{}", store_id % ZONES),
            store_cluster: DEFAULT_NAME.into(),
            state: v1::StoreState::StoreUp as i32,
            revision: 1,
            ..Default::default()
        };
        let mut image = v1::MetaImage {
            format_version: undb_meta::FORMAT_VERSION,
            revision: 1,
            stores: (1..=size.stores).map(store).collect(),
            store_clusters: vec![v1::StoreClusterRecord { name: DEFAULT_NAME.into(), ..Default::default() }],
            ..Default::default()
        };
        let points = undb_types::hash_split_points(u32::try_from(size.shards / size.tables)?);
        let mut next_id = size.stores + 1;
        for _ in 0..size.tables {
            image.tables.push(table(next_id));
            image.shards.extend(first_shards(next_id, next_id + 1, &points));
            next_id += points.len() as u64 + 2;
        }
        place(&mut image.shards, size.stores, &mut next_id);
        let (cluster_id, level) = ("simulated".into(), undb_types::LEVEL);
        image.cluster =
            Some(v1::ClusterRecord { cluster_id, incarnation: 1, next_id, level, ..Default::default() });
        Ok(Self { state: State::from_image(image)?, proposals: 0, changes: Vec::new() })
    }

    pub fn propose(
        &mut self,
        now_ms: u64,
        share: Option<v1::Share>,
        op: Op,
    ) -> Result<v1::MetaResult, Reject> {
        self.proposals += 1;
        let control_lease = self.state.control_lease().epoch;
        let applied = self.state.apply(v1::MetaCommand { now_ms, control_lease, share, op: Some(op) })?;
        self.changes.push((applied.revision, applied.change.encode_to_vec().into()));
        Ok(applied.result)
    }
}

fn table(table_id: u64) -> v1::TableRecord {
    v1::TableRecord {
        table_id,
        name: format!("table-{table_id}"),
        state: v1::TableState::TableReady as i32,
        replication: COPIES as u32,
        store_cluster: DEFAULT_NAME.into(),
        options: Some(v1::TableOptions::default()),
        revision: 1,
        ..Default::default()
    }
}

/// Each place of a shard goes round the stores, so that all hold and lead as many. How far it is from the first is drawn anew
/// for each round, so that a store shares its shards with many others. A draw that gives a store two replicas of one table is
/// repeated, because cluster control would rebalance them.
fn place(records: &mut [v1::ShardRecord], stores: u64, next_id: &mut u64) {
    let (mut random, mut taken) = (StdRng::seed_from_u64(1), HashSet::new());
    for round in records.chunks_mut(stores as usize) {
        let places = |distances: [u64; COPIES]| -> HashSet<(u64, u64)> {
            let tables = (0..).zip(round.iter().flat_map(|record| &record.shard).map(|shard| shard.table_id));
            tables
                .flat_map(|(at, table)| distances.map(|distance| (table, (at + distance) % stores)))
                .collect()
        };
        let mut draw = || [0, 1, 3].map(|zone| zone + ZONES * random.random_range(0..stores / ZONES));
        let is_spread = |distances: &[u64; COPIES]| {
            let places = places(*distances);
            places.len() == COPIES * round.len() && places.is_disjoint(&taken)
        };
        let spread = std::iter::repeat_with(&mut draw).take(DRAWS_MAX).find(is_spread);
        let distances = spread.unwrap_or_else(draw);
        taken.extend(places(distances));
        for (at, record) in (0..).zip(round) {
            (record.bootstrapping, record.revision) = (false, 1);
            for distance in distances {
                let (store_id, role) = (1 + (at + distance) % stores, v1::Role::Voter as i32);
                record.shard.get_or_insert_default().replicas.push(v1::Replica {
                    replica_id: *next_id,
                    store_id,
                    role,
                });
                *next_id += 1;
            }
        }
    }
}
