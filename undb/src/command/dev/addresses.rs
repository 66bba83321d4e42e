//! The addresses: free, distinct, and on loopback unless there is a token and plaintext is allowed.

use super::Args;
use crate::exit::{Failure, Outcome};
use std::net::SocketAddr;
use undb_runtime::rpc;

const GRPC: &str = "127.0.0.1:7384";
const ADMIN: &str = "127.0.0.1:7386";

/// Checked addresses, as they were given.
#[derive(Clone, Debug)]
pub struct Addresses {
    pub api: String,
    pub resp: String,
    pub http: String,
    pub grpc: String,
    pub bolt: String,
    pub graph_http: String,
    pub console: String,
    pub admin: String,
    /// What others on this machine dial when --api is on all interfaces.
    pub api_advertise: Option<String>,
}

impl Addresses {
    /// Refuses what cannot work before anything is started. A port may still be taken in between;
    /// then the part that wanted it says so.
    pub async fn check(args: &Args) -> Outcome<Self> {
        // Who moves the API runs several of these side by side, and may not know of graphs.
        let is_usual = args.api.ends_with(":7380");
        let choose = |given: &Option<String>, usual: String| {
            given.clone().unwrap_or(if is_usual { usual } else { "127.0.0.1:0".into() })
        };
        let usual = undb_graph_proxy::Config::default();
        let (bolt, graph_http) = (choose(&args.bolt, usual.bolt), choose(&args.graph_http, usual.http));
        let console =
            given_or_free(args.console.clone(), choose(&None, undb_console::Config::default().listen)).await;
        let grpc = given_or_free(args.grpc.clone(), choose(&None, GRPC.into())).await;
        let admin = given_or_free(args.admin.clone(), choose(&None, ADMIN.into())).await;
        let named = [
            ("--api", &args.api),
            ("--resp", &args.resp),
            ("--http", &args.http),
            ("--grpc", &grpc),
            ("--bolt", &bolt),
            ("--graph-http", &graph_http),
            ("--console", &console),
            ("--admin", &admin),
        ];
        let mut bound = Vec::new();
        for (flag, address) in named.into_iter().chain(args.link.iter().map(|link| ("--link", link))) {
            let resolved = resolve(flag, address).await?;
            // As in `undb run`, the admin port serves no records and takes no token.
            let is_exposed = flag != "--admin" && resolved.iter().any(|a| !a.ip().is_loopback());
            if is_exposed && !(args.token_file.is_some() && args.plaintext.allow_plaintext) {
                return Err(Failure::usage(format!(
                    "{flag} {address} is reachable from other machines, and `undb dev` has no TLS; listen on \
                     127.0.0.1, or on a trusted network give both --token-file FILE and --allow-plaintext"
                )));
            }
            // Held until all are bound, so that two of them on one port are found out too.
            bound.push(rpc::bind(address, flag).await?);
        }
        let api = resolve("--api", &args.api).await?;
        if api.iter().any(|a| a.ip().is_unspecified() && a.port() == 0) {
            return Err(Failure::usage(
                "--api needs an explicit port when it listens on all interfaces, for example 0.0.0.0:7380",
            ));
        }
        let api_advertise = api.first().filter(|a| a.ip().is_unspecified()).map(|a| match a {
            SocketAddr::V4(_) => format!("127.0.0.1:{}", a.port()),
            SocketAddr::V6(_) => format!("[::1]:{}", a.port()),
        });
        drop(bound);
        Ok(Self {
            api: args.api.clone(),
            resp: args.resp.clone(),
            http: args.http.clone(),
            grpc,
            bolt,
            graph_http,
            console,
            admin,
            api_advertise,
        })
    }
}

/// Earlier releases had no console or gateway, and started even if their default ports were taken.
async fn given_or_free(given: Option<String>, default: String) -> String {
    match given {
        Some(given) => given,
        None if rpc::bind(&default, "a default port").await.is_ok() => default,
        None => "127.0.0.1:0".into(),
    }
}

async fn resolve(flag: &str, address: &str) -> Outcome<Vec<SocketAddr>> {
    let refuse = |why: String| {
        Failure::usage(format!("{flag} {address}: {why}; expected HOST:PORT, for example 127.0.0.1:7380"))
    };
    let found: Vec<SocketAddr> =
        tokio::net::lookup_host(address).await.map_err(|e| refuse(e.to_string()))?.collect();
    if found.is_empty() { Err(refuse("the name does not resolve to an address".into())) } else { Ok(found) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_console_gives_way_unless_its_port_was_asked_for() {
        let address = undb_runtime::listen::unused_address().expect("a free port").to_string();
        assert_eq!(given_or_free(None, address.clone()).await, address);
        let _taken = rpc::bind(&address, "a test").await.expect("bound");
        assert_eq!(given_or_free(None, address.clone()).await, "127.0.0.1:0");
        assert_eq!(given_or_free(Some(address.clone()), address.clone()).await, address);
    }
}
