//! HTTPS for the API server: a handshake with whatever certificate is served now.
//!
//! Every Pod of the cluster reaches this port. So it is a `Listener` as those of all roles: strangers push out the
//! oldest of the source that has most, nobody is silent for long, and refusals are counted.

use super::identity::Identity;
use crate::error::{Error, Result};
use axum::Extension;
use rustls::ServerConfig;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio_util::task::TaskTracker;
use undb_runtime::Shutdown;
use undb_runtime::listen::{Listener, http};

/// An API server has one or two connections, and the operator has little memory.
pub(super) const STRANGERS_MAX: usize = 128;
/// Answers under way when the end begins.
const DRAIN: Duration = Duration::from_secs(5);

fn tls(identity: Identity) -> Result<ServerConfig> {
    let provider = Arc::new(undb_runtime::tls::provider());
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|e| Error::Fatal(format!("TLS: {e}")))?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(identity));
    // One call at a time on a connection, so that the time for its head bounds all of it.
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

/// Serves until the end begins; answers under way have a moment more.
pub async fn serve(
    listener: TcpListener,
    identity: Identity,
    router: axum::Router,
    shutdown: Shutdown,
) -> Result<()> {
    let mut listener = Listener::apart(listener, tls(identity)?, STRANGERS_MAX);
    let connections = TaskTracker::new();
    loop {
        let connection = tokio::select! {
            () = shutdown.begun() => break,
            connection = listener.accept() => connection,
        };
        let router = router.clone().layer(Extension(connection.peer().clone()));
        connections.spawn(http::serve_connection(connection, router, shutdown.clone()));
    }
    connections.close();
    let _late_ones_are_cut = tokio::time::timeout(DRAIN.min(shutdown.remaining()), connections.wait()).await;
    Ok(())
}
