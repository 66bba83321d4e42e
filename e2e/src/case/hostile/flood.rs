//! Strangers who say what has a few bytes and makes work, as fast as they can.

use super::strangers::{PREFACE, Report, STAY, connect};
use crate::harness::{Port, Speaks};
use std::time::Duration;
use tokio::io::{AsyncWriteExt, copy, sink};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};

/// Said at once.
const UNITS: u32 = 100;
/// Over one connection, so that ids of streams do not run out.
const TIMES: u32 = 1 << 20;
const CONNECT_AGAIN: Duration = Duration::from_millis(10);

/// A call in HPACK: POST, http, path, authority, content type.
const CALL: &[u8] = b"\x83\x86\x04\x13/undb.v1.Kv/Session\x01\x01a\x0f\x10\x10application/grpc";

const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// What one connection says again and again.
#[derive(Clone, Copy, Debug)]
enum Words {
    /// Calls without a token.
    Calls,
    /// Calls that are taken back at once (CVE-2023-44487).
    Resets,
    /// The head of one call, without an end (CVE-2024-27316).
    Continuations,
    Pings,
    Settings,
    /// What ends a connection at once.
    NoWindow,
    /// Requests that need no token, before the first is answered.
    Requests,
    /// The head of one request, without an end.
    Head,
    WrongTokens,
    /// Arrays in arrays.
    Nested,
    /// A command that would fill the memory.
    Huge,
}

impl Words {
    fn of(speaks: Speaks) -> &'static [Self] {
        match speaks {
            Speaks::Rpc => {
                &[Self::Calls, Self::Resets, Self::Continuations, Self::Pings, Self::Settings, Self::NoWindow]
            }
            Speaks::Http => &[Self::Requests, Self::Head],
            Speaks::Resp => &[Self::WrongTokens, Self::Nested, Self::Huge],
        }
    }

    /// The `n`th time.
    fn say(self, n: u32) -> Vec<u8> {
        let stream = 2 * n + 1;
        match self {
            Self::Calls => frame(HEADERS, END_HEADERS | END_STREAM, stream, CALL),
            Self::Resets => {
                let cancelled = frame(RST_STREAM, 0, stream, &[0, 0, 0, 8]);
                [frame(HEADERS, END_HEADERS, stream, CALL), cancelled].concat()
            }
            Self::Continuations if n == 0 => frame(HEADERS, 0, 1, CALL),
            // One more header: `x`, with a value of 100 bytes.
            Self::Continuations => frame(CONTINUATION, 0, 1, &[&b"\0\x01x\x64"[..], &[b'_'; 100]].concat()),
            Self::Pings => frame(PING, 0, 0, &[0; 8]),
            Self::Settings => frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0xff, 0xff]),
            Self::NoWindow => frame(WINDOW_UPDATE, 0, 0, &[0; 4]),
            Self::Requests => b"GET /healthz HTTP/1.1\r\nhost: localhost\r\n\r\n".to_vec(),
            Self::Head if n == 0 => b"GET / HTTP/1.1\r\n".to_vec(),
            Self::Head => b"x: 0123456789\r\n".to_vec(),
            Self::WrongTokens => b"AUTH not-the-right-token\r\n".to_vec(),
            Self::Nested => b"*1\r\n".to_vec(),
            Self::Huge => b"*1000000000\r\n$1000000000\r\n".to_vec(),
        }
    }
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let len = (payload.len() as u32).to_be_bytes();
    [&len[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// A connection for everything that can be said at each port, and the next one when it was ended.
pub async fn come(ports: &[Port]) -> Report {
    let until = Instant::now() + STAY;
    let all = ports.iter().flat_map(|port| Words::of(port.speaks).iter().map(move |words| (port, *words)));
    let visits = all.map(|(port, words)| visit(port, words, until));
    let reports = futures::future::join_all(visits).await;
    let sum = |of: fn(&Report) -> usize| reports.iter().map(of).sum::<usize>();
    Report { connected: sum(|report| report.connected), closed: sum(|report| report.closed) }
}

async fn visit(port: &Port, words: Words, until: Instant) -> Report {
    let mut report = Report { connected: 0, closed: 0 };
    while Instant::now() < until {
        if let Ok(Ok(stream)) = timeout_at(until, connect(&port.address)).await {
            report.connected += 1;
            let ended = timeout_at(until, talk(stream, words, port.speaks)).await;
            report.closed += usize::from(ended.is_ok());
        }
        // Connecting as fast as possible is what the other crowds do.
        tokio::time::sleep(CONNECT_AGAIN).await;
    }
    report
}

/// Until the other side ends it.
async fn talk(stream: TcpStream, words: Words, speaks: Speaks) -> std::io::Result<()> {
    let (mut reading, mut writing) = stream.into_split();
    let speaking = async {
        if speaks == Speaks::Rpc {
            writing.write_all(PREFACE).await?;
        }
        for time in 0..TIMES {
            let sent: Vec<u8> = (0..UNITS).flat_map(|n| words.say(time * UNITS + n)).collect();
            writing.write_all(&sent).await?;
        }
        std::io::Result::Ok(())
    };
    let mut nowhere = sink();
    tokio::select! {
        sent = speaking => sent,
        received = copy(&mut reading, &mut nowhere) => received.map(|_bytes| ()),
    }
}
