//! People without a token, at every port.

use crate::harness::{Port, Speaks};
use futures::StreamExt;
use rand::rngs::StdRng;
use rand::{Rng, RngExt};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

/// Connections that are begun at the same time.
const ABREAST: usize = 256;
const FROM: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 0, 0, 66)), 0);
const CONNECT_WITHIN: Duration = Duration::from_secs(5);
/// How long they stay, all together.
pub const STAY: Duration = Duration::from_secs(4);
const DROP_BY_DROP: Duration = Duration::from_millis(250);
/// How a client of HTTP/2 begins.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// What a crowd does.
#[derive(Clone, Copy, Debug)]
pub enum Crowd {
    /// Connects and says nothing.
    Idle,
    /// Says something right, a byte at a time.
    Slow,
    /// Begins something and closes its half.
    HalfOpen,
    /// Sends what means nothing, or nearly something.
    Noise,
}

/// How it went.
pub struct Report {
    /// Connections that were there.
    pub connected: usize,
    /// Those that a process ended before the crowd left.
    pub closed: usize,
}

impl std::fmt::Display for Report {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} connections, {} of them closed by the cluster", self.connected, self.closed)
    }
}

/// From an address of their own, as strangers have.
pub async fn connect(address: &str) -> std::io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(FROM)?;
    socket.connect(address.parse().map_err(std::io::Error::other)?).await
}

impl Crowd {
    /// All of them.
    pub const ALL: [Self; 4] = [Self::Idle, Self::Slow, Self::HalfOpen, Self::Noise];

    /// For people.
    pub fn name(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Slow => "slow",
            Self::HalfOpen => "half-open",
            Self::Noise => "noise",
        }
    }

    /// Comes with `count` connections, spread over the ports, stays for a while and leaves.
    pub async fn come(self, ports: &[Port], count: usize, random: &mut StdRng) -> Report {
        let visits = (0..count).map(|n| {
            let port = &ports[n % ports.len()];
            (port.address.clone(), self.words(port.speaks, random))
        });
        let visits: Vec<_> = visits.collect();
        let connecting = futures::stream::iter(visits).map(|(address, words)| async move {
            let connected = tokio::time::timeout(CONNECT_WITHIN, connect(&address)).await;
            connected.ok()?.ok().map(|stream| (stream, words))
        });
        let connected: Vec<_> =
            connecting.buffer_unordered(ABREAST).filter_map(std::future::ready).collect().await;
        let connections = connected.len();
        let visiting = connected.into_iter().map(|(stream, words)| self.stay(stream, words));
        let closed = futures::future::join_all(visiting).await.into_iter().filter(|closed| *closed).count();
        Report { connected: connections, closed }
    }

    fn words(self, speaks: Speaks, random: &mut StdRng) -> Vec<u8> {
        let begin: &[u8] = match speaks {
            Speaks::Rpc => PREFACE,
            Speaks::Http => b"GET /v1/tables/default/kv/a HTTP/1.1\r\nhost: 127.0.0.1\r\nx-long: ",
            Speaks::Resp => b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$100000\r\n",
        };
        match self {
            Self::Idle => Vec::new(),
            Self::Slow | Self::HalfOpen => begin.to_vec(),
            Self::Noise => {
                let mut words = if random.random_bool(0.5) { begin.to_vec() } else { Vec::new() };
                let from = words.len();
                words.resize(from + random.random_range(1..4096), 0);
                random.fill_bytes(&mut words[from..]);
                if from > 0 {
                    let at = random.random_range(0..from);
                    words[at] ^= 1 << random.random_range(0..8);
                }
                words
            }
        }
    }

    /// True: the other side ended it. Errors are the other side's way to say so.
    async fn stay(self, mut stream: TcpStream, words: Vec<u8>) -> bool {
        let speaking = async {
            match self {
                Self::Idle => {}
                Self::Noise => stream.write_all(&words).await?,
                Self::HalfOpen => {
                    stream.write_all(&words).await?;
                    stream.shutdown().await?;
                }
                Self::Slow => {
                    for byte in words {
                        stream.write_all(&[byte]).await?;
                        tokio::time::sleep(DROP_BY_DROP).await;
                    }
                }
            }
            let mut answer = [0; 4096];
            while stream.read(&mut answer).await? > 0 {}
            std::io::Result::Ok(())
        };
        tokio::time::timeout(STAY, speaking).await.is_ok()
    }
}
