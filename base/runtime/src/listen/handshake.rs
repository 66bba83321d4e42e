//! The TLS handshake of one connection.
//!
//! It costs its caller nothing and us a signature. So handshakes compute in turns, on half of the cores at most: the
//! others go on with the work of those who are in. Nobody can be told apart yet, so turns go by arrival; a flood makes
//! its own source lose places (`slots`), and who waits for too long is cut off like who is slow.

use super::connection::Io;
use super::{Speaks, plain};
use crate::tls::Tls;
use rustls::ServerConfig;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::{Arc, LazyLock};
use std::task::ready;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::PollSemaphore;

/// Its turns included.
const HANDSHAKE_WITHIN: Duration = Duration::from_secs(5);
/// First byte of every TLS connection: the record type of a handshake.
const HANDSHAKE_RECORD: u8 = 0x16;

/// Of all listeners of the process.
static TURNS: LazyLock<Arc<Semaphore>> = LazyLock::new(|| {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    Arc::new(Semaphore::new((cores / 2).max(1)))
});

/// What a listener shows.
#[derive(Clone, Debug)]
pub(super) enum Certificates {
    /// The newest of the process.
    Process(Tls),
    /// Those of one port.
    Own(Arc<ServerConfig>),
}

impl Certificates {
    fn config(&self, speaks: Speaks) -> Option<Arc<ServerConfig>> {
        let now = match self {
            Self::Process(tls) => tls.now(),
            Self::Own(config) => return Some(config.clone()),
        };
        let servers = now.server.as_ref()?;
        Some(if speaks == Speaks::Rpc { servers.rpc.clone() } else { servers.public.clone() })
    }
}

enum Failed {
    Plain,
    Tls(io::Error),
}

/// `None`: there is no connection; it was counted and logged why.
pub(super) async fn handshake(stream: TcpStream, tls: &Certificates, speaks: Speaks) -> Option<Io> {
    let (reason, problem) = match timeout(HANDSHAKE_WITHIN, shake(stream, tls, speaks)).await {
        Ok(Ok(stream)) => return Some(stream),
        Ok(Err(Failed::Plain)) => ("plain", "it does not speak TLS".to_owned()),
        Ok(Err(Failed::Tls(error))) => ("tls", error.to_string()),
        Err(_) => ("timeout", "it did not finish in time".to_owned()),
    };
    metrics::counter!("undb_tls_handshake_failures_total", "reason" => reason).increment(1);
    tracing::debug!(reason, problem, "tls handshake failed");
    None
}

async fn shake(stream: TcpStream, tls: &Certificates, speaks: Speaks) -> Result<Io, Failed> {
    let mut first = [0];
    let seen = stream.peek(&mut first).await.map_err(Failed::Tls)?;
    if seen == 1 && first[0] != HANDSHAKE_RECORD {
        plain::answer(stream, speaks).await;
        return Err(Failed::Plain);
    }
    let Some(config) = tls.config(speaks) else {
        return Err(Failed::Tls(io::Error::other("no certificate is configured")));
    };
    let accepting = TlsAcceptor::from(config).accept(stream);
    let inner = in_turns(TURNS.clone(), accepting).await.map_err(Failed::Tls)?;
    Ok(Io::Tls(Box::new(inner)))
}

/// Runs something that computes and waits. It has a turn while it computes and none while it waits: a peer that says
/// nothing would keep it.
async fn in_turns<T>(turns: Arc<Semaphore>, run: impl Future<Output = T>) -> T {
    let mut turns = PollSemaphore::new(turns);
    let mut run = pin!(run);
    poll_fn(|cx| {
        let _turn = ready!(turns.poll_acquire(cx));
        run.as_mut().poll(cx)
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[tokio::test]
    async fn a_handshake_computes_in_its_turn_and_has_none_while_it_waits() {
        let turns = Arc::new(Semaphore::new(1));
        let taken = turns.clone().acquire_owned().await.expect("open");
        let mut computes = Box::pin(in_turns(turns.clone(), std::future::ready(())));
        assert!((&mut computes).now_or_never().is_none());
        drop(taken);
        computes.await;
        let mut waits = Box::pin(in_turns(turns.clone(), std::future::pending::<()>()));
        assert!((&mut waits).now_or_never().is_none());
        assert_eq!(turns.available_permits(), 1);
    }
}
