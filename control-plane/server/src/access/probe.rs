//! Repeats what a new client does after it has reached this process, and reports the step that fails.
//!
//! The probe opens new connections each time. It reads no key, so it wakes no shard and counts against no quota.

use crate::client::MetaClient;
use crate::report::Reporter;
use crate::routing::PROBE_HEADER;
use futures::stream::{FuturesUnordered, StreamExt};
use rand::seq::SliceRandom;
use std::time::Duration;
use tonic::metadata::MetadataValue;
use undb_meta::{DEFAULT_NAME, State};
use undb_proto::v1::{self, ProbeStep, TableState, kv_client::KvClient, router_client::RouterClient};
use undb_runtime::Credentials;
use undb_runtime::admin::Readiness;
use undb_runtime::rpc::{MESSAGE_BYTES_MAX, auth_channel};
use undb_sdk::groups::named;

const STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// Fewer failures in a row are not reported, because clients retry too.
const FAILURES_MIN: u32 = 3;
/// The probe asks for the route of the smallest of the N oldest tables.
const TABLES_COMPARED: usize = 8;
const STORES_TRIED: usize = 3;

/// Probes and reports. It never returns.
pub(super) async fn keep(
    identity: v1::ProcessReport,
    routers: Vec<String>,
    meta: MetaClient,
    credentials: Credentials,
    readiness: Readiness,
    concerns: undb_runtime::Concerns,
) {
    let mut reporter = Reporter::new(credentials.clone(), concerns);
    // Until the first success there is no evidence that clients work, so the first failure counts.
    let mut failures = FAILURES_MIN;
    loop {
        let state = meta.ready().await;
        let failure = probe(&state, &routers, &credentials).await.err();
        drop(state);
        failures = if failure.is_some() { failures.saturating_add(1) } else { 0 };
        let report = v1::ProcessReport {
            probe_failure: failure.filter(|_| failures >= FAILURES_MIN),
            not_ready: readiness.check().err().unwrap_or_default(),
            ..identity.clone()
        };
        let holder = meta.state().control_lease().address.clone();
        reporter.send_and_pause(vec![holder], report).await;
    }
}

async fn probe(state: &State, routers: &[String], credentials: &Credentials) -> Result<(), v1::ProbeFailure> {
    let failed = |step: ProbeStep, message: String| v1::ProbeFailure { step: step as i32, message };
    if !state.tenants().is_empty() && state.signer().is_none() {
        return Err(failed(ProbeStep::Login, "there is no key for signing access tokens".into()));
    }
    let group = named(state.router_groups(), DEFAULT_NAME);
    if group.is_some_and(|group| group.skip_probe) {
        return Ok(());
    }
    let routers = group.map(|group| &group.routers[..]).filter(|own| !own.is_empty()).unwrap_or(routers);
    let request = v1::ResolveRequest {
        cluster_id: state.cluster().cluster_id.clone(),
        table: small_table(state).unwrap_or_default(),
        ..Default::default()
    };
    let route =
        first_success(routers.to_vec(), |router| resolve(router, request.clone(), credentials.clone()));
    let route = route.await.map_err(|why| failed(ProbeStep::Route, why))?;
    let mut stores: Vec<String> = route.stores.into_iter().map(|store| store.address).collect();
    if stores.is_empty() {
        return Ok(());
    }
    stores.shuffle(&mut rand::rng());
    stores.truncate(STORES_TRIED);
    let opened = first_success(stores, |store| open_session(store, credentials.clone())).await;
    opened.map_err(|why| failed(ProbeStep::Store, why))
}

fn small_table(state: &State) -> Option<String> {
    let ready = state.tables().filter(|table| table.state() == TableState::TableReady);
    let smallest =
        ready.take(TABLES_COMPARED).min_by_key(|table| state.shards_of_table(table.table_id).count());
    smallest.map(|table| table.name.clone())
}

/// Calls all addresses concurrently. If all fail, the error is that of the last.
async fn first_success<T, F: Future<Output = Result<T, String>>>(
    addresses: Vec<String>,
    call: impl Fn(String) -> F,
) -> Result<T, String> {
    let mut calls = FuturesUnordered::new();
    for address in addresses {
        let answer = tokio::time::timeout(STEP_TIMEOUT, call(address.clone()));
        calls.push(async move {
            let answer = answer.await.unwrap_or_else(|_| Err("no answer in time".into()));
            answer.map_err(|why| format!("{address}: {why}"))
        });
    }
    let mut last = "no address is configured".to_owned();
    while let Some(answer) = calls.next().await {
        match answer {
            Ok(value) => return Ok(value),
            Err(why) => last = why,
        }
    }
    Err(last)
}

/// Without a table in the request, the route is empty.
async fn resolve(
    router: String,
    request: v1::ResolveRequest,
    credentials: Credentials,
) -> Result<v1::TableRoute, String> {
    let channel = auth_channel(&router, credentials).map_err(|error| error.to_string())?;
    let mut client = RouterClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let (cluster_id, has_table) = (request.cluster_id.clone(), !request.table.is_empty());
    let mut request = tonic::Request::new(request);
    request.metadata_mut().insert(PROBE_HEADER, MetadataValue::from_static("1"));
    let response = client.resolve(request).await.map_err(|status| status.message().to_owned())?.into_inner();
    match response.error {
        Some(error) if has_table => Err(error.message),
        _ if response.cluster_id != cluster_id => Err("it is starting, or belongs to another cluster".into()),
        _ => Ok(response.route.unwrap_or_default()),
    }
}

async fn open_session(store: String, credentials: Credentials) -> Result<(), String> {
    let channel = auth_channel(&store, credentials).map_err(|error| error.to_string())?;
    let session = KvClient::new(channel).session(futures::stream::empty::<v1::KvRequests>()).await;
    session.map(drop).map_err(|status| status.message().to_owned())
}
