//! The loop of a query: rounds of one request to each store. Each shard goes by the same rules as a call of its own would, and
//! only what has no answer yet is asked again.

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::future::try_join_all;
use futures::stream::FuturesUnordered;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use undb_proto::v1::{ErrorCode, kv_request, kv_response};

use super::{Call, Progress, meters};
use crate::login::Issued;
use crate::own_writes::{Touched, explained};
use crate::query::{Batch, Work};
use crate::retry::{Trouble, leaderless_pause_max};
use crate::route::{RouteTable, ShardRoute};
use crate::table::unfit;
use crate::{Answer, Consistency, Cut, Error, Keys, Query, QueryRange, Result, Table};

impl Table {
    /// Runs plans over many ranges, beside the data: one request to each store, and more only for what is large, has moved or
    /// has failed. What one request reads of one shard is of one moment.
    ///
    /// It fails when no store has got on for [`crate::Timeouts::read`]; [`Query::until`] bounds the whole.
    pub async fn query(&self, query: &Query) -> Result<Answer> {
        self.core.require_direct_routing()?;
        let mut work = Work::new(query, self.partitioning())?;
        let cut = self.complete(query, &mut work).await?;
        query.refuse_misfits(self.name(), work.answer(cut)?)
    }

    /// Asks the stores until the work is done, or a bound of the query is reached.
    pub(crate) async fn complete(&self, query: &Query, work: &mut Work<'_>) -> Result<Option<Cut>> {
        self.prepare_query(query).await?;
        let started = Instant::now();
        let cut = match query.until.map(Instant::from_std) {
            Some(until) if until <= started => Ok(Some(Cut::Time)),
            Some(until) => {
                timeout_at(until, self.run_query(query, work)).await.unwrap_or(Ok(Some(Cut::Time)))
            }
            None => self.run_query(query, work).await,
        };
        let (calls, seconds) = meters("query", cut.as_ref().map_or_else(Error::code_name, |_| "ok"));
        calls.increment(1);
        seconds.record(started.elapsed().as_secs_f64());
        cut
    }

    async fn run_query(&self, query: &Query, work: &mut Work<'_>) -> Result<Option<Cut>> {
        let touched = |range: &QueryRange| match &range.keys {
            Keys::One(key) => key.encode(self.partitioning()).map(Touched::Key),
            Keys::Span(span) => span.encode(self.partitioning()).map(Touched::Range),
        };
        let redirect = self.redirect_read(|| query.ranges.iter().flat_map(touched).collect()).await?;
        explained(&redirect, redirect.as_ref().unwrap_or(self).pinned().rounds(work).await)
    }

    /// Cancel safe: `work` has each answer wholly or not at all.
    fn rounds<'a>(&'a self, work: &'a mut Work<'_>) -> BoxFuture<'a, Result<Option<Cut>>> {
        Box::pin(async move {
            let (mut call, mut tries) = (self.read("query"), Tries::default());
            let (mut sites, mut other) = (self.sites, self.other_site(self.sites, self.consistency));
            while !work.is_done() {
                if let Some(cut) = work.cut() {
                    return Ok(Some(cut));
                }
                match call.at(other.as_deref(), sites).round(work, &mut tries).await {
                    Ok(true) => call = self.read("query"),
                    Ok(false) => {}
                    Err(error) => {
                        self.await_primary(error, &mut sites, call.deadline).await?;
                        (other, tries) = (self.other_site(sites, self.consistency), Tries::default());
                    }
                }
            }
            Ok(None)
        })
    }
}

#[derive(Default)]
struct Tries {
    /// Of the ticket, and the last trouble of any shard.
    all: Progress,
    /// Of those that had trouble.
    by_shard: HashMap<u64, Progress>,
}

/// What a round has come to.
#[derive(Default)]
struct Round {
    has_got_on: bool,
    troubles: Vec<(Arc<ShardRoute>, u64, Trouble)>,
    /// Shards of which every replica has been asked.
    leaderless: Vec<u64>,
}

