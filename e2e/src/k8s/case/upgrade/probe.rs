//! Calls single processes of the database through `kubectl port-forward`.

use crate::harness::{HarnessError, Result};
use crate::k8s::objects::CONTROL_PLANE;
use crate::k8s::{Stage, state};
use serde_json::Value;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Child;
use undb_proto::v1::{
    self, access_client::AccessClient, control_client::ControlClient, kv_client::KvClient,
    meta_client::MetaClient, router_client::RouterClient,
};
use undb_runtime::rpc::{AuthChannel, auth_channel};
use undb_runtime::{Bearer, Credentials, Tls, TlsOptions, TlsPem};

const CALL_WAIT: Duration = Duration::from_secs(15);
/// The gRPC status code for an invalid token.
const UNAUTHENTICATED: i32 = 16;

fn other(error: impl std::fmt::Display) -> HarnessError {
    HarnessError::Other(error.to_string())
}

/// Reads an entry of the ControlPlane's Secret whose name ends with `suffix`.
pub(super) async fn secret_entry(stage: &Stage, suffix: &str, key: &str) -> Result<String> {
    let template = format!("go-template={{{{index .data {key:?} | base64decode}}}}");
    stage.kube.kubectl(&["get", "secret", &format!("{CONTROL_PLANE}-{suffix}"), "-o", &template]).await
}

pub(super) fn component(pod: &Value) -> &str {
    pod["metadata"]["labels"]["undb.io/component"].as_str().unwrap_or_default()
}

/// A caller with the certificate of the database's own processes.
pub(super) struct Probe<'a> {
    stage: &'a Stage,
    tls: Tls,
}

impl<'a> Probe<'a> {
    pub async fn new(stage: &'a Stage) -> Result<Self> {
        let pem = TlsPem {
            ca: secret_entry(stage, "tls", "ca.crt").await?.into_bytes(),
            cert: Some(secret_entry(stage, "tls", "tls.crt").await?.into_bytes()),
            key: Some(secret_entry(stage, "tls", "tls.key").await?.into_bytes()),
        };
        Ok(Self { stage, tls: Tls::open(TlsOptions::Pem(pem)).map_err(other)? })
    }

    /// Whether the process in a Pod accepts a token. A failure for any other reason is an error.
    pub async fn accepts(&self, pod: &Value, token: &str) -> Result<bool> {
        let call = Box::pin(async {
            let (_forward, address) = self.forward(pod).await?;
            match component(pod) {
                "proxy" => redis_accepts(&address, token).await,
                role => grpc_accepts(role, self.channel(&address, token)?).await,
            }
        });
        tokio::time::timeout(CALL_WAIT, call).await.map_err(other)?
    }

    /// The members of the metadata group, as the member in this Pod knows them.
    pub async fn members(&self, pod: &Value, admin_token: &str) -> Result<Vec<v1::MetaMember>> {
        let call = Box::pin(async {
            let (_forward, address) = self.forward(pod).await?;
            let mut client = MetaClient::new(self.channel(&address, admin_token)?);
            client.meta_status(v1::Empty {}).await.map(|status| status.into_inner().members).map_err(other)
        });
        tokio::time::timeout(CALL_WAIT, call).await.map_err(other)?
    }

    fn channel(&self, address: &str, token: &str) -> Result<AuthChannel> {
        let bearer = Bearer::new(Some(token)).map_err(other)?;
        auth_channel(address, Credentials::new(bearer, Some(self.tls.clone()))).map_err(other)
    }

    /// Returns an address for the main port of a Pod. It works until the child is dropped.
    async fn forward(&self, pod: &Value) -> Result<(Child, String)> {
        let port = format!(":{}", pod["spec"]["containers"][0]["ports"][0]["containerPort"]);
        let mut command = self.stage.kube.command("kubectl");
        command.args(["-n", &self.stage.kube.namespace, "port-forward", &state::name(pod), &port]);
        command.stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn().map_err(HarnessError::io("forwarding a port"))?;
        // The pipe stays open, because kubectl would otherwise exit when it prints its next line.
        let out = child.stdout.as_mut().ok_or_else(|| other("kubectl has no output"))?;
        let mut line = String::new();
        BufReader::new(out).read_line(&mut line).await.map_err(HarnessError::io("forwarding a port"))?;
        // The line is "Forwarding from 127.0.0.1:PORT -> 7390", but the certificate names localhost.
        let local = line.split(' ').nth(2).and_then(|address| address.rsplit_once(':'));
        let (_, port) = local.ok_or_else(|| other(format!("kubectl port-forward printed {line:?}")))?;
        Ok((child, format!("localhost:{port}")))
    }
}

/// Makes a call that changes nothing.
async fn grpc_accepts(role: &str, channel: AuthChannel) -> Result<bool> {
    let answer = match role {
        "meta" => MetaClient::new(channel).meta_status(v1::Empty {}).await.map(drop),
        "control" => {
            // The token is checked first. The wrong cluster then ends the request.
            let request = v1::LocateKeyRequest { cluster_id: "none".into(), ..Default::default() };
            ControlClient::new(channel).locate_key(request).await.map(drop)
        }
        "access" => AccessClient::new(channel).discover(v1::DiscoverRequest::default()).await.map(drop),
        "routing" => RouterClient::new(channel).resolve(v1::ResolveRequest::default()).await.map(drop),
        _ => KvClient::new(channel).session(futures::stream::empty::<v1::KvRequests>()).await.map(drop),
    };
    match answer {
        Ok(()) => Ok(true),
        Err(status) if status.code() as i32 == UNAUTHENTICATED => Ok(false),
        Err(status) => Err(other(status)),
    }
}

async fn redis_accepts(address: &str, token: &str) -> Result<bool> {
    let client = redis::Client::open(format!("redis://{address}/")).map_err(other)?;
    let config = redis::AsyncConnectionConfig::new()
        .set_connection_timeout(Some(CALL_WAIT))
        .set_response_timeout(Some(CALL_WAIT));
    let mut connection = client.get_multiplexed_async_connection_with_config(&config).await.map_err(other)?;
    let answer = redis::cmd("AUTH").arg(token).exec_async(&mut connection).await;
    match answer {
        Ok(()) => Ok(true),
        Err(error) if error.code() == Some("WRONGPASS") => Ok(false),
        Err(error) => Err(other(error)),
    }
}
