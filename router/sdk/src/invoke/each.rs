//! The first attempts of independent gets. Most succeed, so they go straight to their shard's leader, and only a get that fails
//! builds the retry loop.
//!
//! The gets of one call share one request, and with it one header and one waiter, for each store. All requests are queued before
//! any is awaited.

use super::{Anchor, Call, Failed, FailedFirst, meters, record};
use crate::login::Issued;
use crate::retry::{Trouble, attempt_timeout};
use crate::route::{RouteTable, ShardRoute};
use crate::session::{Sent, SentGets, Session};
use crate::table::{ValueWanted, get_op, single_record, unfit};
use crate::{Consistency, Record, Result};
use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt, join_all};
use std::sync::Arc;
use undb_proto::GET_BATCH_LEN_MAX;
use undb_proto::v1::{self, SiteRule, kv_request};
use undb_runtime::{CallDeadline, trace};
use undb_types::SiteAccess;

/// What the first attempts of one call share.
struct Direct {
    routes: Arc<RouteTable>,
    issued: Option<Arc<Issued>>,
}

/// A first attempt that is under way.
struct First<S> {
    sent: S,
    session: Arc<Session>,
    /// The call's deadline comes before the attempt's own.
    is_cut_short: bool,
}

/// The position of a get in its call, and its shard.
type Origin<'a> = (usize, &'a Arc<ShardRoute>);

/// Gets that go to one store in one request.
struct Group<'a> {
    store: u64,
    gets: Vec<v1::BatchedGet>,
    origins: Vec<Origin<'a>>,
}

/// The result of each get of a call, once it is known.
type Results = Vec<Option<Result<Option<Record>>>>;

