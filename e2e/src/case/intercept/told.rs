//! `undb status` tells what stores, routers and clients have stopped, and a person lets a held route go.

use super::{CASE, expect, status_when, tool, until};
use crate::case::{Failure, say};
use crate::harness::{Cluster, HarnessError};
use futures::{StreamExt, stream};
use undb_proto::v1::{self, kv_client::KvClient};
use undb_runtime::{Credentials, rpc};
use undb_sdk::{Admin, Client, ErrorCode, Options};

/// A table that metadata forgets with the loaded one, and that nobody needs.
pub(super) const SPARE: &str = "spare";
const REASON: &str = "it was made after the copy that we restored";

fn admin(cluster: &Cluster) -> Result<Admin, Failure> {
    let admin = Admin::new(&Options::new([cluster.endpoint()]));
    Ok(admin.map_err(HarnessError::client("reaching the admin API"))?)
}

/// Waits for a line of the status that begins so, and prints it.
pub(super) async fn shown(cluster: &Cluster, start: &str) -> Result<(), Failure> {
    let find =
        |status: &v1::StatusResponse| status.intercepted.iter().find(|l| l.starts_with(start)).cloned();
    let what = format!("`{start}` in the status");
    let status = status_when(&admin(cluster)?, &what, |status| find(status).is_some()).await?;
    say(CASE, format_args!("`undb status`: intercepted by {}", find(&status).unwrap_or_default()));
    Ok(())
}

/// A client of another cluster has the address of one of our stores.
pub(super) async fn ask_as_stranger(cluster: &Cluster) -> Result<(), Failure> {
    let status = status_when(&admin(cluster)?, "a healthy cluster", |status| status.healthy).await?;
    let store = status.stores.into_iter().find_map(|store| store.store).unwrap_or_default();
    let header = v1::Header { cluster_id: "another".into(), store_id: store.store_id, ..Default::default() };
    let get = v1::kv_request::Op::Get(Default::default());
    let request =
        v1::KvRequests { requests: vec![v1::KvRequest { id: 1, header: Some(header), op: Some(get) }] };
    let answer = until("an answer to the stranger", async || {
        let channel = rpc::auth_channel(&store.address, Credentials::default()).map_err(|e| e.to_string())?;
        let requests = stream::iter([request.clone()]).chain(stream::pending());
        let opened = KvClient::new(channel).session(requests).await.map_err(|e| e.to_string())?;
        let message = opened.into_inner().message().await.map_err(|e| e.to_string())?;
        message.and_then(|mut all| all.responses.pop()?.result).ok_or_else(|| "none".to_owned())
    })
    .await?;
    let is_refused =
        matches!(&answer, v1::kv_response::Result::Error(error) if error.rule() == v1::Rule::OtherCluster);
    expect(is_refused, &format!("a store has answered a client of another cluster: {answer:?}"))?;
    shown(cluster, "other_cluster (store").await
}

/// While metadata lacks the spare table and its stores serve it.
pub(super) async fn let_route_go(cluster: &Cluster) -> Result<(), Failure> {
    shown(cluster, "empties_table (router").await?;
    let options = Options::new([cluster.endpoint()]);
    let open = async || Client::connect(options.clone()).await?.table(SPARE).await;
    let table = open().await.map_err(HarnessError::client("opening a table that is held"))?;
    // The old metadata may be from before the level that passes need.
    let allow = ["allow", "empties_table", "--table", SPARE, "--who", "ada", "--reason", REASON];
    let answer = until("a pass", async || tool(cluster, &allow).map_err(|error| error.to_string())).await?;
    until("the router to let go", async || is_gone(open().await.map(drop))).await?;
    until("the client to let go", async || is_gone(table.get("key").await.map(drop))).await?;
    let decisions = tool(cluster, &["mode"])?;
    expect(decisions.contains(REASON), &format!("the reason is not written down: {decisions}"))?;
    say(CASE, format_args!("`undb allow`: {answer}; both have let go of that table, and of no other"));
    Ok(())
}

fn is_gone(found: Result<(), undb_sdk::Error>) -> Result<(), String> {
    match found {
        Err(error) if error.code() == ErrorCode::TableNotFound => Ok(()),
        other => Err(format!("{other:?}")),
    }
}
