//! Transactions in JSON.

use super::batch::{Written, failed_condition, idempotency_key, refusal, results_in_json, stored};
use super::body::received;
use super::json::{Bounded, parse_json};
use super::key::from_base64;
use super::update::refuse_conditions;
use super::{Asked, Client, NoQuery, Refused, bad, problem};
use crate::commit::Committer;
use crate::room::Incoming;
use crate::server::Shared;
use axum::body::Body;
use axum::extract::{Extension, Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use serde_json::json;
use std::sync::Arc;
use undb_sdk::CommitOutcome;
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
    let mut committer = Committer::new(&shared, &who, checks.len() + mutations.len())?;
    for (index, check) in checks.into_iter().enumerate() {
        let token = from_base64("the check", check.as_bytes())
            .map_err(|why| bad(&format!("checks[{index}]: {why}")))?;
        committer.add_check(index, &token).await?;
    }
    let ops = mutations.iter().map(|written| written.op).collect();
    for (index, mut written) in mutations.into_iter().enumerate() {
        let invalid = |why: &str| bad(&format!("mutations[{index}]: {why}"));
        let table =
            written.table.take().filter(|name| !name.is_empty()).ok_or_else(|| invalid("give table"))?;
        let mutation = written.into_mutation().map_err(|why| invalid(&why))?;
        committer.add_write(&table, |table| stored(&table.at_primary(), mutation)).await?;
    }
    Ok(match committer.run(key, return_results, began_ms).await.map_err(refusal)? {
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
