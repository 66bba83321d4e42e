//! Questions as openCypher over Bolt 5, to any server.
//!
//! Not boltr's client, which waits for the answer to RUN before it sends PULL and reads without a buffer: drivers do
//! neither, and both would be measured as the server's time.

use std::collections::HashMap;
use std::time::Duration;

use boltr::chunk::{ChunkReader, ChunkWriter};
use boltr::message::decode::decode_server_message;
use boltr::message::encode::encode_client_message;
use boltr::message::{ClientMessage, ServerMessage};
use boltr::server::handshake::{client_handshake, default_client_proposals};
use boltr::types::BoltDict;
use boltr::{BoltError, BoltValue};
use bytes::BytesMut;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::io::{BufReader, BufWriter};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use undb_graph_model::Value;

use super::{Answer, Asked, Draw, Question};
use crate::TargetError;

const PATIENCE: Duration = Duration::from_secs(600);
const AGENT: &str = concat!("undb-bench/", env!("CARGO_PKG_VERSION"));

/// Has no `Debug`: there is a password in it.
#[derive(Clone, Default)]
pub struct BoltOptions {
    /// HOST:PORT, without TLS.
    pub address: String,
    /// None: the server's default.
    pub database: Option<String>,
    /// Name and password.
    pub user: Option<(String, String)>,
}

/// Why a statement failed.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct BoltFailure {
    message: String,
    /// The server's status code, if the server refused the request.
    code: Option<String>,
}

impl BoltFailure {
    /// Returns true if the server refused the credentials, or needs some.
    pub fn is_unauthorized(&self) -> bool {
        self.code.as_deref() == Some("Neo.ClientError.Security.Unauthorized")
    }

    /// Returns true if the statement had no effect, and may succeed when it is repeated.
    pub fn is_transient(&self) -> bool {
        self.code().is_some_and(|code| code.contains(".TransientError."))
    }

    /// Returns the server's status code. A failure of the connection has none.
    pub fn code(&self) -> Option<&str> {
        self.code.as_deref()
    }
}

/// A server, and as many connections to it as were needed at once.
pub struct Bolt {
    options: BoltOptions,
    idle: Mutex<Vec<Connection>>,
}

impl Bolt {
    /// Nobody is dialled yet.
    pub fn new(options: BoltOptions) -> Bolt {
        Bolt { options, idle: Mutex::default() }
    }

    /// The rows of one statement.
    pub async fn run(
        &self,
        text: &str,
        parameters: HashMap<String, BoltValue>,
    ) -> Result<Vec<Vec<BoltValue>>, TargetError> {
        let mut rows = Vec::new();
        self.stream(text, parameters, &mut |row| rows.push(row)).await?;
        Ok(rows)
    }

    /// The same without parameters; says how many rows there were.
    pub async fn execute(&self, text: &str) -> Result<u64, TargetError> {
        let mut rows = 0;
        self.stream(text, HashMap::new(), &mut |_| rows += 1).await?;
        Ok(rows)
    }

    /// Returns the rows and the summary of a statement without parameters.
    pub async fn run_with_summary(&self, text: &str) -> Result<(Vec<Vec<BoltValue>>, BoltDict), BoltFailure> {
        let mut rows = Vec::new();
        let summary = self.request(text, HashMap::new(), &mut |row| rows.push(row)).await?;
        Ok((rows, summary))
    }

    /// Checks that the server accepts the credentials and runs a statement.
    pub async fn ping(&self) -> Result<(), BoltFailure> {
        self.request("RETURN 1", HashMap::new(), &mut |_| {}).await.map(drop)
    }

    /// Passes each row to `each`, and returns the summary.
    pub(super) async fn stream(
        &self,
        text: &str,
        parameters: BoltDict,
        each: &mut Each<'_>,
    ) -> Result<BoltDict, TargetError> {
        self.request(text, parameters, each).await.map_err(|failure| TargetError(failure.message))
    }

    /// Returns the summary. A connection on which anything has failed is not used again.
    pub(super) async fn request(
        &self,
        text: &str,
        parameters: BoltDict,
        each: &mut Each<'_>,
    ) -> Result<BoltDict, BoltFailure> {
        let idle = self.idle.lock().pop();
        let asked = async {
            let mut connection = match idle {
                Some(connection) => connection,
                None => Connection::open(&self.options).await?,
            };
            // Or UNDB fails a query that has spent its budget. To other servers it means nothing.
            let terms = BoltDict::from([("undb.partial".into(), BoltValue::Boolean(true))]);
            let mut extra = BoltDict::from([("tx_metadata".into(), BoltValue::Dict(terms))]);
            extra.extend(self.options.database.iter().map(|name| entry("db", name)));
            let run = ClientMessage::Run { query: text.into(), parameters, extra };
            let summary = connection.exchange(&[run, ClientMessage::pull_all()], each).await?;
            self.idle.lock().push(connection);
            Ok::<_, BoltError>(summary)
        };
        let address = &self.options.address;
        match tokio::time::timeout(PATIENCE, asked).await {
            Ok(summary) => summary.map_err(|error| {
                let message = format!("Bolt at {address}: {error}");
                let code = if let BoltError::Query { code, .. } = error { Some(code) } else { None };
                BoltFailure { message, code }
            }),
            Err(_) => {
                let message = format!("Bolt at {address}: no answer within {PATIENCE:?}");
                Err(BoltFailure { message, code: None })
            }
        }
    }
}

