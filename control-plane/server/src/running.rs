//! A server that was started.

use crate::ServerError;
use std::net::SocketAddr;
use std::path::PathBuf;
use undb_runtime::admin::Readiness;
use undb_runtime::{CallCheck, Checks, Credentials, Role, RoleTokens, Shutdown, TaskFailure};
use undb_runtime::{Tasks, Tls, TlsFiles, rpc};

/// What clients ask in one message: names of tables, and what they know of them. Decoded it takes many times as much
/// memory, so it is far below what processes of the cluster send each other.
pub(crate) const QUESTION_BYTES_MAX: usize = 1 << 20;

/// A role of the control plane that serves.
pub type Running = undb_runtime::Running<ServerRole>;

/// What its handle shows.
#[derive(Debug)]
pub struct ServerRole {
    /// Where it listens; the port is the real one when 0 was asked for.
    pub address: SocketAddr,
}

impl Role for ServerRole {
    type Error = TaskFailure;

    fn outcome(&self, tasks: Result<(), TaskFailure>) -> Result<(), TaskFailure> {
        tasks
    }
}

/// What every role needs around its own work.
#[derive(Clone, Debug)]
pub(crate) struct Shell {
    pub tasks: Tasks,
    pub readiness: Readiness,
    pub concerns: undb_runtime::Concerns,
    /// Shown to others.
    pub credentials: Credentials,
    /// For what clients call.
    pub check: CallCheck,
    /// For what administrators call.
    pub admin: CallCheck,
    /// For what only processes of the cluster call.
    pub internal: CallCheck,
    /// How others reach this process.
    pub advertise: String,
}

/// A bound listener with the shell of the role that will serve on it.
pub(crate) struct Bound {
    pub shell: Shell,
    pub listener: tokio::net::TcpListener,
    pub address: SocketAddr,
}

impl Bound {
    /// Binds where a configuration says, and reads its tokens and certificates. `token_files`: that of clients, and
    /// that of administrators.
    pub async fn open(
        listen: &str,
        advertise: &Option<String>,
        token_files: [&Option<PathBuf>; 2],
        tls: &Option<TlsFiles>,
        shutdown: Shutdown,
    ) -> Result<Self, ServerError> {
        let [client, admin] = token_files.map(Option::as_deref);
        let tokens = RoleTokens::open(client, admin)?;
        let listener = rpc::bind(listen, "listen").await?;
        let address = listener.local_addr().map_err(|source| ServerError::Io {
            what: "getting the local address",
            path: listen.into(),
            source,
        })?;
        let tls = tls.as_ref().map(Tls::open_server).transpose()?;
        let checks = Checks::new(&tokens, tls.as_ref())?;
        let shell = Shell {
            tasks: Tasks::new(shutdown),
            readiness: Readiness::default(),
            concerns: undb_runtime::Concerns::default(),
            check: checks.client,
            admin: checks.admin,
            internal: checks.internal,
            credentials: Credentials::new(tokens.shown(), tls),
            advertise: advertise.clone().unwrap_or_else(|| address.to_string()),
        };
        Ok(Self { shell, listener, address })
    }

    /// Serves `routes` from now on.
    pub fn serve(self, routes: rpc::Routes) -> Running {
        let Self { shell, listener, address } = self;
        let tls = shell.credentials.tls.clone();
        let serving = rpc::serve_over(listener, tls, routes, shell.tasks.shutdown().clone());
        shell.tasks.spawn_critical("rpc", serving);
        Running::new(ServerRole { address }, shell.tasks, shell.readiness).with_concerns(shell.concerns)
    }
}

/// Refuses to tell others an address that is everywhere, so that nobody can dial it, and several processes share it.
pub(crate) fn refuse_wildcard(advertise: &str) -> Result<(), ServerError> {
    if !advertise.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified()) {
        return Ok(());
    }
    let problem =
        format!("name the address that other processes connect to; {advertise} means all interfaces");
    Err(ServerError::Config { field: "advertise", problem })
}

/// 128 random bits in hex.
pub(crate) fn unique_id() -> String {
    format!("{:032x}", rand::random::<u128>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_nobody_can_dial_is_not_advertised() {
        for wildcard in ["0.0.0.0:7391", "[::]:7391"] {
            let refused = refuse_wildcard(wildcard).expect_err("all interfaces").to_string();
            assert!(refused.starts_with("advertise: name the address"), "{refused}");
        }
        for good in ["127.0.0.1:7391", "control-0.undb:7391", "[::1]:1"] {
            refuse_wildcard(good).expect("somebody's");
        }
    }
}
