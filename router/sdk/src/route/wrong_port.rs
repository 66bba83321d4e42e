//! Recognises endpoints that are the ports of other protocols, where no retry can help.

use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};
use undb_runtime::tls::{self, DialError};
use undb_runtime::{Credentials, Tls};

use crate::{Error, Result};

/// A silent endpoint delays the next attempt by this time.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const PROBES_MAX: u32 = 5;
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

/// Looks for a wrong port between the attempts of one call.
pub(crate) struct PortCheck {
    expected: ExpectedPort,
    probes_left: u32,
}

impl PortCheck {
    pub fn new(expected: ExpectedPort) -> Self {
        Self { expected, probes_left: PROBES_MAX }
    }

    /// Fails if every endpoint speaks another protocol. Call it whenever all endpoints have failed.
    ///
    /// It probes again only if the last probe timed out, as it can on a busy machine.
    pub async fn run(
        &mut self,
        endpoints: &[String],
        credentials: &Credentials,
        deadline: Instant,
    ) -> Result<()> {
        let Some(probes_left) = self.probes_left.checked_sub(1) else { return Ok(()) };
        let mut mistakes = Vec::new();
        for endpoint in endpoints {
            let probe = Box::pin(other_protocol(endpoint, credentials.tls.as_ref()));
            let probed = timeout_at(deadline.min(Instant::now() + PROBE_TIMEOUT), probe).await;
            self.probes_left = if probed.is_err() { probes_left } else { 0 };
            let Ok(Some(protocol)) = probed else { return Ok(()) };
            mistakes
                .push(format!("{endpoint} is a port for {protocol} clients and does not speak UNDB's API"));
        }
        let advice = match self.expected {
            ExpectedPort::Access => {
                "use an access address, which `undb dev` prints as `api` (port 7380 by default)"
            }
            ExpectedPort::Gateway => {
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

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn a_probe_is_repeated_only_after_a_timeout() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let endpoints = [listener.local_addr().expect("an address").to_string()];
        let (mut check, credentials) = (PortCheck::new(ExpectedPort::Access), Credentials::default());
        check.run(&endpoints, &credentials, Instant::now()).await.expect("nothing has answered");

        let server = tokio::spawn(async move {
            let mut connections = Vec::new();
            while let Ok((mut stream, _)) = listener.accept().await {
                let _closed = stream.write_all(b"-ERR unknown command\r\n").await;
                connections.push(stream);
            }
        });
        let deadline = Instant::now() + Duration::from_secs(90);
        let error = loop {
            assert!(check.probes_left > 0, "the check has given up");
            if let Err(error) = check.run(&endpoints, &credentials, deadline).await {
                break error.to_string();
            }
        };
        assert!(error.contains("a port for Redis clients"), "{error}");
        assert_eq!(check.probes_left, 0);
        server.abort();
    }
}
