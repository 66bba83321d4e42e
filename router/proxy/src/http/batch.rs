//! Atomic batches in JSON, and the idempotency headers.

use super::body::received;
use super::json::{Bounded, parse_json};
use super::key::text_or_base64;
use super::update::refuse_conditions;
use super::{Asked, Client, NoQuery, Refused, bad, content_type, problem};
use crate::command::{Context, is_paged_string, is_text, top};
use crate::idempotent::{self, WriteError};
use crate::room::Incoming;
use crate::server::Shared;
use crate::users::Who;
use crate::{Failure, layout};
use axum::body::Body;
use axum::extract::{Extension, Path, Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use undb_gateway::v1::IdempotencyKey;
use undb_sdk::{Change, ErrorCode, Expect, Expiry, Mutation, PutOptions, Record, Table, WriteOutcome};
use undb_types::BATCH_LEN_MAX;

const KEY_HEADER: &str = "idempotency-key";
const CREATED_HEADER: &str = "idempotency-created-ms";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BatchBody {
    mutations: Bounded<Written, BATCH_LEN_MAX>,
}

#[derive(Clone, Copy, Debug, PartialEq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Op {
    Put,
    Delete,
    Increment,
    Expire,
    Persist,
    Check,
}

/// A mutation as JSON has it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Written {
    /// Only a commit has it.
    pub table: Option<String>,
    pub op: Op,
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    content_type: Option<String>,
    by: Option<i64>,
    initial: Option<i64>,
    ttl_ms: Option<u64>,
    if_exists: Option<bool>,
    if_version: Option<u64>,
    if_value: Option<String>,
    if_value_base64: Option<String>,
}

impl Written {
    pub fn into_mutation(self) -> Result<Mutation, String> {
        let key = top(&text_or_base64("key", self.key, self.key_base64)?.ok_or("give key or key_base64")?);
        let value = text_or_base64("value", self.value, self.value_base64)?;
        let conditions = [
            self.if_exists.map(|exists| if exists { Expect::Present } else { Expect::Absent }),
            self.if_version.map(Expect::Version),
            text_or_base64("if_value", self.if_value, self.if_value_base64)?.map(Expect::Value),
        ];
        let mut conditions = conditions.into_iter().flatten();
        let (expect, ttl) = (conditions.next(), self.ttl_ms.map(Duration::from_millis));
        let mistakes = [
            (conditions.next().is_some(), "give only one of if_exists, if_version and if_value"),
            (
                ttl == Some(Duration::ZERO),
                "ttl_ms must be above 0; omit it for a record that does not expire",
            ),
            (self.table.is_some(), "a batch has the table of its path; for several tables, use /v1/commit"),
            (self.content_type.is_some() && self.op != Op::Put, "only a put takes a content_type"),
            (value.is_some() && self.op != Op::Put, "only a put takes a value"),
            (
                self.by.or(self.initial).is_some() && self.op != Op::Increment,
                "only an increment takes by and initial",
            ),
            (
                ttl.is_some() && !matches!(self.op, Op::Put | Op::Increment | Op::Expire),
                "only put, increment and expire take ttl_ms",
            ),
        ];
        if let Some((_, why)) = mistakes.into_iter().find(|(is_made, _)| *is_made) {
            return Err(why.into());
        }
        let mutation = match self.op {
            Op::Put => {
                let kind = self.content_type.as_deref().map_or(0, content_type::kind_of_type);
                let options = PutOptions::new().kind(kind).expiry(ttl.map(Expiry::After).unwrap_or_default());
                Mutation::put_with(key, value.ok_or("a put needs value or value_base64")?, options)
            }
            Op::Delete => Mutation::delete(key),
            Op::Increment => {
                Mutation::increment_from(key, self.by.unwrap_or(1), self.initial.unwrap_or(0), ttl)
            }
            Op::Expire => Mutation::set_expiry(key, Expiry::After(ttl.ok_or("expire needs ttl_ms")?)),
            Op::Persist => Mutation::set_expiry(key, Expiry::Forever),
            Op::Check => {
                Mutation::check(key, expect.clone().ok_or("a check needs if_exists, if_version or if_value")?)
            }
        };
        Ok(expect.into_iter().fold(mutation, Mutation::when))
    }
}

