//! From the sources to what is served, in one place and one order.

use super::Routing;
use super::build::{is_whole, table_route};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use undb_meta::State;
use undb_proto::v1::{self, ErrorCode, TableState};
use undb_proto::wire_error;

/// All routes at one time. Cheap to share.
#[derive(Clone, Debug, Default)]
pub(super) struct Published {
    pub cluster_id: String,
    pub incarnation: u32,
    /// By table name.
    pub routes: BTreeMap<String, Arc<v1::TableRoute>>,
    /// Tables that exist and cannot be served yet, and why.
    pub creating: BTreeMap<String, String>,
    /// There was a source once, or a last-good file.
    pub begun: bool,
    /// Metadata is not followed now.
    pub stale: bool,
}

impl Published {
    /// The route of a table, or why there is none.
    pub fn find(&self, table: &str) -> Result<Arc<v1::TableRoute>, v1::Error> {
        if let Some(route) = self.routes.get(table) {
            return Ok(route.clone());
        }
        if let Some(condition) = self.creating.get(table) {
            let why = if condition.is_empty() { "its replicas are being made" } else { condition };
            let error = wire_error(ErrorCode::Unavailable, format!("table {table} is not ready: {why}"));
            return Err(v1::Error { retry_after_ms: 100, ..error });
        }
        if !self.begun || self.stale {
            let message = format!("table {table} is not known here, and metadata is away");
            return Err(v1::Error { retry_after_ms: 200, ..wire_error(ErrorCode::Unavailable, message) });
        }
        Err(wire_error(ErrorCode::TableNotFound, format!("there is no table {table}")))
    }

    /// A route as it is sent now.
    pub fn as_sent(&self, route: &v1::TableRoute) -> v1::TableRoute {
        v1::TableRoute { stale: self.stale, ..route.clone() }
    }
}

/// The current routes.
pub(super) struct Publisher {
    current: watch::Sender<Arc<Published>>,
    /// A client's hint said something new.
    pub hinted: Notify,
}

impl Publisher {
    /// Begins with the last good routes, if there are any.
    pub fn new(last_good: Option<Published>) -> Self {
        let current = watch::Sender::new(Arc::new(last_good.unwrap_or_default()));
        Self { current, hinted: Notify::new() }
    }

    pub fn now(&self) -> Arc<Published> {
        self.current.borrow().clone()
    }

    pub fn follow(&self) -> watch::Receiver<Arc<Published>> {
        self.current.subscribe()
    }
}

/// Rebuilds after every change of a source. Ends with the process.
pub(super) async fn publish(routing: Routing) {
    let mut seen = routing.0.meta.seen();
    let mut leaders = routing.0.leaders.follow();
    let coalesce = Duration::from_millis(routing.0.config.coalesce_ms);
    loop {
        let following = seen.borrow_and_update().following;
        leaders.borrow_and_update();
        let state = routing.0.meta.state();
        let old = routing.0.publisher.now();
        if let Some(new) = next(&old, &state, &routing.0.leaders.now(), following) {
            metrics::gauge!("undb_router_tables").set(new.routes.len() as f64);
            routing.0.publisher.current.send_replace(Arc::new(new));
        }
        tokio::select! {
            changed = seen.changed() => if changed.is_err() { return },
            changed = leaders.changed() => if changed.is_err() { return },
            () = routing.0.publisher.hinted.notified() => {}
        }
        // When a store fails, many shards elect leaders within moments. Clients get them in one update.
        tokio::time::sleep(coalesce).await;
    }
}

/// What is served next; `None`: nothing changed.
fn next(
    old: &Published,
    state: &State,
    leaders: &BTreeMap<u64, v1::LeaderInfo>,
    following: bool,
) -> Option<Published> {
    let cluster = state.cluster();
    if cluster.cluster_id.is_empty() {
        // No source yet: the last good routes stay.
        return (old.begun && !old.stale).then(|| Published { stale: true, ..old.clone() });
    }
    let same_cluster = old.cluster_id == cluster.cluster_id;
    if same_cluster && cluster.incarnation < old.incarnation {
        metrics::counter!("undb_router_refused_updates_total", "reason" => "incarnation").increment(1);
        return None;
    }
    let mut new = Published {
        cluster_id: cluster.cluster_id.clone(),
        incarnation: cluster.incarnation,
        begun: true,
        stale: !following,
        ..Published::default()
    };
    let shards = state.shards_by_table();
    for table in state.tables() {
        match table.state() {
            TableState::TableReady => {
                let known = old.routes.get(&table.name).filter(|_| same_cluster);
                let records = shards.get(&table.table_id).map_or(&[][..], Vec::as_slice);
                let route = table_route(state, leaders, table, records);
                new.routes.insert(table.name.clone(), chosen(known, route));
            }
            TableState::TableCreating => {
                new.creating.insert(table.name.clone(), table.condition.clone());
            }
            TableState::TableDeleted | TableState::Unspecified => {}
        }
    }
    let unchanged = same_cluster
        && new.stale == old.stale
        && new.begun == old.begun
        && new.creating == old.creating
        && new.routes.len() == old.routes.len()
        && new.routes.iter().all(|(name, route)| old.routes.get(name).is_some_and(|o| Arc::ptr_eq(o, route)));
    (!unchanged).then_some(new)
}

/// The old route when the new one says nothing new, or would take something back.
fn chosen(known: Option<&Arc<v1::TableRoute>>, new: v1::TableRoute) -> Arc<v1::TableRoute> {
    let Some(known) = known else { return Arc::new(new) };
    let rank = |r: &v1::TableRoute| r.version.map_or((0, 0), |v| (v.incarnation, v.version));
    if rank(&new) <= rank(known) {
        if rank(&new) < rank(known) {
            metrics::counter!("undb_router_refused_updates_total", "reason" => "older").increment(1);
        }
        return known.clone();
    }
    if !is_whole(&new) {
        metrics::counter!("undb_router_refused_updates_total", "reason" => "hole").increment(1);
        tracing::error!(table = new.name, "route with a hole refused");
        return known.clone();
    }
    Arc::new(new)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route(version: u64, starts: &[&'static str]) -> v1::TableRoute {
        let ends = starts.iter().skip(1).copied().chain(std::iter::once(""));
        let shards = starts.iter().zip(ends).zip(1..).map(|((start, end), shard_id)| v1::RouteShard {
            shard: Some(v1::Shard {
                shard_id,
                range: Some(v1::KeyRange { start: (*start).into(), end: end.into() }),
                ..Default::default()
            }),
            ..Default::default()
        });
        v1::TableRoute {
            shards: shards.collect(),
            version: Some(v1::RouteVersion { incarnation: 1, version }),
            ..Default::default()
        }
    }

    #[test]
    fn a_route_that_is_older_or_has_a_hole_does_not_replace_the_last_good_one() {
        let good = Arc::new(route(5, &["", "m"]));
        assert!(Arc::ptr_eq(&chosen(Some(&good), route(4, &["", "k"])), &good), "older");
        assert!(Arc::ptr_eq(&chosen(Some(&good), route(6, &["a", "m"])), &good), "a hole at the start");
        assert!(Arc::ptr_eq(&chosen(Some(&good), route(6, &[])), &good), "emptied");
        assert_eq!(chosen(Some(&good), route(6, &["", "k"])).version.map(|v| v.version), Some(6));
    }
}
