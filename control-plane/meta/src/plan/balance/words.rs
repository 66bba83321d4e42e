//! What balance says of itself, in logs and in `undb explain`.

use super::memory::load_of;
use crate::plan::View;
use crate::roll_group;
use crate::state::shard_of;
use undb_proto::v1::{self, MoveCause};
use undb_types::counted;

/// Why a replica goes from one store to the other, with the figures of then.
pub fn move_reason(why: &v1::MoveWhy, from: u64, to: u64) -> String {
    let (here, there) = (why.from_amount, why.to_amount);
    match why.cause() {
        MoveCause::Bytes => format!(
            "store {from} holds {}, store {to} holds {}; this shard holds {}",
            size(here),
            size(there),
            size(why.bytes)
        ),
        MoveCause::Exchange => format!(
            "store {to} holds {}, store {from} holds {}; this shard is exchanged for a larger one",
            size(there),
            size(here)
        ),
        MoveCause::Replicas => format!("store {from} holds {here} replicas, store {to} holds {there}"),
        MoveCause::Table => {
            format!("store {from} holds {here} replicas of this table, store {to} holds {there}")
        }
        MoveCause::Load => format!(
            "its leader must leave an overloaded store; store {from} already serves {here} requests per \
             second, store {to} serves {there}"
        ),
        MoveCause::Zone => {
            format!(
                "{here} of its replicas are in the zone of store {from}, {there} in the zone of store {to}"
            )
        }
        MoveCause::RollGroup => format!(
            "{here} of its replicas are in the roll group of store {from}, {there} in the roll group of \
             store {to}"
        ),
        MoveCause::Unspecified => "for a reason that this version does not know".into(),
    }
}

/// What a store has, beside the others of its StoreCluster, and what keeps that as it is.
pub fn balance_of_store(view: &View<'_>, store: &v1::StoreRecord) -> Vec<String> {
    let (id, class) = (store.store_id, &store.store_cluster[..]);
    let mut lines = vec![format!("restarts with {}", roll_group(view.state, id))];
    let (pools, classes) = (view.pools(), view.leader_classes(|id| view.led_count(id)));
    let (Some(pool), Some(means), Some(seen)) = (pools.get(class), classes.get(class), view.fresh(id)) else {
        return lines;
    };
    lines.push(format!(
        "balance: {} (mean {}), {} (mean {:.1}), {} (mean {:.1}), {} requests per second \
         (mean {:.0})",
        size(seen.stats.live_bytes),
        size(pool.bytes_mean as u64),
        counted(view.state.replica_count(id), "replica"),
        pool.replicas_mean,
        counted(view.led_count(id), "leader"),
        means.led_mean,
        seen.stats.load_per_s,
        means.load_mean
    ));
    let lease = || {
        pool.lease.map(|lease| format!("disruption lease {} of {} is active", lease.lease_id, lease.holder))
    };
    let left_out = || {
        pool.place_of(id).is_none().then(|| {
            format!(
                "it {}",
                view.refuses(id)
                    .unwrap_or("has just come back, or has had trouble with its disk or its links")
            )
        })
    };
    lines.extend(
        view.why_replicas_stay()
            .or_else(lease)
            .or_else(left_out)
            .map(|why| format!("balance: no replicas are being rebalanced now: {why}")),
    );
    for found in view.state.replica_moves().filter(|m| [m.from_store_id, m.to_store_id].contains(&id)) {
        let (shard_id, from, to) = (found.shard_id, found.from_store_id, found.to_store_id);
        let line = |why| {
            format!(
                "balance: shard {shard_id} is moving from store {from} to store {to}: {}",
                move_reason(&why, from, to)
            )
        };
        lines.extend(found.why.map(line));
    }
    lines
}

/// What a shard weighs, why it moves or has moved, and for how long it rests.
pub fn balance_of_shard(view: &View<'_>, record: &v1::ShardRecord) -> Vec<String> {
    let shard = shard_of(record);
    let id = shard.shard_id;
    let mut lines = Vec::new();
    if let Some(leader) = view.leader(id) {
        lines.push(format!(
            "balance: {}, {} requests per second",
            size(leader.report.live_bytes),
            load_of(leader.report)
        ));
    }
    if let Some((found, why)) = view.state.replica_move(id).and_then(|found| Some((found, found.why?))) {
        lines.push(format!(
            "balance: it moves because {}",
            move_reason(&why, found.from_store_id, found.to_store_id)
        ));
    }
    if let Some((ago_ms, reason)) = view.last_transfer(id).filter(|(_, reason)| !reason.is_empty()) {
        lines.push(format!("balance: its leader was last moved {} s ago: {reason}", ago_ms / 1000));
    }
    let rests = shard.replicas.iter().map(|r| (view.replica_rest_ms(record, r.store_id), r.store_id));
    if let Some((rest_ms, store_id)) = rests.max().filter(|(rest_ms, _)| *rest_ms > 0) {
        lines.push(format!(
            "balance: its replica on store {store_id} is new, and stays for {} s at least",
            rest_ms.div_ceil(1000)
        ));
    }
    lines
}

/// Formats a size such as `1.5 GiB`.
pub fn size(bytes: u64) -> String {
    match bytes {
        ..0x10_0000 => format!("{} KiB", bytes >> 10),
        0x10_0000..0x4000_0000 => format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20)),
        _ => format!("{:.1} GiB", bytes as f64 / f64::from(1 << 30)),
    }
}
