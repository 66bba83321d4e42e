//! Which cluster this is, and who routes for the caller: the routers of its tenant's group.

use super::{Config, identity};
use crate::client::MetaClient;
use rand::seq::SliceRandom;
use std::sync::Arc;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_runtime::listen::Peer;
use undb_sdk::groups::{Door, Host, Pass, group_of, named};

const ROUTERS_PER_CLIENT_MAX: usize = 3;

/// The limits of tenants at this process. Clones share their counts.
#[derive(Clone)]
pub(super) struct Limits {
    door: Arc<Door>,
    meta: MetaClient,
}

impl Limits {
    pub fn new(meta: MetaClient) -> Self {
        Self { door: Door::new(Host::Access), meta }
    }

    /// Counts a connection for its tenant, once. False: it has too many.
    pub fn seat(&self, tenant: &str, peer: &Peer) -> bool {
        self.door.follow(self.meta.state().router_groups());
        self.door.seat(tenant, peer).is_ok()
    }

    /// Waits for the turn of a tenant's call. `peer`: its connection, unless that is a proxy's.
    pub async fn enter(&self, tenant: Option<&str>, peer: Option<&Peer>) -> Result<Option<Pass>, v1::Error> {
        self.door.follow(self.meta.state().router_groups());
        Ok(self.door.call(tenant, peer).await?)
    }
}

pub(super) struct Discover {
    pub config: Config,
    pub meta: MetaClient,
    pub borrowed: identity::Borrowed,
    pub limits: Limits,
}

impl Discover {
    /// No tenant: the caller has one of the cluster's tokens.
    pub async fn answer(
        &self,
        tenant: Option<&str>,
        peer: Option<&Peer>,
        request: v1::DiscoverRequest,
    ) -> v1::DiscoverResponse {
        let found = self.limits.enter(tenant, peer).await.and_then(|_pass| self.find(tenant, &request));
        found.unwrap_or_else(|error| v1::DiscoverResponse {
            error: Some(v1::Error { retry_after_ms: 200, ..error }),
            ..Default::default()
        })
    }

    fn find(
        &self,
        tenant: Option<&str>,
        request: &v1::DiscoverRequest,
    ) -> Result<v1::DiscoverResponse, v1::Error> {
        let (state, table) = (self.meta.state(), &request.table);
        let cluster = state.cluster();
        let is_known = !cluster.cluster_id.is_empty();
        let own = is_known.then(|| (cluster.cluster_id.clone(), cluster.incarnation));
        let Some((cluster_id, incarnation)) = own.or_else(|| self.borrowed.get().cloned()) else {
            return Err(wire_error(ErrorCode::RecoveryInProgress, "the cluster is starting"));
        };
        // A user learns at its login whether a table exists, and only of those that it may use.
        if is_known && tenant.is_none() && !table.is_empty() && state.live_table(table).is_none() {
            return Err(wire_error(ErrorCode::TableNotFound, format!("there is no table {table}")));
        }
        let all = state.router_groups();
        let wanted = tenant.map_or(request.router_group.as_str(), |tenant| group_of(all, tenant));
        let (router_group, mut routers) = match named(all, wanted).filter(|group| !group.routers.is_empty()) {
            Some(group) => (group.name.clone(), group.routers.clone()),
            None => (self.config.router_group.clone(), self.config.routers.clone()),
        };
        // Each client gets a few, in an order of its own. So routers share the load, and the loss of one
        // concerns only a part of the clients.
        routers.shuffle(&mut rand::rng());
        routers.truncate(ROUTERS_PER_CLIENT_MAX);
        let is_proxy = tenant.is_none() && !request.router_group.is_empty();
        Ok(v1::DiscoverResponse {
            cluster_id,
            incarnation,
            router_group,
            routers,
            ttl_seconds: self.config.discover_ttl_seconds,
            groups: (is_proxy && all.revision > 0).then(|| v1::RouterGroups::clone(all)),
            ..Default::default()
        })
    }
}
