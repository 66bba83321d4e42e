//! Recognises endpoints that are the ports of other protocols, where no retry can help.

use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};
use undb_runtime::tls::{self, DialError};
use undb_runtime::{Credentials, Tls};

use crate::{Error, Result};

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// This is the connection preface and an empty SETTINGS frame.
const HTTP2_GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// It offers the versions 5.0 to 5.4.
const BOLT_GREETING: &[u8] = b"\x60\x60\xb0\x17\0\x04\x04\x05\0\0\0\0\0\0\0\0\0\0\0\0";

/// What the endpoints of a client should be.
#[derive(Clone, Copy)]
pub(crate) enum ExpectedPort {
    Access,
    Gateway,
}

impl ExpectedPort {
    /// Fails if every endpoint speaks another protocol. It opens connections, so call it only after a failure.
    pub async fn check(
        self,
        endpoints: &[String],
        credentials: &Credentials,
        deadline: Instant,
    ) -> Result<()> {
        let mut mistakes = Vec::new();
        for endpoint in endpoints {
            let probe = Box::pin(other_protocol(endpoint, credentials.tls.as_ref()));
            let probed = timeout_at(deadline.min(Instant::now() + PROBE_TIMEOUT), probe).await;
            let Ok(Some(protocol)) = probed else { return Ok(()) };
            mistakes
                .push(format!("{endpoint} is a port for {protocol} clients and does not speak UNDB's API"));
        }
        let advice = match self {
            Self::Access => "use an access address, which `undb dev` prints as `api` (port 7380 by default)",
            Self::Gateway => {
                "use the `grpc` address of a proxy, which `undb dev` prints (port 7384 by default)"
            }
        };
        Err(Error::Unreachable {
            addresses: endpoints.to_vec(),
            cause: format!("{}; {advice}", mistakes.join("; ")),
        })
    }
}

async fn other_protocol(address: &str, tls: Option<&Tls>) -> Option<&'static str> {
    let reply = match reply_to(address, tls, HTTP2_GREETING).await {
        Ok(reply) => reply,
        // Bolt and HTTP/1 servers hang up on that greeting. Both answer this one, HTTP with an error.
        Err(_) => reply_to(address, tls, BOLT_GREETING).await.ok()?,
    };
    match &reply {
        b"HTTP" => Some("HTTP"),
        [b'-', ..] => Some("Redis"),
        [0, 0, _, 5] => Some("Bolt"),
        _ => None,
    }
}

/// Returns the first bytes of the reply. The greetings contain no secret.
async fn reply_to(address: &str, tls: Option<&Tls>, greeting: &[u8]) -> io::Result<[u8; 4]> {
    if let Some(tls) = tls {
        match tls::connect(address, tls).await {
            Ok(stream) => return exchange(stream, greeting).await,
            Err(DialError::Tcp { source, .. }) => return Err(source),
            // The Redis port can be without TLS in a cluster that has it.
            Err(DialError::Tls { .. }) => {}
        }
    }
    exchange(TcpStream::connect(address).await?, greeting).await
}

async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, greeting: &[u8]) -> io::Result<[u8; 4]> {
    stream.write_all(greeting).await?;
    stream.flush().await?;
    let mut reply = [0; 4];
    stream.read_exact(&mut reply).await?;
    Ok(reply)
}
