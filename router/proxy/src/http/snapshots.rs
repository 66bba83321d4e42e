//! Opens, renews and closes snapshots, and reads several keys of one. Single keys and scans use the ordinary handlers.
//!
//! The token is part of the path, because earlier releases ignore unknown parameters on a `GET` of a key, and would answer with
//! current data.

use super::body::received;
use super::json::{Bounded, Lazy, counted_response, parse_json};
use super::key::from_base64;
use super::scan::Encoding;
use super::{Asked, Client, NoQuery, Refused, bad, open_in_snapshot};
use crate::command::top;
use crate::keyspace::Found;
use crate::room::Incoming;
use crate::server::Shared;
use crate::snapshots;
use axum::body::Body;
use axum::extract::{Extension, Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::sync::Arc;
use undb_gateway::MULTI_GET_KEYS_MAX;
use undb_sdk::Record;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OpenBody {
    tables: Bounded<String, { snapshots::TABLES_MAX }>,
}

pub(super) async fn open(
    State(shared): State<Arc<Shared>>,
    Asked(Extension(who)): Client,
    Asked(Query(NoQuery {})): Asked<Query<NoQuery>>,
    body: Body,
) -> Result<Response, Refused> {
    let mut incoming = Incoming::new(&shared.room);
    let body = received(body, &mut incoming).await?;
    let OpenBody { tables } = parse_json(&body, r#"{"tables": ["default"]}"#)?;
    let token = snapshots::open(&shared, &who, &tables.into_items("tables of a snapshot")?).await?;
    Ok((StatusCode::CREATED, axum::Json(json!({"snapshot": token}))).into_response())
}

pub(super) async fn renew(
    State(shared): State<Arc<Shared>>,
    Asked(Extension(who)): Client,
    Asked(Path(token)): Asked<Path<String>>,
    Asked(Query(NoQuery {})): Asked<Query<NoQuery>>,
) -> Result<StatusCode, Refused> {
    snapshots::renew(&shared, &who, &token).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn close(
    State(shared): State<Arc<Shared>>,
    Asked(Extension(who)): Client,
    Asked(Path(token)): Asked<Path<String>>,
    Asked(Query(NoQuery {})): Asked<Query<NoQuery>>,
) -> Result<StatusCode, Refused> {
    snapshots::close(&shared, &who, &token).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct MultiGetQuery {
    #[serde(default)]
    encoding: Encoding,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MultiGetBody {
    keys: Option<Bounded<String, MULTI_GET_KEYS_MAX>>,
    keys_base64: Option<Bounded<String, MULTI_GET_KEYS_MAX>>,
}

impl MultiGetBody {
    fn into_keys(self) -> Result<Vec<Bytes>, Refused> {
        let (keys, is_base64) = match (self.keys, self.keys_base64) {
            (Some(keys), None) => (keys, false),
            (None, Some(keys)) => (keys, true),
            _ => return Err(bad("give either keys or keys_base64")),
        };
        let keys = keys.into_items("keys of a multi-get")?;
        if !is_base64 {
            return Ok(keys.into_iter().map(Bytes::from).collect());
        }
        let decode = |(index, key): (usize, String)| {
            from_base64(&format!("keys_base64[{index}]"), key.as_bytes()).map_err(|why| bad(&why))
        };
        keys.into_iter().enumerate().map(decode).collect()
    }
}

pub(super) async fn multi_get(
    State(shared): State<Arc<Shared>>,
    Asked(Extension(who)): Client,
    Asked(Path((token, table))): Asked<Path<(String, String)>>,
    Asked(Query(MultiGetQuery { encoding })): Asked<Query<MultiGetQuery>>,
    body: Body,
) -> Result<Response, Refused> {
    let mut incoming = Incoming::new(&shared.room);
    let body = received(body, &mut incoming).await?;
    let keys = parse_json::<MultiGetBody>(&body, r#"{"keys": ["a", "b"]}"#)?.into_keys()?;
    let cx = open_in_snapshot(&shared, &who, &table, &token).await?;
    let stored = cx.records(&keys, top, true).await?;
    let records = cx.with_whole_strings(&keys, stored).await?;
    let found = |(key, record): (&Bytes, Option<Record>)| Some(Found { key: top(key), record: record? });
    let found: Vec<Option<Found>> = keys.iter().zip(records).map(found).collect();
    let records = Lazy(found.iter().map(|found| encoding.show(found.as_ref()?)));
    counted_response(&MultiGetResponse { encoding: encoding.name(), records }, &cx.unwritten)
}

#[derive(Serialize)]
struct MultiGetResponse<R> {
    encoding: &'static str,
    records: R,
}
