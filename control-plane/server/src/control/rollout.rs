//! The waves of a roll, for `undb rollout plan` and the operator. From metadata alone: no store is asked.

use super::gate::blocking_shard;
use super::shared::{Control, no_store};
use std::collections::{BTreeMap, BTreeSet};
use undb_meta::destruction::is_superseded;
use undb_meta::gate::{Roll, Wave, waves};
use undb_meta::{State, roll_group};
use undb_proto::v1::{self, ErrorCode, StoreState};
use undb_proto::wire_error;

impl Control {
    pub(super) fn rollout(
        &self,
        request: &v1::PlanRolloutRequest,
    ) -> Result<v1::PlanRolloutResponse, v1::Error> {
        self.owned().map_err(|(error, _)| error)?;
        let state = self.0.meta.state();
        let stores = stores_of(&state, request)?;
        let wave_len_max = match request.wave_stores_max {
            0 => stores.len() * request.wave_percent_max.min(100) as usize / 100,
            count => count as usize,
        };
        let roll = Roll { stores, wave_len_max: wave_len_max.max(1), is_one_first: request.one_first };
        let planned = waves(&state, &roll);
        let wave = |wave: Wave| {
            let groups: BTreeSet<&String> = wave.stores.iter().filter_map(|id| roll.stores.get(id)).collect();
            v1::Wave {
                groups: groups.into_iter().cloned().collect(),
                shards: wave.shards as u64,
                stores: wave.stores,
            }
        };
        let stuck = |(store_id, shard)| v1::StuckStore { store_id, shard: Some(blocking_shard(shard)) };
        Ok(v1::PlanRolloutResponse {
            waves: planned.waves.into_iter().map(wave).collect(),
            stuck: planned.stuck.into_iter().map(stuck).collect(),
            wave_stores_max: u32::try_from(roll.wave_len_max).unwrap_or(u32::MAX),
            error: None,
        })
    }
}

/// The stores that are meant, each with its group.
fn stores_of(state: &State, request: &v1::PlanRolloutRequest) -> Result<BTreeMap<u64, String>, v1::Error> {
    let is_part = |s: &&v1::StoreRecord| s.state() != StoreState::StoreRemoved && !is_superseded(s);
    let grouped = |s: &v1::StoreRecord| (s.store_id, roll_group(state, s.store_id).to_string());
    if !request.stores.is_empty() {
        let known = |id: &u64| state.store(*id).map(grouped).ok_or_else(|| no_store(*id));
        return request.stores.iter().map(known).collect();
    }
    let name = &request.store_cluster;
    if state.store_cluster(name).is_none() {
        let message = format!("there is no storecluster {name}; `undb get storeclusters` lists them");
        return Err(wire_error(ErrorCode::NotFound, message));
    }
    Ok(state.stores().filter(is_part).filter(|s| s.store_cluster == *name).map(grouped).collect())
}
