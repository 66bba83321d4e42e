//! A subscriber and its router group: what it costs its tenant, and when it is sent on to another group.

use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use undb_proto::v1::{self, route_update::Update};
use undb_runtime::listen::Peer;
use undb_sdk::groups::{Door, Limit, Pass, Place};

/// So many shards of a route, or names in a subscription, cost as much as a question.
const ITEMS_PER_REQUEST: usize = 500;
const ITEMS_PER_TICKET: usize = 25;
/// What a subscriber keeps for a table beside its name.
const TABLE_BYTES: usize = 128;

impl super::Routing {
    /// Waits for the turn of a call. `Err`: what a Resolve is answered.
    pub(super) async fn enter(
        &self,
        tenant: Option<&str>,
        peer: Option<&Peer>,
    ) -> Result<Option<Pass>, Box<v1::ResolveResponse>> {
        self.0.door.call(tenant, peer).await.map_err(|refusal| {
            let goaway = tenant.filter(|_| refusal.limit.is_none()).map(|tenant| self.0.door.goaway(tenant));
            Box::new(v1::ResolveResponse { error: Some(refusal.into()), goaway, ..Default::default() })
        })
    }
}

/// The one update of a subscription that is refused like this Resolve.
pub(super) fn last_update(refused: v1::ResolveResponse) -> v1::RouteUpdate {
    let update = refused.goaway.map(Update::Goaway).or(refused.error.map(Update::Error));
    v1::RouteUpdate { update, ..Default::default() }
}

/// Counts a whole route that a tenant is sent.
pub(super) fn charge_route(pass: Option<&Pass>, route: &v1::TableRoute) {
    if let Some(pass) = pass.filter(|_| route.shards.len() >= ITEMS_PER_REQUEST) {
        pass.charge(Limit::Requests, requests(route.shards.len()));
    }
}

fn requests(items: usize) -> u32 {
    u32::try_from(items / ITEMS_PER_REQUEST).unwrap_or(u32::MAX)
}

pub(super) struct Stay {
    door: Arc<Door>,
    /// None: it has one of the cluster's tokens.
    pass: Option<Pass>,
    /// Chosen by chance when its tenant has left, so that the new group gets the clients one by one.
    leave_at: Option<Instant>,
    /// Of a proxy: the revision of the groups that it has.
    groups_known: Option<u64>,
}

impl Stay {
    pub fn new(door: Arc<Door>, pass: Option<Pass>) -> Self {
        Self { door, pass, leave_at: None, groups_known: None }
    }

    /// Counts what it asks for; returns how long that has to wait.
    pub fn asks(&mut self, request: &v1::SubscribeRequest) -> Result<Duration, v1::Error> {
        let Some(pass) = &mut self.pass else {
            self.groups_known = self.groups_known.max(request.groups_known);
            return Ok(Duration::ZERO);
        };
        // A ticket is kept as it came, and as it was read.
        let bytes =
            |known: &v1::KnownTable| (known.table.len() + 2 * known.ticket.len() + TABLE_BYTES) as u64;
        pass.hold(request.tables.iter().map(bytes).sum())?;
        // Those that are new cost a check of their signature each.
        let shown = request.tables.iter().filter(|known| !known.ticket.is_empty()).count();
        Ok(pass.charge(Limit::Requests, 1 + requests(request.tables.len() + shown * ITEMS_PER_TICKET)))
    }

    /// Counts a whole route that it is sent: one request may bring thousands.
    pub fn gets(&self, route: &v1::TableRoute) {
        if let Some(pass) = &self.pass {
            pass.charge(Limit::Requests, 1 + requests(route.shards.len()));
        }
    }

    /// The groups, for a proxy that has older ones; a Goaway, after which the subscription ends.
    pub fn due(&mut self, now: Instant) -> Option<Update> {
        let Some(pass) = &self.pass else {
            let (known, all) = (self.groups_known?, self.door.groups());
            self.groups_known = Some(known.max(all.revision));
            return (all.revision > known).then(|| Update::Groups((*all).clone()));
        };
        self.leave_at = match pass.place() {
            Place::Here => None,
            Place::Leaving => {
                self.leave_at.or_else(|| Some(now + self.door.spread().mul_f64(rand::random())))
            }
            Place::Elsewhere => Some(now),
        };
        self.leave_at.filter(|at| *at <= now).map(|_| Update::Goaway(self.door.goaway(pass.tenant())))
    }

    /// Until something is due although nothing has changed.
    pub async fn over(&self) {
        match self.leave_at {
            Some(at) => tokio::time::sleep_until(at).await,
            None => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_sdk::groups::{DEFAULT_GROUP, Host};

    #[test]
    fn clients_of_a_tenant_that_has_left_are_sent_on_one_by_one_and_nobody_else() {
        let door = Door::new(Host::Router(DEFAULT_GROUP.into()));
        let stay = |tenant: &str| Stay::new(door.clone(), door.take(tenant, Limit::Streams).ok());
        let (mut moved, mut other): (Vec<Stay>, Stay) =
            ((0..300).map(|_| stay("shop")).collect(), stay("bank"));
        let former = vec![v1::FormerGroup { group: DEFAULT_GROUP.into(), until_ms: u64::MAX }];
        door.follow(&Arc::new(v1::RouterGroups {
            revision: 1,
            groups: vec![v1::RouterGroup {
                name: "a".into(),
                routers: vec!["a:1".into()],
                ..Default::default()
            }],
            homes: vec![v1::TenantHome { tenant: "shop".into(), group: "a".into(), former }],
        }));
        let (began, goaway) = (Instant::now(), v1::Goaway { endpoints: vec!["a:1".into()], after_ms: 0 });
        let mut gone_after = |seconds| {
            let due = moved.iter_mut().map(|stay| stay.due(began + Duration::from_secs(seconds)));
            due.filter(|due| *due == Some(Update::Goaway(goaway.clone()))).count()
        };
        let gone = [0, 15, 30].map(&mut gone_after);
        assert!(gone[0] < 5 && (75..225).contains(&gone[1]) && gone[2] == 300, "{gone:?}");
        assert_eq!(other.due(began + Duration::from_secs(3600)), None);
    }
}
