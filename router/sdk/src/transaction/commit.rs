//! The stateless commit: checks and mutations for any shards and tables, exactly once.

use super::check::both;
use super::parts::{TableShare, check_limits};
use crate::invoke::Unanswered;
use crate::once::{OnceError, cause, needs_new_id};
use crate::own_writes::Touched;
use crate::table::{FORGETS_MS, REQUEST_IDS_MAX};
use crate::{Change, Check, Consistency, Error, ErrorCode, Key, Kind, Mutation, Record, Result, Table};
use futures::future::{BoxFuture, try_join_all};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use undb_proto::v1::{self, RequestId, SiteRule, commit_response::Outcome};
use undb_types::ShardId;

/// Mutations of any shards and tables that are applied together, and only if some checks still hold.
///
/// [`Client::transact`](crate::Client::transact) builds one from a closure, and repeats the closure after a conflict.
#[derive(Clone, Debug, Default)]
pub struct Commit {
    pub(crate) tables: Vec<Table>,
    /// Here and below, the number is an index into `tables`.
    pub(crate) checks: Vec<(usize, Check)>,
    pub(crate) mutations: Vec<(usize, Mutation)>,
    pub(crate) wants_results: bool,
    pub(crate) began_ms: u64,
    /// It runs at the client's own site, or is refused.
    pub(crate) is_local: bool,
}

/// The result of a [`Commit`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommitOutcome {
    /// All checks and conditions held, and all mutations were applied.
    Committed {
        /// The version of every record that was written. It means nothing if none was.
        version: u64,
        /// With [`Commit::with_results`], one change for each mutation, in order. Otherwise it is empty.
        changes: Vec<Change>,
    },
    /// A check no longer holds, and nothing was written.
    Conflict,
    /// The condition of a mutation does not hold, and nothing was written.
    ConditionFailed {
        /// Which mutation, from 0.
        index: usize,
        /// The record that is there. It has its value only if the mutation has `return_previous`.
        current: Option<Record>,
    },
}

impl CommitOutcome {
    /// Returns true if the transaction has committed.
    pub fn is_committed(&self) -> bool {
        matches!(self, Self::Committed { .. })
    }
}

/// Returns true if both handles are for the same table of the same client.
pub(super) fn is_same_table(a: &Table, b: &Table) -> bool {
    Arc::ptr_eq(&a.route, &b.route) || (Arc::ptr_eq(&a.core, &b.core) && a.id() == b.id())
}

pub(super) fn other_client(table: &Table) -> Error {
    Error::invalid(format!(
        "table {:?} was opened by another client; open all tables of a transaction with the same one",
        table.name()
    ))
}

impl Commit {
    /// Returns a commit without checks and mutations.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a check that was read from `table`.
    pub fn check(mut self, table: &Table, check: Check) -> Self {
        let index = self.add(table);
        self.checks.push((index, check));
        self
    }

    /// Adds a mutation. Those of one key apply in order, but every condition refers to the state before the commit.
    pub fn write(mut self, table: &Table, mutation: Mutation) -> Self {
        let index = self.add(table);
        self.mutations.push((index, mutation));
        self
    }

    /// Asks for the result of each mutation.
    pub fn with_results(self) -> Self {
        Self { wants_results: true, ..self }
    }

    /// Says when this work was first tried, in ms since 1970. The older of two transactions waits for a lock, and the younger
    /// one yields, so a retry after a conflict should keep the time. The default is the present.
    pub fn began_ms(self, began_ms: u64) -> Self {
        Self { began_ms, ..self }
    }

    /// Makes the commit carry a turn, as it does with the turn of any handle that it is given. A table has at most one.
    #[doc(hidden)] // For proxies.
    pub fn holding(mut self, turn: &crate::Turn) -> Self {
        self.add(turn.table());
        self
    }

    fn add(&mut self, table: &Table) -> usize {
        let index = self.tables.iter().position(|known| is_same_table(known, table)).unwrap_or_else(|| {
            self.tables.push(table.for_transaction());
            self.tables.len() - 1
        });
        if let Some(turn) = &table.turn {
            self.tables[index].turn = Some(turn.clone());
        }
        index
    }

    /// Commits, exactly once. Without mutations it only validates the checks, which usually needs no log entry.
    ///
    /// After any error but [`Error::Ambiguous`], nothing was written. If the future is dropped, it may still commit.
    pub async fn run(self) -> Result<CommitOutcome> {
        self.execute(None).await.map_err(|failed| failed.error)
    }

    /// Like [`run`](Self::run), under the given request id. `link_term` binds the id to a term of the table's link.
    #[doc(hidden)] // For proxies.
    pub async fn run_once(self, id: RequestId, link_term: Option<u64>) -> Result<CommitOutcome, OnceError> {
        self.execute(Some((id, link_term))).await
    }

