//! Tells stores the shares of quotas (`undb_meta::quota`), once a second and only where they must change.
//!
//! Nothing is remembered of what was sent: reports say which share a replica has. So a lost call, a store that has started anew and
//! another owner of the lease need no care. A round costs a look at each store, and the replicas of those tables with a quota of
//! which a record or a report has changed; a quiet cluster of 100,000 shards costs what one of 100 does.

use super::execute::authority;
use super::shared::Control;
use futures::StreamExt;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use undb_meta::plan::{Observations, View};
use undb_meta::{State, quota};
use undb_proto::v1;
use undb_spec::QuotaSpec;

const ROUND: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const CALLS_MAX: usize = 64;

/// What stores enforce of a quota; none: nothing.
pub(super) fn enforced(spec: QuotaSpec) -> Option<v1::Quota> {
    let quota = v1::Quota {
        bytes: spec.bytes.map_or(0, |size| size.0),
        requests_per_s: spec.requests_per_second.unwrap_or(0),
        bytes_per_s: spec.bytes_per_second.map_or(0, |size| size.0),
    };
    (quota != v1::Quota::default()).then_some(quota)
}

/// What the last round has seen.
#[derive(Default)]
struct Sharing {
    state: State,
    observations: Observations,
    /// By table.
    quotas: BTreeMap<u64, v1::Quota>,
    /// Tables for which orders were sent: they are looked at until their reports agree.
    unsettled: BTreeSet<u64>,
}

impl Sharing {
    /// By store.
    fn orders(&mut self, view: &View<'_>) -> BTreeMap<u64, Vec<v1::ShardShare>> {
        let mut orders = BTreeMap::<u64, Vec<_>>::new();
        for table_id in self.due(view) {
            for (store_id, share) in
                quota::orders(self.quotas.get(&table_id).copied(), &quota::claims(view, table_id))
            {
                orders.entry(store_id).or_default().push(share);
                self.unsettled.insert(table_id);
            }
        }
        (self.state, self.observations) = (view.state.clone(), view.observations.clone());
        orders
    }

    fn due(&mut self, view: &View<'_>) -> BTreeSet<u64> {
        let (mut due, changed) = (std::mem::take(&mut self.unsettled), view.state.changed_since(&self.state));
        let of_tenants = view.state.default_quotas_changed_since(&self.state);
        for table_id in changed.tables.into_iter().chain(of_tenants) {
            let before = self.quotas.remove(&table_id);
            let now =
                view.state.table(table_id).and_then(|table| view.state.quota_of(table)).and_then(enforced);
            self.quotas.extend(now.map(|quota| (table_id, quota)));
            due.extend((before != now).then_some(table_id));
        }
        for shard_id in
            view.observations.shards_changed_since(&self.observations).into_iter().chain(changed.shards)
        {
            let Some(shard) = view.state.shard(shard_id).and_then(|record| record.shard.as_ref()) else {
                continue;
            };
            let has_share = || view.reports_of(shard_id).any(|(_, report)| report.share.is_some());
            if self.quotas.contains_key(&shard.table_id) || has_share() {
                due.insert(shard.table_id);
            }
        }
        due
    }
}

/// Works under one duty, for the tables of its partitions. Never returns.
pub(super) async fn share(control: &Control, epoch: u64) {
    let mut sharing = Sharing::default();
    loop {
        tokio::time::sleep(ROUND).await;
        let state = control.0.meta.state();
        // A table of which not all stores have spoken would seem smaller than it is.
        if control.awaits_stores() {
            continue;
        }
        let orders = control.view(&state, |view| sharing.orders(view));
        let send = |(store_id, shares)| send(control, epoch, store_id, shares);
        futures::stream::iter(orders).for_each_concurrent(CALLS_MAX, send).await;
    }
}

async fn send(control: &Control, epoch: u64, store_id: u64, shares: Vec<v1::ShardShare>) {
    metrics::counter!("undb_control_quota_shares_total").increment(shares.len() as u64);
    let request = v1::SetSharesRequest { authority: Some(authority(control, epoch, store_id)), shares };
    let address = control.0.meta.state().store(store_id).map(|store| store.address.clone());
    let Some(Ok(channel)) = address.map(|address| control.0.stores.channel(&address)) else { return };
    let mut client = v1::quotas_client::QuotasClient::new(channel);
    let problem = match tokio::time::timeout(CALL_TIMEOUT, client.set_shares(request)).await {
        Ok(Ok(answer)) => answer.into_inner().error.map(|error| error.message),
        Ok(Err(status)) => Some(status.message().to_owned()),
        Err(_) => Some("no answer in time".to_owned()),
    };
    if let Some(problem) = problem {
        tracing::debug!(store = store_id, problem, "shares not sent; again in the next round");
    }
}
