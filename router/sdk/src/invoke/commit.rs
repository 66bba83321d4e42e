//! The attempts of a commit. Each one divides the transaction by the latest routes, and goes to the shard of its anchor.

use super::{Anchor, Call, Failed, Progress, Unanswered, meters, question};
use crate::login::Issued;
use crate::retry::{SOON_FOR, Step, Trouble, backoff, leaderless_pause_max, next_step};
use crate::route::RouteTable;
use crate::transaction::{Part, TableShare, divide};
use crate::{Error, ErrorCode, Table};
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use undb_proto::v1::{self, commit_response::Outcome, kv_request, kv_response};

impl Call<'_> {
    /// Sends `request` with parts for `shares`, of which there is one for each table. The tables are at one site.
    pub fn commit<'a>(
        &'a self,
        tables: &'a [Table],
        shares: &'a [TableShare],
        request: &'a v1::CommitRequest,
    ) -> BoxFuture<'a, Result<v1::CommitResponse, Unanswered>> {
        Box::pin(async move {
            tables.iter().try_for_each(crate::snapshot::refuse_in_snapshot)?;
            let calls: Vec<Call> = tables
                .iter()
                .map(|table| Call { table, core: &table.core, route: &table.route, ..*self })
                .collect();
            let mut progress = Progress::default();
            let result = match self.commit_attempts(&calls, shares, request, &mut progress).await {
                // IMPORTANT: unlike the refusal of a write, that of a commit can come from a shard that does not know the id.
                Err(Unanswered::Error(error)) if progress.doubt && !error.is_ambiguous() => {
                    Err(Error::Ambiguous {
                        reason: format!("an earlier attempt got no answer; then: {error}"),
                    }
                    .into())
                }
                Err(Unanswered::Error(Error::Ambiguous { reason })) if self.repeatable => {
                    Err(Error::Unavailable { code: ErrorCode::Unavailable, message: reason }.into())
                }
                result => result,
            };
            let label = match &result {
                Ok(response) if response.outcome() == Outcome::Conflict => ErrorCode::Conflict.as_str_name(),
                Ok(_) | Err(Unanswered::Regroup) => "ok",
                Err(Unanswered::Error(error) | Unanswered::WrongTime { error, .. }) => error.code_name(),
            };
            let (count, seconds) = meters(self.name, label);
            count.increment(1);
            seconds.record(self.started.elapsed().as_secs_f64());
            result
        })
    }

    async fn commit_attempts(
        &self,
        calls: &[Call<'_>],
        shares: &[TableShare],
        request: &v1::CommitRequest,
        progress: &mut Progress,
    ) -> Result<v1::CommitResponse, Unanswered> {
        let table_ids: Vec<u64> = calls.iter().map(|call| call.table.id()).collect();
        'attempts: loop {
            let began = Instant::now();
            if self.is_too_late(began, progress) {
                return Err(self.late(progress).into());
            }
            let (mut routes, mut tickets) = (Vec::new(), Vec::new());
            for (call, table_id) in calls.iter().zip(&table_ids) {
                let current = call.route.current();
                if call.table.pinned_id().is_some_and(|id| id != current.table_id) {
                    return Err(call.table.replaced_error().into());
                }
                if call.route.is_gone() || current.table_id != *table_id {
                    // The commit was prepared for the deleted table, but the next one can use its successor.
                    call.route.follow_name(call.core).await;
                    return Err(Error::TableNotFound { table: call.route.name.clone() }.into());
                }
                let mut issued = None;
                if let Some(login) = &call.core.login {
                    issued = call.next_ticket(login, *table_id, progress).await?;
                    if issued.is_none() {
                        continue 'attempts;
                    }
                }
                routes.push(current);
                tickets.push(issued);
            }
            let parts = divide(shares, &routes)?;
            let Part { table, shard, .. } = &parts[0];
            let (home, issued) = (&calls[*table], &tickets[*table]);
            let Some(store) = home.pick(shard, progress) else {
                home.next_round(progress, Duration::ZERO..=leaderless_pause_max(rand::random())).await;
                continue;
            };
            let op = kv_request::Op::Commit(v1::CommitRequest {
                parts: parts_to_wire(&parts, calls, &routes, &tickets),
                ..request.clone()
            });
            let is_leader = shard.leader_store() == Some(store);
            let anchor = if is_leader { None } else { parts[0].first_key().cloned().map(Anchor::At) };
            let question = anchor.and_then(|anchor| question(&anchor, &op));
            let only_asks = question.is_some();
            let op = question.unwrap_or(op);
            let answer =
                home.attempt(&routes[*table], shard, store, op, issued.as_ref(), progress.timeouts).await;
            if answer.is_ok() && !is_leader {
                home.route.prove_leader(shard.id, store);
            }
            let invalid = || Error::Ambiguous { reason: "a store sent an invalid response".into() };
            match answer {
                Ok(_) if only_asks => {}
                Ok(kv_response::Result::Commit(response)) if response.outcome() == Outcome::PartFailed => {
                    let part = parts.get(response.part as usize).ok_or_else(invalid)?;
                    let trouble = Trouble::Wire(response.part_error.ok_or_else(invalid)?);
                    let (shard, issued) = (part.shard.clone(), tickets[part.table].clone());
                    // Like a question, this attempt has done nothing, whatever the error.
                    let failed = Failed { trouble, shard, store, began, issued, only_asks: true };
                    calls[part.table].recover_part(failed, progress).await?;
                }
                Ok(kv_response::Result::Commit(response)) => {
                    self.core.budget.lock().success();
                    return Ok(response);
                }
                Ok(_) => return Err(invalid().into()),
                Err(trouble) => {
                    if !self.await_locks(&trouble, progress).await {
                        let (shard, issued) = (shard.clone(), issued.clone());
                        home.recover(Failed { trouble, shard, store, began, issued, only_asks }, progress)
                            .await?;
                    }
                }
            }
        }
    }

    /// Prepares the next attempt after a shard of this call's table has refused its part.
    async fn recover_part(&self, failed: Failed, progress: &mut Progress) -> Result<(), Unanswered> {
        if self.await_locks(&failed.trouble, progress).await {
            return Ok(());
        }
        let pauses = matches!(next_step(&failed.trouble), Step::Wait(_) | Step::Turn(..) | Step::Soon(_));
        self.recover(failed, progress).await?;
        // The home has already tried the part's replicas, so the next attempt begins a new round.
        if !pauses {
            self.next_round(progress, Duration::ZERO..=leaderless_pause_max(rand::random())).await;
        }
        progress.asked.clear();
        Ok(())
    }

    /// Pauses and returns true if the attempt has probably yielded to another transaction. That is normal under contention,
    /// so at first it does not count against the client's budget of retries.
    async fn await_locks(&self, trouble: &Trouble, progress: &mut Progress) -> bool {
        let Trouble::Wire(error) = trouble else { return false };
        if error.code() != ErrorCode::ServerBusy
            || error.store_is_overloaded
            || self.started.elapsed() >= SOON_FOR
        {
            return false;
        }
        metrics::counter!("undb_sdk_retries_total", "reason" => trouble.label()).increment(1);
        let wait = Duration::from_millis(error.retry_after_ms.into());
        let pause = backoff(progress.round.min(4), rand::random()).max(wait);
        (progress.round, progress.last) = (progress.round + 1, Some(trouble.clone()));
        progress.asked.clear();
        tokio::time::sleep_until((Instant::now() + pause).min(self.deadline)).await;
        true
    }
}

fn parts_to_wire(
    parts: &[Part<'_>],
    calls: &[Call<'_>],
    routes: &[Arc<RouteTable>],
    tickets: &[Option<Arc<Issued>>],
) -> Vec<v1::TransactionPart> {
    let mut unsent = tickets.to_vec();
    let to_wire = |part: &Part| {
        let ticket = unsent[part.table].take().map(|issued| issued.signed.clone());
        let key_access = calls[part.table].table.key_access.into();
        v1::TransactionPart {
            key_access,
            ..part.to_wire(routes[part.table].table_id, ticket.unwrap_or_default())
        }
    };
    parts.iter().map(to_wire).collect()
}