    fn execute(
        self,
        given: Option<(RequestId, Option<u64>)>,
    ) -> BoxFuture<'static, Result<CommitOutcome, OnceError>> {
        Box::pin(async move {
            let validated = CommitOutcome::Committed { version: 0, changes: Vec::new() };
            if self.checks.is_empty() && self.mutations.is_empty() {
                return Ok(validated);
            }
            let encoded = self.encode()?;
            if given.is_some() {
                encoded.tables[0].core.require_direct_routing()?;
            }
            if let Some(gateway) = encoded.tables[0].through_gateway() {
                return Ok(gateway.commit(&self).await?);
            }
            for (index, table) in self.tables.iter().enumerate() {
                if table.is_converting() {
                    let written = self.mutations.iter().filter(|(of, _)| *of == index);
                    let keys: Vec<Key> = written.map(|(_, mutation)| mutation.key().clone()).collect();
                    table.move_keys(&keys).await?;
                }
            }
            if self.mutations.is_empty() {
                match self.validate().await? {
                    Some(true) => return Ok(validated),
                    Some(false) => return Ok(CommitOutcome::Conflict),
                    None => {}
                }
            }
            match given.filter(|_| !self.mutations.is_empty()) {
                Some((id, link_term)) => encoded.send_once(id, link_term).await,
                None => Ok(encoded.send().await?),
            }
        })
    }

    async fn validate(&self) -> Result<Option<bool>> {
        let mut checks = vec![Vec::new(); self.tables.len()];
        self.checks.iter().for_each(|(index, check)| checks[*index].push(check.clone()));
        let mut calls = Vec::new();
        for (table, checks) in self.tables.iter().zip(&checks) {
            calls.push(table.unchanged(checks));
        }
        Ok(try_join_all(calls).await?.into_iter().reduce(both).flatten())
    }

    /// Refuses what no store would accept.
    fn encode(&self) -> Result<Encoded> {
        let share = |table: &Table| TableShare {
            turn: table.turn.as_ref().map_or(0, |turn| turn.id),
            ..Default::default()
        };
        let mut shares: Vec<TableShare> = self.tables.iter().map(share).collect();
        for ((table, mutation), index) in self.mutations.iter().zip(0..) {
            let mutation = mutation.clone().encode(self.tables[*table].partitioning())?;
            shares[*table].mutations.push((index, mutation));
        }
        for (table, check) in &self.checks {
            check.require_table(&self.tables[*table])?;
            shares[*table].checks.push(check.wire().clone());
        }
        check_limits(&shares)?;
        shares.iter_mut().for_each(TableShare::sort);

        let mut used: Vec<(Table, TableShare)> = self.tables.iter().cloned().zip(shares).collect();
        used.retain(|(_, share)| !share.mutations.is_empty() || !share.checks.is_empty());
        used.sort_by_key(|(table, _)| table.id());
        let (tables, shares): (Vec<Table>, Vec<TableShare>) = used.into_iter().unzip();
        let core = &tables[0].core;
        if let Some(foreign) = tables.iter().find(|table| !Arc::ptr_eq(&table.core, core)) {
            return Err(other_client(foreign));
        }
        if tables.len() > 1
            && let Some(linked) = tables.iter().find(|table| table.route.current().link.site != 0)
        {
            return Err(Error::invalid(format!(
                "table {:?} is linked to other sites, so a transaction that uses it cannot use another table",
                linked.name()
            )));
        }
        let began_ms = if self.began_ms == 0 { core.time.stamp_ms() } else { self.began_ms };
        Ok(Encoded {
            deadline: tables[0].write_deadline(),
            request: v1::CommitRequest { parts: Vec::new(), wants_results: self.wants_results, began_ms },
            mutation_count: self.mutations.len(),
            is_local: self.is_local,
            writes: self.mutations.iter().any(|(_, mutation)| !mutation.is_check()),
            tables,
            shares,
        })
    }
}

/// A commit that is ready to be sent.
struct Encoded {
    /// In the order of their ids. There is at least one, and only one if it is linked.
    tables: Vec<Table>,
    /// One for each table.
    shares: Vec<TableShare>,
    /// The request without its parts.
    request: v1::CommitRequest,
    mutation_count: usize,
    is_local: bool,
    writes: bool,
    deadline: Instant,
}

