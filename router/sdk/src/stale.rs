//! Reads that allow staleness: what they say on the wire, and which replica is asked first. Pure.

use std::time::Duration;
use undb_proto::v1::{self, kv_request};

use crate::route::{RouteTable, ShardRoute};

/// How new what a read finds must be; see [`crate::Table::reading`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// It sees every write that was acknowledged before it began. Only the leader of a shard answers.
    #[default]
    Linearizable,
    /// It sees every write that was acknowledged at least this long before it began. Any replica answers.
    BoundedStale(Duration),
    /// It sees what some replica has, however old. It is answered even when the shard has no leader.
    Any,
}

impl Consistency {
    /// Says so in a read.
    pub(crate) fn stamp(self, op: &mut kv_request::Op) {
        let said = match self {
            Self::Linearizable => return,
            Self::BoundedStale(bound) => {
                (v1::Consistency::BoundedStale as i32, u32::try_from(bound.as_millis()).unwrap_or(u32::MAX))
            }
            Self::Any => (v1::Consistency::Any as i32, 0),
        };
        match op {
            kv_request::Op::Get(get) => (get.consistency, get.staleness_ms) = said,
            kv_request::Op::Scan(scan) => (scan.consistency, scan.staleness_ms) = said,
            kv_request::Op::Query(query) => (query.consistency, query.staleness_ms) = said,
            kv_request::Op::Write(_)
            | kv_request::Op::GuardedWrite(_)
            | kv_request::Op::Turn(_)
            | kv_request::Op::Commit(_)
            | kv_request::Op::Validate(_)
            | kv_request::Op::Step(_)
            | kv_request::Op::Snapshot(_)
            | kv_request::Op::ChangeBounds(_)
            | kv_request::Op::SiteWrites(_) => {}
        }
    }
}

/// `any`, or a bound in milliseconds.
impl std::str::FromStr for Consistency {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.parse::<u32>() {
            Ok(ms) => Ok(Self::BoundedStale(Duration::from_millis(ms.into()))),
            Err(_) if text.eq_ignore_ascii_case("any") => Ok(Self::Any),
            Err(_) => Err("give the maximum staleness in milliseconds, or `any`".into()),
        }
    }
}

/// One of the voters in `zone`, or of all where it has none; `draw` spreads reads over them.
pub(crate) fn pick_near(
    routes: &RouteTable,
    shard: &ShardRoute,
    zone: &str,
    draw: usize,
    avoid: impl Fn(u64) -> bool,
) -> Option<u64> {
    let voters = shard.replicas.iter().filter(|r| r.role() == v1::Role::Voter).map(|r| r.store_id);
    let usable: Vec<u64> = voters.filter(|store| !avoid(*store)).collect();
    let near: Vec<u64> = usable.iter().copied().filter(|store| routes.zone(*store) == Some(zone)).collect();
    let among = if near.is_empty() { usable } else { near };
    among.get(draw.checked_rem(among.len())?).copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn stale_reads_stay_in_their_zone_and_else_spread_over_all_voters() {
        let replica = |store_id| {
            let role = if store_id == 4 { v1::Role::Learner } else { v1::Role::Voter };
            v1::Replica { replica_id: store_id, store_id, role: role as i32 }
        };
        let store = |(store_id, zone): (u64, &str)| v1::RouteStore {
            store_id,
            zone: zone.into(),
            address: "a:1".into(),
        };
        let shard = v1::Shard { replicas: (1..=4).map(replica).collect(), ..Default::default() };
        let routes = RouteTable::from_snapshot(v1::TableRoute {
            partitioning: v1::Partitioning::Range as i32,
            shards: vec![v1::RouteShard { shard: Some(shard), leader_replica_id: 1, term: 1 }],
            stores: [(1, "east"), (2, "west"), (3, ""), (4, "west")].map(store).into(),
            ..Default::default()
        });
        let routes = routes.expect("a whole route");
        let asked = |zone: &str, away: u64| -> BTreeSet<u64> {
            (0..12)
                .filter_map(|draw| pick_near(&routes, routes.locate(b""), zone, draw, |s| s == away))
                .collect()
        };
        assert_eq!(asked("west", 0), [2].into());
        assert_eq!(asked("west", 2), [1, 3].into());
        assert_eq!(asked("", 0), [1, 2, 3].into());
    }
}
