//! Holds the automatic splits of a table, for applications whose batches rely on keys staying in one shard.
//!
//! The route says whether the table has a hold. While it does not, one task for each table asks the access service until
//! it succeeds. Callers wait for that task only briefly, because the data path must not depend on the control plane.

use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;
use undb_proto::v1;

use crate::client::Core;
use crate::route::{LiveRoute, RouteTable};
use crate::{ErrorCode, Result, Table};

/// Callers wait until the request is this old.
const WAIT_MAX: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// After a refusal that takes an administrator to resolve, such as an unfinished upgrade.
const REFUSED_INTERVAL: Duration = Duration::from_secs(5);

/// The id of a table and the incarnation of the metadata. A table that was created again needs a new hold, and so does one
/// whose metadata was restored from an older copy.
type Subject = (u64, u32);

/// The latest request for a hold on one table. Leaf lock.
#[derive(Debug, Default)]
pub(crate) struct SplitHold(Mutex<Option<HoldRequest>>);

#[derive(Debug)]
struct HoldRequest {
    subject: Subject,
    wait_until: Instant,
    /// It becomes true when callers should stop waiting.
    is_answered: watch::Receiver<bool>,
    /// Dropping it ends the retries.
    _task: JoinSet<()>,
}

impl Table {
    /// Stops the table from splitting automatically, so that keys that share a shard now keep sharing it. Call this before
    /// each batch over different hash keys. The hold is permanent, and only the table's `spec.splitPolicy` overrides it.
    ///
    /// The first call returns when the hold is durable, and later calls cost nothing. If the control plane is unavailable or
    /// too old, calls wait for three seconds at most and succeed, and the client keeps asking in the background. The call
    /// fails only through a gateway, which does not offer it. A user who may not write the table gets no hold.
    pub async fn hold_splits(&self) -> Result<()> {
        self.hold_splits_as(None).await
    }

    /// Like [`Table::hold_splits`], for a proxy that acts for a user. The audit log names that user.
    #[doc(hidden)]
    pub async fn hold_splits_for(&self, tenant: &str, user: &str, from: Option<IpAddr>) -> Result<()> {
        self.hold_splits_as(Some((tenant, user, from))).await
    }

    async fn hold_splits_as(&self, user: Option<(&str, &str, Option<IpAddr>)>) -> Result<()> {
        self.core.require_direct_routing()?;
        // A link passes the hold on from the site that serves writes to the others.
        let primary = self.other_site(self.sites, self.consistency);
        let table = primary.as_deref().unwrap_or(self);
        let routes = table.route.current();
        if routes.has_split_hold {
            return Ok(());
        }
        let asked_by = user.map(|(tenant, who, from)| v1::AuditEntry {
            tenant: tenant.into(),
            who: who.into(),
            from: from.map(|from| from.to_string()).unwrap_or_default(),
            ..Default::default()
        });
        let (mut is_answered, wait_until) = table.request_hold(&routes, asked_by);
        if !*is_answered.borrow() && Instant::now() < wait_until {
            let _late = tokio::time::timeout_at(wait_until, is_answered.wait_for(|yes| *yes)).await;
        }
        Ok(())
    }

    /// Returns true if the table does not split automatically, because of a hold or its `spec.splitPolicy`.
    pub fn splits_blocked(&self) -> bool {
        self.route.current().splits_blocked
    }

    /// Starts the request unless it has been started.
    fn request_hold(
        &self,
        routes: &RouteTable,
        asked_by: Option<v1::AuditEntry>,
    ) -> (watch::Receiver<bool>, Instant) {
        let subject = (routes.table_id, routes.version.0);
        let mut latest = self.route.split_hold.0.lock();
        latest.take_if(|request| request.subject != subject);
        let request = latest.get_or_insert_with(|| {
            let (answered, is_answered) = watch::channel(false);
            let mut task = JoinSet::new();
            let request = v1::HoldSplitsRequest { table_id: routes.table_id, table: routes.name.clone() };
            task.spawn(keep_asking(
                Arc::downgrade(&self.core),
                Arc::downgrade(&self.route),
                request,
                asked_by,
                answered,
            ));
            HoldRequest { subject, wait_until: Instant::now() + WAIT_MAX, is_answered, _task: task }
        });
        (request.is_answered.clone(), request.wait_until)
    }
}

fn keep_asking(
    core: Weak<Core>,
    route: Weak<LiveRoute>,
    request: v1::HoldSplitsRequest,
    asked_by: Option<v1::AuditEntry>,
    answered: watch::Sender<bool>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let is_wanted = |route: Arc<LiveRoute>| {
            let routes = route.current();
            !route.is_gone() && routes.table_id == request.table_id && !routes.has_split_hold
        };
        let mut has_warned = false;
        while route.upgrade().is_some_and(is_wanted) {
            let Some(access) = core.upgrade().map(|core| core.access.clone()) else { break };
            let Err(error) = access.hold_splits(request.clone(), asked_by.as_ref()).await else { break };
            if error.code() != ErrorCode::Splitting && !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(table = request.table, %error, "cannot hold the table's automatic splits yet");
            }
            // An access process may not have heard of a new table yet.
            let is_transient =
                error.kind() != crate::Kind::Reject || error.code() == ErrorCode::TableNotFound;
            answered.send_modify(|is_answered| *is_answered |= !is_transient);
            let pause = if is_transient { RETRY_INTERVAL } else { REFUSED_INTERVAL };
            tokio::time::sleep(pause.mul_f64(0.5 + rand::random::<f64>())).await;
        }
        answered.send_replace(true);
    })
}
