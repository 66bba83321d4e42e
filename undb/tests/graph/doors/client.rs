//! Bolt message by message, and HTTP, as no driver would send them.

use boltr::BoltValue;
use boltr::message::decode::decode_server_message;
use boltr::message::encode::encode_client_message;
use boltr::message::{ClientMessage, ServerMessage};
use boltr::types::BoltDict;
use serde_json::Value;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

const HANDSHAKE: [u8; 20] = [0x60, 0x60, 0xB0, 0x17, 0, 0, 4, 5, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

pub type Rows = Vec<Vec<BoltValue>>;

pub fn dict<const N: usize>(fields: [(&str, BoltValue); N]) -> BoltDict {
    fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

fn connect(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).expect("it listens");
    stream.set_read_timeout(Some(Duration::from_secs(120))).expect("a socket");
    stream.set_nodelay(true).expect("a socket");
    stream
}

pub struct Bolt {
    stream: TcpStream,
    /// Of RUN and BEGIN.
    pub extra: BoltDict,
}

impl Bolt {
    pub fn stranger(address: &str) -> Self {
        let mut stream = connect(address);
        stream.write_all(&HANDSHAKE).expect("sent");
        stream.read_exact(&mut [0; 4]).expect("a version");
        Self { stream, extra: BoltDict::new() }
    }

    pub fn log_in(address: &str, name: &str, password: &str, database: &str) -> Result<Self, String> {
        let mut bolt = Self::stranger(address);
        bolt.extra = dict([("db", database.into())]);
        bolt.ask(ClientMessage::Hello { extra: BoltDict::new() })?;
        let auth =
            dict([("scheme", "basic".into()), ("principal", name.into()), ("credentials", password.into())]);
        bolt.ask(ClientMessage::Logon { auth }).map(|_| bolt)
    }

    /// The proxy may have hung up.
    pub fn send_bytes(&mut self, message: &[u8]) {
        let mut framed = Vec::new();
        for chunk in message.chunks(u16::MAX.into()).chain([&[][..]]) {
            framed.extend((chunk.len() as u16).to_be_bytes().iter().chain(chunk));
        }
        self.send_unframed(&framed);
    }

    pub fn send_unframed(&mut self, bytes: &[u8]) {
        let _refused = self.stream.write_all(bytes);
    }

    pub fn send(&mut self, message: ClientMessage) {
        self.send_bytes(&encoded(&message));
    }

    fn receive(&mut self) -> Result<ServerMessage, String> {
        let mut message = Vec::new();
        loop {
            let mut len = [0; 2];
            if let Err(error) = self.stream.read_exact(&mut len) {
                assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock, "the proxy says nothing");
                return Err("CLOSED".into());
            }
            if len == [0; 2] {
                return Ok(decode_server_message(&message).expect("a message"));
            }
            (&self.stream).take(u16::from_be_bytes(len).into()).read_to_end(&mut message).expect("a chunk");
        }
    }

    /// Records and summary; or IGNORED, CLOSED, or the code and message of a failure.
    pub fn answer(&mut self) -> Result<(Rows, BoltDict), String> {
        let mut rows = Vec::new();
        loop {
            match self.receive()? {
                ServerMessage::Record { data } => rows.push(data),
                ServerMessage::Success { metadata } => return Ok((rows, metadata)),
                ServerMessage::Ignored => return Err("IGNORED".into()),
                ServerMessage::Failure { metadata } => {
                    return Err(format!("{} {}", metadata["code"], metadata["message"]));
                }
            }
        }
    }

    pub fn ask(&mut self, message: ClientMessage) -> Result<(Rows, BoltDict), String> {
        self.send(message);
        self.answer()
    }

    pub fn statement(&self, query: &str) -> ClientMessage {
        ClientMessage::Run { query: query.into(), parameters: BoltDict::new(), extra: self.extra.clone() }
    }

    pub fn begin(&mut self) {
        self.ask(ClientMessage::Begin { extra: self.extra.clone() }).expect("begun");
    }

    pub fn run(&mut self, query: &str) -> Result<Rows, String> {
        self.ask(self.statement(query))?;
        Ok(self.ask(ClientMessage::pull_all())?.0)
    }

    pub fn int(&mut self, query: &str) -> i64 {
        self.run(query).expect(query)[0][0].as_int().expect("a number")
    }

    /// The statement fails with these words, and the connection is good again after a RESET.
    #[track_caller]
    pub fn refused(&mut self, query: &str, words: &str) {
        let failure = self.run(query).expect_err(query);
        assert!(failure.contains(words), "{query}: {failure}");
        assert_eq!(self.ask(ClientMessage::Commit).err().as_deref(), Some("IGNORED"));
        self.ask(ClientMessage::Reset).expect("reset");
    }
}

pub fn encoded(message: &ClientMessage) -> Vec<u8> {
    let mut bytes = bytes::BytesMut::new();
    encode_client_message(&mut bytes, message);
    bytes.to_vec()
}

/// `headers` end with a line break each.
pub fn post(address: &str, path: &str, headers: &str, body: &str) -> (u16, Value) {
    let mut stream = connect(address);
    let head =
        format!("POST /v1/graphs/{path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n{headers}");
    stream.write_all(format!("{head}content-length: {}\r\n\r\n{body}", body.len()).as_bytes()).expect("sent");
    let mut answer = String::new();
    let _reset_behind_a_refusal = stream.read_to_string(&mut answer);
    let (head, body) = answer.split_once("\r\n\r\n").expect("an answer");
    (head[9..12].parse().expect("a status"), serde_json::from_str(body).expect(body))
}

pub fn metrics(address: &str) -> String {
    let (mut stream, mut page) = (connect(address), String::new());
    stream.write_all(b"GET /metrics HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").expect("sent");
    stream.read_to_string(&mut page).expect("a page");
    page
}