impl Asked for Bolt {
    fn ask<'a>(&'a self, question: Question, draw: &'a Draw) -> BoxFuture<'a, Result<Answer, TargetError>> {
        Box::pin(async move {
            let mut answer = Answer::default();
            let mut each = |row: Vec<BoltValue>| {
                answer.add(question.query, &row.into_iter().map(value).collect::<Vec<_>>())
            };
            let summary = self.stream(&question.cypher(), parameters(draw), &mut each).await?;
            Ok(Answer { is_partial: summary.contains_key("partial"), ..answer })
        })
    }
}

/// Takes the rows as they come.
type Each<'a> = dyn FnMut(Vec<BoltValue>) + Send + 'a;

struct Connection {
    reader: ChunkReader<BufReader<OwnedReadHalf>>,
    writer: ChunkWriter<BufWriter<OwnedWriteHalf>>,
}

impl Connection {
    async fn open(options: &BoltOptions) -> Result<Connection, BoltError> {
        let mut stream = TcpStream::connect(&options.address).await?;
        stream.set_nodelay(true)?;
        client_handshake(&mut stream, &default_client_proposals()).await?;
        let (read, write) = stream.into_split();
        let (reader, writer) =
            (ChunkReader::new(BufReader::new(read)), ChunkWriter::new(BufWriter::new(write)));
        let mut connection = Connection { reader, writer };
        // Neo4j refuses a HELLO of Bolt 5.3 and later without `bolt_agent`.
        let agent = BoltValue::Dict(BoltDict::from([entry("product", AGENT)]));
        let extra = BoltDict::from([entry("user_agent", AGENT), ("bolt_agent".into(), agent)]);
        let auth = match &options.user {
            Some((name, password)) => BoltDict::from([
                entry("scheme", "basic"),
                entry("principal", name),
                entry("credentials", password),
            ]),
            None => BoltDict::from([entry("scheme", "none")]),
        };
        connection
            .exchange(&[ClientMessage::Hello { extra }, ClientMessage::Logon { auth }], &mut |_| {})
            .await?;
        Ok(connection)
    }

    /// Sends all at once, and gives the summary of the last.
    async fn exchange(
        &mut self,
        messages: &[ClientMessage],
        each: &mut Each<'_>,
    ) -> Result<BoltDict, BoltError> {
        for message in messages {
            let mut bytes = BytesMut::new();
            encode_client_message(&mut bytes, message);
            self.writer.write_message(&bytes).await?;
        }
        self.writer.flush().await?;
        let mut left = messages.len();
        loop {
            let bytes = self.reader.read_message().await?;
            // An empty one only keeps the connection alive.
            if bytes.is_empty() {
                continue;
            }
            match decode_server_message(&bytes)? {
                ServerMessage::Record { data } => each(data),
                ServerMessage::Success { metadata } if left <= 1 => return Ok(metadata),
                ServerMessage::Success { .. } => left -= 1,
                ServerMessage::Failure { metadata } => {
                    let text =
                        |name| metadata.get(name).and_then(BoltValue::as_str).unwrap_or("?").to_owned();
                    return Err(BoltError::Query { code: text("code"), message: text("message") });
                }
                ServerMessage::Ignored => return Err(BoltError::Protocol("a request was ignored".into())),
            }
        }
    }
}

fn entry(name: &str, text: &str) -> (String, BoltValue) {
    (name.into(), text.into())
}

fn parameters(draw: &Draw) -> BoltDict {
    let int = |name: &str, number: &i64| (name.to_owned(), BoltValue::Integer(*number));
    match draw {
        Draw::Go { from, .. } => BoltDict::from([int("from", from)]),
        Draw::Path { from, to } => BoltDict::from([int("from", from), int("to", to)]),
        Draw::Match { from, born } => BoltDict::from([int("from", from), int("born", born)]),
        Draw::Insert(vertex) => {
            let properties = vertex.properties.iter().filter_map(|(name, value)| match value {
                Value::Int(number) => Some(int(name, number)),
                Value::Text(text) => Some(entry(name, text)),
                _ => None,
            });
            BoltDict::from([("properties".into(), BoltValue::Dict(properties.collect()))])
        }
    }
}

/// As far as a digest looks at it.
fn value(value: BoltValue) -> Value {
    match value {
        BoltValue::Integer(number) => Value::Int(number),
        BoltValue::String(text) => Value::Text(text.into()),
        _ => Value::Null,
    }
}
