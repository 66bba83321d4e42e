//! Client connections.

use super::keep_alive::{HYPER_PING_TIMEOUT, KeepAliveStream, Pings, TransferProgress};
use super::{CONNECTION_WINDOW_BYTES, Channel, STREAM_WINDOW_BYTES};
use crate::tls::Dialer;
use crate::{Bearer, Credentials, RuntimeError, Tls};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Endpoint;
use tower::util::MapResponse;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Of answers. Each frame costs its server a system call, and the default has room for 15 values of 1 KB.
const FRAME_BYTES_MAX: u32 = 64 << 10;
// IMPORTANT: without these a channel whose peer vanished behind a partition never recovers, because
// nothing ever tells it that the connection is dead.
pub(super) const PINGS: Pings = Pings { interval: Duration::from_secs(2), timeout: Duration::from_secs(2) };

/// A channel whose calls carry a token.
pub type AuthChannel = InterceptedService<Channel, Bearer>;

/// A channel to HOST:PORT. It connects with the first call and again after every loss, so this
/// never blocks and fails only for text that is no address. Needs a running tokio runtime.
pub fn channel(address: &str) -> Result<Channel, RuntimeError> {
    channel_over(address, None)
}

/// The same over TLS, if there is one: then the server must show a certificate of the CA for this host.
pub fn channel_over(address: &str, tls: Option<&Tls>) -> Result<Channel, RuntimeError> {
    let (endpoint, dialer) = endpoint(address, tls)?;
    let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT).tcp_nodelay(true);
    Ok(match dialer {
        Some(dialer) => endpoint.connect_with_connector_lazy(dialer),
        None => endpoint.connect_lazy(),
    })
}

/// Returns the HTTP/2 settings for an address, and the dialer if it needs TLS.
pub(super) fn endpoint(address: &str, tls: Option<&Tls>) -> Result<(Endpoint, Option<Dialer>), RuntimeError> {
    let refuse = |reason: &str| RuntimeError::Address { address: address.into(), reason: reason.into() };
    let (host, port) = address.rsplit_once(':').ok_or_else(|| refuse("it has no port"))?;
    if host.is_empty() || host.contains(['/', '@', '?', '#']) {
        return Err(refuse("its host is not a host name or an IP address"));
    }
    port.parse::<u16>().map_err(|_| refuse("its port is not a number up to 65535"))?;
    let scheme = if tls.is_some() { "https" } else { "http" };
    let endpoint =
        Endpoint::from_shared(format!("{scheme}://{address}")).map_err(|e| refuse(&e.to_string()))?;
    let endpoint = endpoint
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES_MAX)
        .http2_keep_alive_interval(PINGS.interval)
        .keep_alive_timeout(PINGS.timeout)
        .keep_alive_while_idle(true);
    let Some(tls) = tls else { return Ok((endpoint, None)) };
    let dialer = Dialer::new(address, host, tls.clone());
    let dialer = dialer.ok_or_else(|| refuse("its host is not a valid name for a TLS certificate"))?;
    Ok((endpoint, Some(dialer)))
}

/// Like [`channel_over`], with the process's credentials: a token in every call, and TLS, if there are any.
pub fn auth_channel(address: &str, credentials: impl Into<Credentials>) -> Result<AuthChannel, RuntimeError> {
    let Credentials { bearer, tls } = credentials.into();
    Ok(InterceptedService::new(channel_over(address, tls.as_ref())?, bearer))
}

/// Like [`auth_channel`], for large transfers over networks that may be slow. The connection lasts as long as bytes move in either
/// direction, and is closed just as soon if the server is silent.
pub fn patient_channel(
    address: &str,
    credentials: impl Into<Credentials>,
) -> Result<AuthChannel, RuntimeError> {
    patient_channel_with(address, credentials.into(), TransferProgress::default())
}

/// Like [`patient_channel`], and reports slow transfers in `progress`.
pub fn patient_channel_with(
    address: &str,
    credentials: Credentials,
    progress: TransferProgress,
) -> Result<AuthChannel, RuntimeError> {
    patient_channel_until(address, credentials, progress, None)
}

/// Like [`patient_channel_with`], but its connections are closed once `replaced` is cancelled.
pub(super) fn patient_channel_until(
    address: &str,
    Credentials { bearer, tls }: Credentials,
    progress: TransferProgress,
    replaced: Option<CancellationToken>,
) -> Result<AuthChannel, RuntimeError> {
    let (endpoint, dialer) = endpoint(address, tls.as_ref())?;
    let endpoint = endpoint.keep_alive_timeout(HYPER_PING_TIMEOUT);
    let channel = match dialer {
        Some(dialer) => {
            let dialer = MapResponse::new(dialer, move |io| patient(io, progress, replaced));
            endpoint.connect_timeout(CONNECT_TIMEOUT).connect_with_connector_lazy(dialer)
        }
        None => {
            let mut dialer = HttpConnector::new();
            dialer.set_connect_timeout(Some(CONNECT_TIMEOUT));
            dialer.set_nodelay(true);
            endpoint.connect_with_connector_lazy(MapResponse::new(dialer, move |io| {
                patient(io, progress, replaced)
            }))
        }
    };
    Ok(InterceptedService::new(channel, bearer))
}

fn patient<S>(
    io: TokioIo<S>,
    progress: TransferProgress,
    replaced: Option<CancellationToken>,
) -> TokioIo<KeepAliveStream<S>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    TokioIo::new(KeepAliveStream::client(io.into_inner(), PINGS, progress).until_replaced(replaced))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_host_and_port_make_a_channel() {
        for good in ["127.0.0.1:7380", "store-1.undb:7400", "[::1]:7380"] {
            assert!(channel(good).is_ok(), "{good}");
        }
        for bad in ["", "localhost", ":7380", "localhost:http", "a:99999", "http://a:1", "a b:1"] {
            let error = channel(bad).expect_err(bad).to_string();
            assert!(error.contains("write HOST:PORT"), "{error}");
        }
    }
}
