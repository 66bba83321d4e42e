//! Transactions in JSON.

use super::batch::{Written, failed_condition, idempotency_key, refusal, results_in_json, stored};
use super::body::received;
use super::json::{Bounded, parse_json};
use super::key::from_base64;
use super::update::refuse_conditions;
use super::{Asked, Client, NoQuery, Refused, bad, problem};
use crate::Failure;
use crate::commit::Committer;
use crate::idempotent::{WriteError, may_precede_conversion};
use crate::room::Incoming;
use crate::server::Shared;
use crate::users::Who;
use axum::body::Body;
use axum::extract::{Extension, Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::json;
use std::sync::Arc;
use undb_gateway::v1::IdempotencyKey;
use undb_sdk::hash_tags::{has_tag, placed};
use undb_sdk::{CommitOutcome, ErrorCode, Mutation, Table};
use undb_types::TRANSACTION_RECORDS_MAX;

const EXAMPLE: &str =
    r#"{"checks": ["..."], "mutations": [{"table": "default", "op": "delete", "key": "a"}]}"#;
const CONFLICT: &str =
    "something that the transaction has read has changed; nothing was written, so read again and repeat it";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CommitBody {
    /// It is required, so that a forgotten field does not turn a transaction into a blind write.
    checks: Bounded<String, TRANSACTION_RECORDS_MAX>,
    #[serde(default)]
    mutations: Bounded<Written, TRANSACTION_RECORDS_MAX>,
    #[serde(default)]
    return_results: bool,
    #[serde(default)]
    began_ms: u64,
}

pub(super) async fn commit(
    State(shared): State<Arc<Shared>>,
    Asked(Extension(who)): Client,
    Asked(Query(NoQuery {})): Asked<Query<NoQuery>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Refused> {
    refuse_conditions(&headers)?;
    let key = idempotency_key(&headers)?;
    let mut incoming = Incoming::new(&shared.room);
    let CommitBody { checks, mutations, return_results, began_ms } =
        parse_json(&received(body, &mut incoming).await?, EXAMPLE)?;
    let what = "checks and writes of a transaction";
    let (checks, mutations) = (checks.into_items(what)?, mutations.into_items(what)?);
    let token = |(index, check): (usize, String)| {
        from_base64("the check", check.as_bytes()).map_err(|why| bad(&format!("checks[{index}]: {why}")))
    };
    let tokens = checks.into_iter().enumerate().map(token).collect::<Result<Vec<_>, _>>()?;
    let ops = mutations.iter().map(|written| written.op).collect();
    let write = |(index, mut written): (usize, Written)| {
        let invalid = |why: &str| bad(&format!("mutations[{index}]: {why}"));
        let table =
            written.table.take().filter(|name| !name.is_empty()).ok_or_else(|| invalid("give table"))?;
        Ok((table, written.into_mutation().map_err(|why| invalid(&why))?))
    };
    let writes = mutations.into_iter().enumerate().map(write).collect::<Result<Vec<_>, Refused>>()?;
    let request = Request { shared: &shared, who: &who, tokens, writes, return_results, began_ms };
    let outcome = request.commit(key).await.map_err(refusal)?;
    Ok(match outcome {
        CommitOutcome::Committed { version, changes } => {
            let mut committed = json!({"version": version});
            if return_results {
                committed["results"] = results_in_json(changes, ops);
            }
            axum::Json(committed).into_response()
        }
        CommitOutcome::Conflict => problem(StatusCode::CONFLICT, "CONFLICT", CONFLICT),
        CommitOutcome::ConditionFailed { index, current } => failed_condition(index, current),
    })
}

/// A transaction whose keys are the names that the client has sent.
struct Request<'a> {
    shared: &'a Shared,
    who: &'a Who,
    tokens: Vec<Bytes>,
    writes: Vec<(String, Mutation)>,
    return_results: bool,
    began_ms: u64,
}

impl Request<'_> {
    /// The conversion of a table can begin between two attempts. The earlier one has then used the tagged form of its keys.
    async fn commit(&self, key: Option<IdempotencyKey>) -> Result<CommitOutcome, WriteError> {
        let Some(key) = key else { return self.run(None, false).await };
        if self.renames_a_write(&key).await.map_err(WriteError::Denied)?
            && let Some(outcome) = self.earlier_commit(&key).await?
        {
            return Ok(outcome);
        }
        match self.run(Some(&key), false).await {
            // A shard refuses the check of a tagged key before it looks for the request id.
            Err(WriteError::Failed(error, None)) if error.code() == ErrorCode::NotSupported => {
                self.earlier_commit(&key).await?.ok_or(WriteError::Failed(error, None))
            }
            outcome => outcome,
        }
    }

    async fn renames_a_write(&self, key: &IdempotencyKey) -> Result<bool, Failure> {
        for (table, _) in self.writes.iter().filter(|(_, mutation)| has_tag(&mutation.key().hash)) {
            let table = self.shared.open_served(self.who, table).await?.sdk_table()?;
            if may_precede_conversion(&table.at_primary(), key) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn earlier_commit(&self, key: &IdempotencyKey) -> Result<Option<CommitOutcome>, WriteError> {
        Ok(Some(Box::pin(self.run(Some(key), true)).await?).filter(CommitOutcome::is_committed))
    }

    async fn run(&self, key: Option<&IdempotencyKey>, is_lookup: bool) -> Result<CommitOutcome, WriteError> {
        let place = |table: &Table, mutation: Mutation| match key {
            Some(key) if is_lookup && may_precede_conversion(table, key) => mutation.map_key(placed),
            _ => stored(table, mutation),
        };
        let filled = async {
            let mut committer = Committer::new(self.shared, self.who, self.tokens.len() + self.writes.len())?;
            if is_lookup {
                committer.only_look_up();
            }
            for (index, token) in self.tokens.iter().enumerate() {
                committer.add_check(index, token).await?;
            }
            for (table, mutation) in &self.writes {
                committer.add_write(table, |table| place(&table.at_primary(), mutation.clone())).await?;
            }
            Ok(committer)
        };
        filled.await.map_err(WriteError::Denied)?.run(key.cloned(), self.return_results, self.began_ms).await
    }
}