impl Call<'_> {
    /// True: some store has got on.
    async fn round(&self, work: &mut Work<'_>, tries: &mut Tries) -> Result<bool> {
        let began = Instant::now();
        if began >= self.deadline {
            return Err(self.late(&tries.all));
        }
        if self.route.is_gone() {
            // The query was planned for the deleted table, but the next one can use its successor.
            self.route.follow_name(self.core).await;
            return Err(Error::TableNotFound { table: self.route.name.clone() });
        }
        let (routes, mut issued) = (self.route.current(), None);
        if let Some(login) = &self.core.login {
            issued = self.next_ticket(login, routes.table_id, &mut tries.all).await?;
            if issued.is_none() {
                return Ok(false);
            }
        }
        let mut round = self.ask_stores(work, tries, &routes, issued.as_ref()).await?;
        if let Some((login, shown)) = self.core.login.as_ref().zip(issued)
            && let Some((.., trouble)) = round.troubles.iter().find(|(.., trouble)| is_of_ticket(trouble))
            && Box::pin(self.mend_ticket(login, shown, trouble, &mut tries.all)).await?
        {
            round.troubles.retain(|(.., trouble)| !is_of_ticket(trouble));
        }
        let has_got_on = round.has_got_on;
        if has_got_on {
            self.confirm_table(&routes)?;
        }
        // Nobody waits for what will not be asked again.
        if work.cut().is_none() {
            Box::pin(self.react_to_all(round, tries, began)).await?;
        }
        Ok(has_got_on)
    }

    async fn ask_stores(
        &self,
        work: &mut Work<'_>,
        tries: &mut Tries,
        routes: &RouteTable,
        issued: Option<&Arc<Issued>>,
    ) -> Result<Round> {
        let (mut round, is_stale) = (Round::default(), self.consistency != Consistency::Linearizable);
        let batches = work.batches(routes, |shard| {
            let store = match tries.by_shard.get(&shard.id) {
                Some(progress) => self.pick(shard, progress),
                // Only at first: a replica that is not new enough names the leader.
                None if is_stale => {
                    self.pick_near(routes, shard).or_else(|| self.pick(shard, &Progress::default()))
                }
                None => self.pick(shard, &Progress::default()),
            };
            round.leaderless.extend(store.is_none().then_some(shard.id));
            store
        });
        let (count, mut calls) = (batches.len(), FuturesUnordered::new());
        for (store, batch) in batches {
            let mut op = kv_request::Op::Query(work.request(&batch, count));
            self.consistency.stamp(&mut op);
            crate::sites::stamp(self.sites, &mut op);
            let timeouts = batch.parts.keys().filter_map(|id| Some(tries.by_shard.get(id)?.timeouts)).max();
            calls.push(async move {
                let (first, _) = batch.parts.values().next().expect("a batch has a range");
                let result = self.attempt(routes, first, store, op, issued, timeouts.unwrap_or(0)).await;
                (store, batch, result)
            });
        }
        while let Some((store, batch, result)) = calls.next().await {
            let troubles = troubles(work, store, &batch, result)?;
            for ((shard, _), trouble) in batch.parts.into_values().zip(troubles) {
                if let Some(trouble) = trouble {
                    tries.all.last = Some(trouble.clone());
                    round.troubles.push((shard, store, trouble));
                    continue;
                }
                round.has_got_on = true;
                tries.by_shard.remove(&shard.id);
                self.core.budget.lock().success();
                if !is_stale && shard.leader_store() != Some(store) {
                    self.route.prove_leader(shard.id, store);
                }
            }
        }
        Ok(round)
    }

    /// All shards pause at the same time.
    async fn react_to_all(&self, round: Round, tries: &mut Tries, began: Instant) -> Result<()> {
        let mut reactions = Vec::new();
        let troubles = round.troubles.into_iter().map(|trouble| (trouble.0.id, Some(trouble)));
        let all: Vec<_> = troubles.chain(round.leaderless.into_iter().map(|id| (id, None))).collect();
        for (id, trouble) in all {
            let mut progress = tries.by_shard.remove(&id).unwrap_or_default();
            reactions.push(async move {
                let Some((shard, store, trouble)) = trouble else {
                    self.next_round(&mut progress, Duration::ZERO..=leaderless_pause_max(rand::random()))
                        .await;
                    return Ok((id, progress));
                };
                metrics::counter!("undb_sdk_retries_total", "reason" => trouble.label()).increment(1);
                progress.timeouts += u32::from(matches!(trouble, Trouble::TimedOut | Trouble::Slow));
                match self.react(&trouble, &shard, store, began, &mut progress).await {
                    Ok(()) => Ok((id, progress)),
                    Err(unanswered) => Err(unanswered.into_error()),
                }
            });
        }
        tries.by_shard.extend(try_join_all(reactions).await?);
        Ok(())
    }
}

/// Takes what a store has answered. For each part, why it has no answer.
fn troubles(
    work: &mut Work<'_>,
    store: u64,
    batch: &Batch,
    result: Result<kv_response::Result, Trouble>,
) -> Result<Vec<Option<Trouble>>> {
    match result {
        Ok(kv_response::Result::Query(response)) => {
            Ok(work.take(store, batch, response)?.into_iter().map(|error| error.map(Trouble::Wire)).collect())
        }
        Ok(_) => Err(unfit()),
        Err(trouble) => Ok(vec![Some(trouble); batch.parts.len()]),
    }
}

fn is_of_ticket(trouble: &Trouble) -> bool {
    matches!(trouble, Trouble::Wire(error) if error.log_in_again || error.code() == ErrorCode::PermissionDenied)
}
