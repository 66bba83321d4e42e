//! Increments, and changes of a record's expiry.

use super::batch::{idempotency_key, write};
use super::key::{KeyEncoding, KeyPath, KeyQuery};
use super::{Asked, Client, Refused, WriteQuery, absent, bad, open};
use crate::command::{Context, persist, pexpire, top};
use crate::resp::Reply;
use crate::server::Shared;
use crate::users::Who;
use axum::extract::{Extension, Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use serde_json::json;
use std::sync::Arc;
use undb_sdk::Mutation;

/// The parameters of an increment.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct IncrementQuery {
    by: Option<i64>,
    initial: Option<i64>,
    ttl: Option<String>,
    ttl_ms: Option<u64>,
    key_encoding: Option<KeyEncoding>,
}

/// A condition that is overlooked would change what happens.
pub(super) fn refuse_conditions(headers: &HeaderMap) -> Result<(), Refused> {
    match headers.contains_key(header::IF_MATCH) || headers.contains_key(header::IF_NONE_MATCH) {
        true => Err(bad(
            "this path does not take if-match or if-none-match; put the condition into a mutation of a batch or commit",
        )),
        false => Ok(()),
    }
}

fn refuse_conditions_and_body(headers: &HeaderMap) -> Result<(), Refused> {
    let has_length = headers.get(header::CONTENT_LENGTH).is_some_and(|length| length != "0");
    if has_length || headers.contains_key(header::TRANSFER_ENCODING) {
        return Err(bad("this path takes no body; give its parameters in the query, as in ?by=5 or ?ttl=1h"));
    }
    refuse_conditions(headers)
}

pub(super) async fn increment(
    State(shared): State<Arc<Shared>>,
    Asked(Extension(who)): Client,
    path: KeyPath,
    Asked(Query(query)): Asked<Query<IncrementQuery>>,
    headers: HeaderMap,
) -> Result<Response, Refused> {
    refuse_conditions_and_body(&headers)?;
    let (table, key) = path.decode(query.key_encoding)?;
    let ttl = WriteQuery { ttl: query.ttl, ttl_ms: query.ttl_ms, key_encoding: None }.ttl()?;
    let increment =
        Mutation::increment_from(top(&key), query.by.unwrap_or(1), query.initial.unwrap_or(0), ttl);
    let table = shared.open_served(&who, &table).await?.sdk_table()?;
    let change = write(&shared, &who, &table, vec![increment], idempotency_key(&headers)?)
        .await?
        .change()
        .unwrap_or_default();
    Ok(axum::Json(json!({"value": change.number, "version": change.version})).into_response())
}

/// A job may lead a commit that it shares with Redis commands, and must then wake the clients that are blocked on their keys.
async fn open_for_jobs(shared: &Arc<Shared>, who: &Who, table: &str) -> Result<Context, Refused> {
    let cx = open(shared, who, table).await?.at_primary_if(true);
    Ok(Context { bus: Arc::new(shared.buses.of(table, who.clone(), Arc::default())), ..cx })
}

/// It runs as the Redis command does, which knows the expiry of a hash whose fields expire too.
pub(super) async fn set_ttl(
    State(shared): State<Arc<Shared>>,
    Asked(Extension(who)): Client,
    path: KeyPath,
    Asked(Query(query)): Asked<Query<WriteQuery>>,
    headers: HeaderMap,
) -> Result<Response, Refused> {
    refuse_conditions_and_body(&headers)?;
    let (table, key) = path.decode(query.key_encoding)?;
    let ttl = query
        .ttl()?
        .ok_or_else(|| bad("give ttl or ttl_ms; to remove the expiry, use DELETE on this path"))?;
    let cx = open_for_jobs(&shared, &who, &table).await?;
    let changed = pexpire(cx, vec!["pexpire".into(), key, ttl.as_millis().to_string().into()]).await?;
    Ok(if changed == Reply::Int(1) { StatusCode::NO_CONTENT.into_response() } else { absent() })
}

pub(super) async fn remove_ttl(
    State(shared): State<Arc<Shared>>,
    Asked(Extension(who)): Client,
    path: KeyPath,
    Asked(Query(query)): Asked<Query<KeyQuery>>,
    headers: HeaderMap,
) -> Result<Response, Refused> {
    refuse_conditions_and_body(&headers)?;
    let (table, key) = path.decode(query.key_encoding)?;
    let cx = open_for_jobs(&shared, &who, &table).await?;
    let changed = persist(cx.clone(), vec!["persist".into(), key.clone()]).await?;
    let exists = changed == Reply::Int(1) || cx.heads(&[key]).await?.iter().any(Option::is_some);
    Ok(if exists { StatusCode::NO_CONTENT.into_response() } else { absent() })
}