impl Call<'_> {
    /// Reads one key.
    pub async fn get(&self, key: &Bytes, wanted: ValueWanted) -> Result<Option<Record>> {
        let mut failed = None;
        if let Some(direct) = self.direct()
            && let shard = direct.routes.locate(key)
            && let Some(mut first) = self.send_one(&direct, shard, key, wanted)
        {
            let result = first.session.settle(None, first.sent.answer(direct.issued.as_ref()).await);
            record(&first.session, &result, first.is_cut_short);
            match result {
                Ok(answer) => {
                    self.count_successes(1);
                    return single_record(Ok(answer));
                }
                Err(trouble) => failed = Some(self.failed(&direct, shard, first.session.store, trouble)),
            }
        }
        self.retry(key, wanted, failed).await
    }

    /// Returns a result for each key, in the order of the keys.
    pub fn get_each<'a>(&'a self, keys: &'a [Bytes]) -> BoxFuture<'a, Vec<Result<Option<Record>>>> {
        Box::pin(async move {
            let Some(direct) = self.direct() else {
                return join_all(keys.iter().map(|key| self.retry(key, ValueWanted::Yes, None))).await;
            };
            let (groups, mut unsent) = group_by_leader(&direct.routes, keys);
            let mut firsts = Vec::with_capacity(groups.len());
            for Group { store, gets, origins } in groups {
                match self.send_group(&direct, store, gets) {
                    Some(first) => firsts.push((first, origins)),
                    None => unsent.extend(origins.into_iter().map(|(position, _)| position)),
                }
            }
            let alone = join_all(unsent.iter().map(|position| self.get(&keys[*position], ValueWanted::Yes)));
            let (mut results, alone) = tokio::join!(self.finish_groups(&direct, keys, firsts), alone);
            for (position, result) in unsent.into_iter().zip(alone) {
                results[position] = Some(result);
            }
            results.into_iter().map(|result| result.unwrap_or_else(|| Err(unfit()))).collect()
        })
    }

    /// Waits for the answers to groups that were sent, and then retries the gets that have failed.
    async fn finish_groups(
        &self,
        direct: &Direct,
        keys: &[Bytes],
        firsts: Vec<(First<SentGets>, Vec<Origin<'_>>)>,
    ) -> Results {
        let (mut results, mut retries): (Results, _) = (vec![None; keys.len()], Vec::new());
        for (First { sent, session, is_cut_short }, origins) in firsts {
            let (end, answers) = sent.answers(direct.issued.as_ref()).await;
            let end = session.settle(None, end);
            if answers.iter().any(Option::is_some) {
                // The store is alive, even if one of its shards is stuck.
                session.record(true);
            } else {
                record(&session, &end, is_cut_short);
            }
            for ((position, shard), answer) in origins.into_iter().zip(answers) {
                let unanswered = || Box::new(end.clone().err().unwrap_or(Trouble::TimedOut));
                match answer.unwrap_or_else(|| Err(unanswered())) {
                    Ok(found) => results[position] = Some(Ok(found.map(Into::into))),
                    Err(trouble) => {
                        let failed = Some(self.failed(direct, shard, session.store, *trouble));
                        retries.push(
                            self.retry(&keys[position], ValueWanted::Yes, failed)
                                .map(move |result| (position, result)),
                        );
                    }
                }
            }
        }
        self.count_successes(results.iter().flatten().count());
        for (position, result) in join_all(retries).await {
            results[position] = Some(result);
        }
        results
    }

    /// Returns `None` if the call needs any of the decisions that the retry loop makes before an attempt, or a span for each
    /// attempt.
    fn direct(&self) -> Option<Direct> {
        let routes = self.route.current();
        let held = self.core.login.as_ref().and_then(|login| login.held(&self.route.name));
        let issued = held.filter(|held| held.says.table_id == routes.table_id);
        let is_plain = self.consistency == Consistency::Linearizable
            && issued.is_some() == self.core.login.is_some()
            && (routes.link.site == 0
                || (self.sites == SiteRule::Writable && routes.link.access != SiteAccess::Standby))
            && self.table.other_site(self.sites, self.consistency).is_none()
            && self.table.identity.is_none()
            && self.core.gateway.is_none()
            && !self.route.is_frozen
            && self.started < self.deadline
            && !trace::is_sampled()
            && !self.route.is_gone();
        is_plain.then_some(Direct { routes, issued })
    }

    /// Returns `None` if the request cannot go to a known leader without waiting.
    fn send_one(
        &self,
        direct: &Direct,
        shard: &ShardRoute,
        key: &Bytes,
        wanted: ValueWanted,
    ) -> Option<First<Sent>> {
        let op = get_op(vec![key.clone()], wanted);
        self.send_first(direct, Some(shard), shard.leader_store()?, op, Session::try_send)
    }

    /// Returns `None` if the request would have to wait, or the store does not support batches.
    fn send_group(&self, direct: &Direct, store: u64, batch: Vec<v1::BatchedGet>) -> Option<First<SentGets>> {
        let op = kv_request::Op::Get(v1::GetRequest { batch, ..Default::default() });
        self.send_first(direct, None, store, op, Session::try_send_gets)
    }

    fn send_first<S>(
        &self,
        Direct { routes, issued }: &Direct,
        shard: Option<&ShardRoute>,
        store: u64,
        mut op: kv_request::Op,
        send: impl FnOnce(&Session, v1::KvRequest, tokio::time::Instant, CallDeadline) -> Option<S>,
    ) -> Option<First<S>> {
        let session = self.core.session(store, routes.address(store)?);
        if session.is_avoided() {
            return None;
        }
        crate::sites::stamp(self.sites, &mut op);
        let bytes = crate::session::op_bytes(&op);
        let own_deadline = self.started + attempt_timeout(self.core.options.timeouts.attempt, bytes, 0);
        let request = self.request(routes, shard, store, op, issued.as_ref(), String::new());
        let at = own_deadline.min(self.deadline);
        let deadline = CallDeadline { at, timeout: at - self.started, latest: self.deadline };
        let sent = send(&session, request, self.started, deadline)?;
        Some(First { sent, session, is_cut_short: self.deadline < own_deadline })
    }

    fn failed(
        &self,
        direct: &Direct,
        shard: &Arc<ShardRoute>,
        store: u64,
        trouble: Trouble,
    ) -> Box<FailedFirst> {
        let (shard, issued) = (shard.clone(), direct.issued.clone());
        let failed = Failed { trouble, shard, store, began: self.started, issued, only_asks: false };
        Box::new(FailedFirst { failed, partitioning: direct.routes.partitioning })
    }

    async fn retry(
        &self,
        key: &Bytes,
        wanted: ValueWanted,
        failed: Option<Box<FailedFirst>>,
    ) -> Result<Option<Record>> {
        let build = |_: &ShardRoute| Some(get_op(vec![key.clone()], wanted));
        let answer = self.run_after(failed, &Anchor::At(key.clone()), &build).await;
        single_record(answer.map(|(answer, _)| answer))
    }

    fn count_successes(&self, count: usize) {
        let mut budget = self.core.budget.lock();
        (0..count).for_each(|_| budget.success());
        drop(budget);
        let (calls, seconds) = meters(self.name, "ok");
        calls.increment(count as u64);
        seconds.record_many(self.started.elapsed().as_secs_f64(), count);
    }
}

/// Returns the gets for each store that leads a shard of the keys, and the positions of the keys without a known leader.
fn group_by_leader<'a>(routes: &'a RouteTable, keys: &[Bytes]) -> (Vec<Group<'a>>, Vec<usize>) {
    let (mut groups, mut leaderless) = (Vec::<Group>::new(), Vec::new());
    // The index of each store's latest group.
    let mut latest = foldhash::HashMap::<u64, usize>::default();
    for (position, key) in keys.iter().enumerate() {
        let shard = routes.locate(key);
        let Some(store) = shard.leader_store() else {
            leaderless.push(position);
            continue;
        };
        let with_room =
            latest.get(&store).copied().filter(|index| groups[*index].gets.len() < GET_BATCH_LEN_MAX);
        let index = with_room.unwrap_or_else(|| {
            // The group can expect an equal share of the remaining keys.
            let len = (keys.len() - position).div_ceil(groups.len() + 1).min(GET_BATCH_LEN_MAX);
            latest.insert(store, groups.len());
            groups.push(Group { store, gets: Vec::with_capacity(len), origins: Vec::with_capacity(len) });
            groups.len() - 1
        });
        let (shard_id, epoch_version) = (shard.id, shard.epoch.version);
        let group = &mut groups[index];
        group.gets.push(v1::BatchedGet { shard_id, epoch_version, key: key.clone(), ..Default::default() });
        group.origins.push((position, shard));
    }
    (groups, leaderless)
}
