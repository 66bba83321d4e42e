//! Strangers at ports with TLS, who get more or less far with its handshake.

use super::strangers::{Report, connect};
use super::{Failure, LONG, Run};
use crate::harness::HarnessError;
use futures::StreamExt;
use std::error::Error;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncWriteExt, copy, sink};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore};

/// A process of this case has room for 128 strangers. Few at a time, because a debug build computes handshakes slowly.
const FEW: Size = Size { each_port: 160, abreast: 16, stay: Duration::from_millis(500) };
/// They stay for longer than the 10 s that a connection has for its first byte.
const MANY: Size = Size { each_port: 700, abreast: 256, stay: Duration::from_secs(12) };
const ARRIVE_WITHIN: Duration = Duration::from_secs(10);

struct Size {
    each_port: usize,
    /// Connections that are begun at the same time.
    abreast: usize,
    stay: Duration,
}

/// What a crowd does before it falls silent.
#[derive(Clone, Copy, Debug)]
pub enum Handshake {
    /// It only connects.
    Silent,
    /// Half of a ClientHello, which the process must keep.
    Half,
    /// All of it, which costs the process a signature.
    Full,
}

impl Handshake {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Silent, Self::Half, Self::Full];

    /// For people.
    pub fn name(self) -> &'static str {
        match self {
            Self::Silent => "TLS, silent",
            Self::Half => "TLS, half a hello",
            Self::Full => "TLS, full handshake",
        }
    }

    /// Comes to every address, stays for a while and leaves. `ca` is no secret: every client has it.
    pub async fn come(self, addresses: &[String], ca: &str, run: Run) -> Result<Report, Failure> {
        let size = if run.duration < LONG { FEW } else { MANY };
        let stranger =
            Stranger::new(ca).map_err(|e| HarnessError::Other(format!("making a TLS client: {e}")))?;
        let visits = futures::stream::iter(addresses.iter().cycle().take(size.each_port * addresses.len()));
        let arriving = visits.map(|address| timeout(ARRIVE_WITHIN, stranger.arrive(address, self)));
        let arrived: Vec<_> = arriving.buffer_unordered(size.abreast).collect().await;
        let staying = arrived.into_iter().flatten().flatten().map(|mut stream| async move {
            timeout(size.stay, copy(&mut stream, &mut sink())).await.is_ok()
        });
        let ended = futures::future::join_all(staying).await;
        let report =
            Report { connected: ended.len(), closed: ended.iter().filter(|closed| **closed).count() };
        if report.closed == 0 {
            return Err(Failure::Found(format!("{}: {report}", self.name())));
        }
        Ok(report)
    }
}

struct Stranger {
    connector: TlsConnector,
    server: ServerName<'static>,
    hello: Vec<u8>,
}

impl Stranger {
    fn new(ca: &str) -> Result<Self, Box<dyn Error>> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(ca.as_bytes())?)?;
        let config = ClientConfig::builder_with_provider(Arc::new(undb_runtime::tls::provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        let (config, server, mut hello) =
            (Arc::new(config), ServerName::from(Ipv4Addr::LOCALHOST), Vec::new());
        ClientConnection::new(config.clone(), server.clone())?.write_tls(&mut hello)?;
        Ok(Self { connector: config.into(), server, hello })
    }

    async fn arrive(&self, address: &str, handshake: Handshake) -> io::Result<TcpStream> {
        let mut stream = connect(address).await?;
        match handshake {
            Handshake::Silent => {}
            Handshake::Half => stream.write_all(&self.hello[..self.hello.len() / 2]).await?,
            Handshake::Full => drop(self.connector.connect(self.server.clone(), &mut stream).await?),
        }
        Ok(stream)
    }
}