impl Encoded {
    /// Sends the commit under an id of this client. It takes another id only after a refusal that leaves no doubt.
    async fn send(&self) -> Result<CommitOutcome> {
        let home = self.shares.iter().position(|share| !share.mutations.is_empty()).unwrap_or(0);
        let anchor = match self.shares[home].mutations.first() {
            Some((_, mutation)) => &mutation.key,
            None => &self.shares[home].checks[0].start,
        };
        let (mut ids, mut sites) = (1, SiteRule::Primary);
        loop {
            let tables = if self.is_local { self.tables.clone() } else { self.at_primary().await? };
            let Table { core, route, .. } = &tables[home];
            let shard = ShardId(route.current().locate(anchor).id);
            let ticket = route.request_ids.take(shard, core.time.stamp_ms());
            match self.send_with_id(&tables, ticket.id).await {
                Ok(outcome) => return Ok(outcome),
                Err(Unanswered::WrongTime { forgotten_ms, .. }) if ids < REQUEST_IDS_MAX => {
                    ids += 1;
                    route.request_ids.learn_young(shard, forgotten_ms.saturating_add(FORGETS_MS));
                }
                Err(Unanswered::WrongTime { error, .. }) => {
                    let message = format!("this machine's clock and the cluster's differ: {}", cause(error));
                    return Err(Error::Rejected { code: ErrorCode::TooOld, message });
                }
                Err(other) if self.is_local => return Err(other.into_error()),
                Err(other) => {
                    self.tables[0].await_primary(other.into_error(), &mut sites, self.deadline).await?
                }
            }
        }
    }

    /// Sends the commit under an id that other proxies may have sent too (see `once.rs`).
    async fn send_once(&self, id: RequestId, link_term: Option<u64>) -> Result<CommitOutcome, OnceError> {
        let is_switching =
            |error: &Error| error.code() == ErrorCode::NotPrimary && error.kind() == Kind::Retry;
        let mut sites = SiteRule::Primary;
        loop {
            let tables = self.at_primary().await?;
            // Only a linked table has a term, and it is alone in its transaction.
            let refusal = match tables[0].refusal_of_given_id(link_term, sites)? {
                Some(refusal) => refusal,
                None => match self.send_with_id(&tables, id).await {
                    Ok(outcome) => return Ok(outcome),
                    Err(Unanswered::WrongTime { error, forgotten_ms }) => {
                        return Err(OnceError::too_old(error, forgotten_ms));
                    }
                    Err(Unanswered::Error(error)) if is_switching(&error) => return Err(needs_new_id(error)),
                    Err(other) => other.into_error(),
                },
            };
            match self.tables[0].await_primary(refusal, &mut sites, self.deadline).await {
                Ok(()) => {}
                Err(error) if is_switching(&error) => return Err(needs_new_id(error)),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Returns the tables at the site that serves the commit, once that site has the session's earlier writes.
    async fn at_primary(&self) -> Result<Vec<Table>> {
        let first = &self.tables[0];
        let Some(primary) = first.other_site(SiteRule::Primary, Consistency::Linearizable) else {
            return Ok(self.tables.clone());
        };
        if self.tables.len() > 1 {
            return Err(Error::invalid(format!(
                "table {:?} was linked during the transaction",
                first.name()
            )));
        }
        if let Some(own) = first.own_writes(first.core.options.timeouts.write) {
            let checked = self.shares[0].checks.iter().map(Touched::checked);
            let touched: Vec<Touched> = checked.chain(self.written()).collect();
            own.bring_to_primary(&touched).await?;
        }
        Ok(vec![Table::clone(&primary)])
    }

    /// Returns the keys of the mutations in the first table, which is the only one if it is linked.
    fn written(&self) -> Vec<Touched> {
        self.shares[0].mutations.iter().map(|(_, mutation)| Touched::Key(mutation.key.clone())).collect()
    }

    async fn send_with_id(&self, tables: &[Table], id: RequestId) -> Result<CommitOutcome, Unanswered> {
        let mut call = tables[0].call("commit", Duration::ZERO);
        (call.deadline, call.request_id, call.repeatable) = (self.deadline, Some(id), !self.writes);
        let response = call.commit(tables, &self.shares, &self.request).await?;
        let outcome = self.outcome(response).ok_or_else(|| match self.writes {
            true => Error::Ambiguous { reason: "a store sent an invalid response".into() },
            false => crate::table::unfit(),
        })?;
        if let CommitOutcome::Committed { version, .. } = &outcome
            && self.writes
            && self.tables[0].is_active_active()
            && let Some(own) = self.tables[0].own_writes(Duration::ZERO)
        {
            own.record_commit(&tables[0], &self.written(), *version);
        }
        Ok(outcome)
    }

    /// Returns `None` if the response does not fit the request.
    fn outcome(&self, response: v1::CommitResponse) -> Option<CommitOutcome> {
        match response.outcome() {
            Outcome::Committed if !self.request.wants_results => {
                Some(CommitOutcome::Committed { version: response.version, changes: Vec::new() })
            }
            Outcome::Committed => {
                let changes: Vec<Change> = response.results.into_iter().map(Into::into).collect();
                (changes.len() == self.mutation_count)
                    .then_some(CommitOutcome::Committed { version: response.version, changes })
            }
            Outcome::Conflict => Some(CommitOutcome::Conflict),
            Outcome::ConditionFailed => {
                let index = response.failed as usize;
                let current = response.results.into_iter().next().and_then(|result| result.previous);
                (index < self.mutation_count)
                    .then(|| CommitOutcome::ConditionFailed { index, current: current.map(Into::into) })
            }
            Outcome::Unspecified | Outcome::PartFailed => None,
        }
    }
}
