//! A Redis client that hides nothing: every reply as it came, errors included.

use super::script::{Command, abridged, shown, words};
use crate::harness::{HarnessError, Result};
use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::pin::Pin;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufStream};
use tokio::net::TcpStream;

const DEPTH_MAX: usize = 12;
const SHOWN_ITEMS_MAX: usize = 20;
const REPLY_TIMEOUT: Duration = Duration::from_secs(120);

/// A reply.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reply {
    Nothing,
    /// The null array of RESP2.
    NoArray,
    Simple(String),
    Error(String),
    Int(i64),
    Bulk(Vec<u8>),
    Double(String),
    Bool(bool),
    Array(Vec<Reply>),
    Set(Vec<Reply>),
    /// Keys and values in turn.
    Map(Vec<Reply>),
}

impl Reply {
    pub(super) fn items(&self) -> Option<&[Reply]> {
        match self {
            Reply::Array(items) | Reply::Set(items) | Reply::Map(items) => Some(items),
            _ => None,
        }
    }

    pub(super) fn items_mut(&mut self) -> &mut [Reply] {
        match self {
            Reply::Array(items) | Reply::Set(items) | Reply::Map(items) => items,
            _ => &mut [],
        }
    }

    pub(super) fn bytes(&self) -> Option<&[u8]> {
        match self {
            Reply::Bulk(bytes) => Some(bytes),
            _ => None,
        }
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reply::Nothing => f.write_str("(nil)"),
            Reply::Simple(text) => f.write_str(text),
            Reply::Error(text) => write!(f, "(error) {text}"),
            Reply::Int(number) => write!(f, "(integer) {number}"),
            Reply::NoArray => f.write_str("(nil array)"),
            Reply::Bulk(bytes) => write!(f, "\"{}\"", abridged(bytes)),
            Reply::Double(text) => write!(f, "(double) {text}"),
            Reply::Bool(value) => write!(f, "({value})"),
            Reply::Array(items) => write!(f, "[{}]", listed(items)),
            Reply::Set(items) => write!(f, "(set) [{}]", listed(items)),
            Reply::Map(items) => write!(f, "(map) [{}]", listed(items)),
        }
    }
}

fn listed(items: &[Reply]) -> String {
    let mut shown: Vec<String> = items.iter().take(SHOWN_ITEMS_MAX).map(Reply::to_string).collect();
    if items.len() > SHOWN_ITEMS_MAX {
        shown.push(format!("...({} items)", items.len()));
    }
    shown.join(", ")
}

pub(super) struct Connection {
    stream: BufStream<TcpStream>,
}

fn bad(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

impl Connection {
    pub(super) async fn open(address: &str) -> Result<Connection> {
        let stream =
            TcpStream::connect(address).await.map_err(HarnessError::io(format!("dialing {address}")))?;
        stream.set_nodelay(true).map_err(HarnessError::io("setting nodelay"))?;
        Ok(Connection { stream: BufStream::new(stream) })
    }

    /// Sends all commands, then reads all replies.
    pub(super) async fn pipeline(&mut self, commands: &[Command]) -> io::Result<Vec<Reply>> {
        let mut out = Vec::new();
        for command in commands {
            out.extend_from_slice(format!("*{}\r\n", command.len()).as_bytes());
            for word in command {
                out.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
                out.extend_from_slice(word);
                out.extend_from_slice(b"\r\n");
            }
        }
        self.stream.write_all(&out).await?;
        self.stream.flush().await?;
        let mut replies = Vec::with_capacity(commands.len());
        for command in commands {
            let reply = tokio::time::timeout(REPLY_TIMEOUT, self.read(0)).await;
            replies.push(reply.map_err(|_| bad(format!("no reply to {}", shown(command))))??);
        }
        Ok(replies)
    }

    pub(super) async fn ask(&mut self, command: Command) -> io::Result<Reply> {
        Ok(self.pipeline(&[command]).await?.remove(0))
    }

    /// Follows the cursor of SCAN, SSCAN or ZSCAN to its end. `head` is the command up to the cursor. The result is
    /// sorted and has no duplicates.
    pub(super) async fn scan(&mut self, head: &Command, count: &str) -> io::Result<Reply> {
        let entry_len = if head[0] == b"ZSCAN" { 2 } else { 1 };
        let mut entries = BTreeSet::new();
        let mut cursor = b"0".to_vec();
        loop {
            let reply = self.ask([head.clone(), vec![cursor], words(["COUNT", count])].concat()).await?;
            let Some([Reply::Bulk(next), Reply::Array(page)]) = reply.items() else {
                return Ok(reply);
            };
            entries.extend(page.chunks(entry_len).map(<[Reply]>::to_vec));
            if next == b"0" {
                return Ok(Reply::Array(entries.into_iter().flatten().collect()));
            }
            cursor = next.clone();
        }
    }

    async fn line(&mut self) -> io::Result<String> {
        let mut line = Vec::new();
        self.stream.read_until(b'\n', &mut line).await?;
        if !line.ends_with(b"\r\n") {
            return Err(bad(format!("a line ends early: {:?}", String::from_utf8_lossy(&line))));
        }
        line.truncate(line.len() - 2);
        Ok(String::from_utf8_lossy(&line).into_owned())
    }

    fn read(&mut self, depth: usize) -> Pin<Box<dyn Future<Output = io::Result<Reply>> + Send + '_>> {
        Box::pin(async move {
            let line = self.line().await?;
            let (kind, rest) = line.split_at_checked(1).ok_or_else(|| bad("an empty line".into()))?;
            let number = || rest.parse::<i64>().map_err(|_| bad(format!("no number in {line:?}")));
            Ok(match kind {
                "+" => Reply::Simple(rest.into()),
                "-" => Reply::Error(rest.into()),
                ":" => Reply::Int(number()?),
                "_" => Reply::Nothing,
                "," => Reply::Double(rest.into()),
                "#" => Reply::Bool(rest == "t"),
                "$" => match usize::try_from(number()?) {
                    Ok(len) => {
                        let mut bytes = vec![0; len + 2];
                        self.stream.read_exact(&mut bytes).await?;
                        bytes.truncate(len);
                        Reply::Bulk(bytes)
                    }
                    Err(_) => Reply::Nothing,
                },
                "*" | "%" | "~" => match usize::try_from(number()?) {
                    Ok(_) if depth == DEPTH_MAX => return Err(bad("arrays in arrays in arrays".into())),
                    Ok(len) => {
                        let mut items = Vec::new();
                        for _ in 0..if kind == "%" { len * 2 } else { len } {
                            items.push(self.read(depth + 1).await?);
                        }
                        match kind {
                            "%" => Reply::Map(items),
                            "~" => Reply::Set(items),
                            _ => Reply::Array(items),
                        }
                    }
                    Err(_) => Reply::NoArray,
                },
                _ => return Err(bad(format!("a reply begins with {line:?}"))),
            })
        })
    }
}