pub(super) async fn batch(
    State(shared): State<Arc<Shared>>,
    Asked(Extension(who)): Client,
    Asked(Path(name)): Asked<Path<String>>,
    Asked(Query(NoQuery {})): Asked<Query<NoQuery>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Refused> {
    refuse_conditions(&headers)?;
    let (key, keys) = (idempotency_key(&headers)?, shared.open_served(&who, &name).await?);
    let mut incoming = Incoming::new(&shared.room);
    let body = received(body, &mut incoming).await?;
    let BatchBody { mutations } = parse_json(&body, r#"{"mutations": [{"op": "delete", "key": "a"}]}"#)?;
    let mutations = mutations.into_items("mutations of a batch")?;
    let ops: Vec<Op> = mutations.iter().map(|written| written.op).collect();
    let convert = |(index, written): (usize, Written)| {
        written.into_mutation().map_err(|why| bad(&format!("mutations[{index}]: {why}")))
    };
    let mutations = mutations.into_iter().enumerate().map(convert).collect::<Result<Vec<_>, _>>()?;
    let table = keys.sdk_table()?;
    refuse_redis_types(&Context::new(&shared, crate::users::confine(&who, &name, keys)), &ops, &mutations)
        .await?;
    match write(&shared, &who, &table, mutations, key).await? {
        WriteOutcome::Applied(changes) => {
            Ok(axum::Json(json!({"results": results_in_json(changes, ops)})).into_response())
        }
        WriteOutcome::ConditionFailed { index, current } => Ok(failed_condition(index, current)),
    }
}

pub(super) fn results_in_json(changes: Vec<Change>, ops: Vec<Op>) -> Value {
    let results = changes.into_iter().zip(ops).map(|(change, op)| {
        let mut result = json!({"version": change.version, "existed": change.existed});
        if op == Op::Increment {
            result["value"] = change.number.into();
        }
        result
    });
    results.collect()
}

pub(super) fn failed_condition(index: usize, current: Option<Record>) -> Response {
    let message = format!("the condition of mutations[{index}] does not hold; nothing was changed");
    let version = current.map_or(0, |record| record.version);
    let failed =
        json!({"code": "CONFLICT", "message": message, "failed_index": index, "current_version": version});
    (StatusCode::PRECONDITION_FAILED, axum::Json(failed)).into_response()
}

/// Returns the mutation of a Redis key with the key under which the table stores it.
pub(super) fn stored(table: &Table, mutation: Mutation) -> Mutation {
    if table.hash_tags() { mutation.map_key(layout::placed) } else { mutation }
}

/// A batch changes only a key's own record, and would leave the other records of a Redis collection behind.
async fn refuse_redis_types(cx: &Context, ops: &[Op], mutations: &[Mutation]) -> Result<(), Failure> {
    let changed = ops.iter().zip(mutations).filter(|(op, _)| !matches!(op, Op::Check | Op::Increment));
    let keys: Vec<Bytes> = changed.map(|(_, mutation)| mutation.key().hash.clone()).collect();
    match cx.heads(&keys).await?.iter().flatten().all(|record| is_text(record) || is_paged_string(record)) {
        true => Ok(()),
        false => Err(Failure::WRONG_TYPE),
    }
}

/// Reads the headers that make a write safe to repeat.
pub(super) fn idempotency_key(headers: &HeaderMap) -> Result<Option<IdempotencyKey>, Refused> {
    let text = |name| headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()));
    match (text(KEY_HEADER), text(CREATED_HEADER).map(|created| created.parse())) {
        (None, None) => Ok(None),
        (Some(id), Some(Ok(created_ms))) => {
            Ok(Some(IdempotencyKey { id: id.into_owned(), created_ms, ..Default::default() }))
        }
        _ => Err(bad(&format!(
            "send {KEY_HEADER} together with {CREATED_HEADER}, which is the time of the first attempt in milliseconds since 1970"
        ))),
    }
}

/// Applies mutations of Redis keys atomically.
pub(super) async fn write(
    shared: &Shared,
    who: &Who,
    table: &Table,
    mutations: Vec<Mutation>,
    key: Option<IdempotencyKey>,
) -> Result<WriteOutcome, Refused> {
    let table = layout::writer_of(table, mutations.iter().map(Mutation::key)).for_application();
    loop {
        let had_tags = table.hash_tags();
        if let Some(key) = &key
            && let Some(outcome) =
                Box::pin(idempotent::applied_under_tags(shared, who, &table, &mutations, key))
                    .await
                    .map_err(refusal)?
        {
            return Ok(outcome);
        }
        let batch = mutations.iter().map(|mutation| stored(&table, mutation.clone())).collect();
        match idempotent::write(shared, who, &table, batch, key.clone()).await {
            Err(WriteError::Failed(error, _)) if had_tags && table.has_left_hash_tags(error.code()).await => {
            }
            written => return written.map_err(refusal),
        }
    }
}

pub(super) fn refusal(failed: WriteError) -> Refused {
    match failed {
        WriteError::Denied(failure) => failure.into(),
        WriteError::Failed(error, Some(_)) => {
            let message =
                format!("{error}; this attempt changed nothing, and only a new {KEY_HEADER} can succeed");
            Refused(Box::new(problem(StatusCode::CONFLICT, ErrorCode::TooOld.as_str_name(), &message)))
        }
        // For Redis, these two are invalid arguments.
        WriteError::Failed(error, None)
            if matches!(error.code(), ErrorCode::NotAnInteger | ErrorCode::Overflow) =>
        {
            Failure(format!("ERR {error}").into(), error.code(), None).into()
        }
        WriteError::Failed(error, None) if error.code() == ErrorCode::WrongKind => {
            let message = "WRONGTYPE a mutation does not apply to the kind of value that its key holds, such as a Redis \
                           hash, so nothing was written; change that key with a Redis client, or replace it with a put";
            Failure(message.into(), ErrorCode::WrongKind, None).into()
        }
        WriteError::Failed(error, None) => Failure::from(error).into(),
    }
}
