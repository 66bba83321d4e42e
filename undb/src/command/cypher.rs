//! `undb cypher`: one statement to the HTTP API of a graph proxy.

use crate::bytes_text::counted;
use crate::connect::{Credentials, check_default_proxy, seconds};
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use reqwest::{Certificate, Client, Identity, StatusCode, Url};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use undb_import::read_document;

const DEFAULT_PROXY: &str = "127.0.0.1:7382";
const CONNECT_WITHIN: Duration = Duration::from_secs(5);
/// The limit of the proxy.
const REQUEST_BYTES_MAX: u64 = 4 << 20;
const CHECK_ADDRESS: &str = "check that --graph-proxy is the HTTP address of a graph proxy (port 7382 by default), and whether it uses TLS";

const EXAMPLES: &str = "\
Examples:
  undb cypher 'MATCH (n) RETURN count(n)'            use the graph proxy of `undb dev`
  undb cypher --param name=Ada --param born=1815 'CREATE (:Person {name: $name, born: $born})'
  undb cypher --table social --json --file query.cypher

The statement is one transaction. The command connects to a graph proxy, so its address comes from
--graph-proxy or UNDB_GRAPH_PROXY, which is required if UNDB_ENDPOINT names another cluster.
Exit codes: 0 success, 3 unavailable, 6 invalid statement, 8 unknown outcome, 10 rows are missing.";

/// Run one Cypher statement on a graph proxy and print the result
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The statement, or - for stdin
    #[arg(required_unless_present = "file", conflicts_with = "file")]
    statement: Option<String>,
    /// Read the statement from this file
    #[arg(long, short, value_name = "FILE")]
    file: Option<PathBuf>,
    /// A parameter, whose value is JSON or else text; may be repeated
    #[arg(long, short, value_name = "NAME=VALUE", value_parser = parameter)]
    param: Vec<(String, Value)>,
    /// Table that stores the graph
    #[arg(long, default_value = "graph", value_name = "NAME")]
    table: String,
    /// Print the proxy's response as JSON
    #[arg(long)]
    json: bool,
    /// Refuse a statement that writes
    #[arg(long)]
    read_only: bool,
    /// If a budget is exhausted, print the rows found so far and exit with 10, instead of failing
    #[arg(long)]
    allow_partial: bool,
    /// HTTP address of the graph proxy [default: 127.0.0.1:7382, unless UNDB_ENDPOINT names another cluster]
    #[arg(long, env = "UNDB_GRAPH_PROXY", value_name = "HOST:PORT")]
    graph_proxy: Option<String>,
    /// Connect without TLS, even if a CA file is configured
    #[arg(long)]
    plain: bool,
    /// Request timeout in seconds; the default outlasts the proxy's default time budget
    #[arg(long, default_value_t = 330.0, value_name = "SECONDS")]
    timeout: f64,
    #[command(flatten)]
    credentials: Credentials,
}

impl Args {
    fn graph_proxy(&self) -> &str {
        self.graph_proxy.as_deref().unwrap_or(DEFAULT_PROXY)
    }
}

#[derive(Deserialize)]
struct Answer {
    columns: Vec<String>,
    rows: Vec<Vec<Value>>,
    #[serde(default)]
    counters: BTreeMap<String, u64>,
    /// The budget that was spent before all rows were found.
    partial: Option<String>,
}

#[derive(Deserialize)]
struct Refusal {
    code: String,
    message: String,
}

fn parameter(text: &str) -> Result<(String, Value), String> {
    let (name, value) =
        text.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or("expected NAME=VALUE")?;
    match serde_json::from_str(value) {
        Ok(Value::Number(number)) if !number.is_i64() && !value.contains(['.', 'e', 'E']) => {
            Err("the number is not a 64-bit integer; put it in double quotes to pass it as text".into())
        }
        Ok(json) => Ok((name.into(), json)),
        Err(error) if value.starts_with(['[', '{', '"']) => {
            Err(format!("the value is not valid JSON: {error}"))
        }
        Err(_) => Ok((name.into(), value.into())),
    }
}

/// Sends the statement and prints its result.
pub async fn run(args: Args) -> Outcome {
    if args.graph_proxy.is_none() {
        check_default_proxy(
            DEFAULT_PROXY,
            "UNDB_GRAPH_PROXY or --graph-proxy to the HTTP address of your graph proxy",
        )?;
    }
    let query = match (&args.file, args.statement.as_deref()) {
        (Some(file), _) => read_document(file, REQUEST_BYTES_MAX, "a statement")?,
        (None, None | Some("-")) => read_document(Path::new("-"), REQUEST_BYTES_MAX, "a statement")?,
        (None, Some(statement)) => statement.to_owned(),
    };
    let parameters: Map<String, Value> = args.param.iter().cloned().collect();
    let mut request = json!({"query": query, "parameters": parameters, "read_only": args.read_only});
    if args.allow_partial {
        request["partial"] = true.into();
    }
    let body = send(&args, &request).await?;
    let answer: Answer = serde_json::from_slice(&body).map_err(|_| not_a_graph_proxy(&args))?;
    if args.json {
        output::bytes(&body)?;
    } else {
        output::bytes(table(&answer).as_bytes())?;
        let changes =
            answer.counters.iter().map(|(name, count)| format!("{}: {count}", name.replace('_', " ")));
        let summary: Vec<String> =
            [counted(answer.rows.len() as u64, "row")].into_iter().chain(changes).collect();
        output::note(summary.join(", "));
    }
    match answer.partial {
        Some(limit) => Err(Failure::new(
            Exit::Partial,
            format!("rows are missing, because the query used up its budget of {limit}"),
        )),
        None => Ok(Exit::Ok),
    }
}

/// Returns the rows in aligned columns, with control characters escaped.
fn table(answer: &Answer) -> String {
    let cell = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let header = Some(answer.columns.clone()).filter(|columns| !columns.is_empty());
    let rows = answer.rows.iter().map(|row| row.iter().map(cell).collect());
    output::aligned(&header.into_iter().chain(rows).collect::<Vec<_>>())
}

async fn send(args: &Args, request: &Value) -> Outcome<bytes::Bytes> {
    let (client, url) = client(args)?;
    let mut post =
        client.post(url.clone()).header("content-type", "application/json").body(request.to_string());
    if let Some(token) = args.credentials.token()? {
        post = post.bearer_auth(token);
    }
    require_http(args, &client, url).await?;
    let response = post.send().await.map_err(|error| unanswered(args, &error))?;
    let status = response.status();
    let body = response.bytes().await.map_err(|error| unanswered(args, &error))?;
    if status.is_success() {
        return Ok(body);
    }
    let Refusal { code, message } = serde_json::from_slice(&body).map_err(|_| not_a_graph_proxy(args))?;
    let (exit, hint) = match code.as_str() {
        "UNAUTHENTICATED" => (Exit::Denied, "; give --token-file FILE or set UNDB_TOKEN"),
        "PERMISSION_DENIED" => (Exit::Denied, ""),
        "TABLE_NOT_FOUND" => (Exit::NotFound, " or `undb create table NAME --partitioning hash`"),
        "CONFLICT" | "SERVER_BUSY" | "UNAVAILABLE" => (Exit::Unavailable, ""),
        "AMBIGUOUS" => (Exit::Ambiguous, ""),
        "NOT_SUPPORTED" => (Exit::Unsupported, ""),
        "INTERNAL" => (Exit::Internal, ""),
        // The HTTP API for keys gives this answer to a path that it does not serve.
        "INVALID_ARGUMENT" if status == StatusCode::NOT_FOUND => return Err(not_a_graph_proxy(args)),
        "INVALID_ARGUMENT" | "TOO_LARGE" | "BUDGET_SPENT" => (Exit::Invalid, ""),
        _ => (Exit::Invalid, "; check that --graph-proxy is the HTTP address of a graph proxy"),
    };
    Err(Failure::new(exit, format!("{code}: {message}{hint}")))
}

/// Fails unless the address answers an HTTP request that changes nothing. After the statement is sent, a port with another
/// protocol could not be told from a proxy that has applied the statement and then failed.
async fn require_http(args: &Args, client: &Client, mut url: Url) -> Outcome<()> {
    url.set_path("/healthz");
    // The statement gets a new connection, because a proxy may close one that has not sent a token.
    let response = client.head(url).header("connection", "close").send().await;
    response.map(drop).map_err(|error| {
        let (address, cause) = (args.graph_proxy(), root_cause(&error));
        let message =
            format!("{address} did not answer an HTTP request ({cause}), so the statement was not sent; {CHECK_ADDRESS}");
        Failure::new(Exit::Unavailable, message)
    })
}

fn client(args: &Args) -> Outcome<(Client, Url)> {
    undb_runtime::tls::install_default_provider();
    let (within, files) = (seconds(args.timeout)?, &args.credentials);
    let is_secure = files.tls()?.is_some() && !args.plain;
    let read = |path: &PathBuf| std::fs::read(path).map_err(|error| Failure::file(path, &error));
    // A redirect or an HTTP proxy could take the token to another host.
    let mut builder = Client::builder().no_proxy().redirect(reqwest::redirect::Policy::none());
    let mut roots = Vec::new();
    if let Some(path) = files.ca_file.as_ref().filter(|_| is_secure) {
        let parsed = Certificate::from_pem_bundle(&read(path)?).ok().filter(|roots| !roots.is_empty());
        roots =
            parsed.ok_or_else(|| Failure::invalid(format!("{} has no PEM certificate", path.display())))?;
        let pem =
            files.cert_file.iter().chain(&files.cert_key_file).map(read).collect::<Outcome<Vec<_>>>()?;
        if !pem.is_empty() {
            let invalid = |_| {
                Failure::invalid("--cert-file and --cert-key-file must name a PEM certificate and its key")
            };
            builder = builder.identity(Identity::from_pem(&pem.join(&b'\n')).map_err(invalid)?);
        }
    }
    let builder =
        builder.tls_certs_only(roots).connect_timeout(CONNECT_WITHIN.min(within / 2)).timeout(within);
    let client = builder
        .build()
        .map_err(|error| Failure::invalid(format!("cannot set up TLS: {}", root_cause(&error))))?;
    let address = args.graph_proxy();
    let table = percent_encoding::utf8_percent_encode(&args.table, NOT_IN_NAMES);
    let url = Url::parse(&format!(
        "{}://{address}/v1/graphs/{table}/cypher",
        if is_secure { "https" } else { "http" }
    ));
    let url = url.ok().filter(|_| address.contains(':') && !address.contains(['/', '@', '?', '#']));
    Ok((client, url.ok_or_else(|| Failure::usage(format!("--graph-proxy {address}: expected HOST:PORT")))?))
}

const NOT_IN_NAMES: &percent_encoding::AsciiSet =
    &percent_encoding::NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    std::iter::successors(Some(error), |error| error.source()).last().unwrap_or(error).to_string()
}

fn unanswered(args: &Args, error: &reqwest::Error) -> Failure {
    let cause = format!("{}: {}", args.graph_proxy(), root_cause(error));
    if error.is_connect() || error.is_builder() || args.read_only {
        return Failure::new(Exit::Unavailable, format!("{cause}; {CHECK_ADDRESS}"));
    }
    Failure::new(Exit::Ambiguous, format!("{cause}; the statement may or may not have been applied"))
}

fn not_a_graph_proxy(args: &Args) -> Failure {
    let message = format!("{} did not answer like a graph proxy; {CHECK_ADDRESS}", args.graph_proxy());
    Failure::new(Exit::Unavailable, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_parameter_is_json_or_text_but_never_broken_json() {
        for (text, value) in [
            ("a=1", json!(1)),
            ("a=\"1\"", json!("1")),
            ("a=007", json!("007")),
            ("a=x=y", json!("x=y")),
            ("a=[1.5]", json!([1.5])),
        ] {
            assert_eq!(parameter(text), Ok(("a".into(), value)));
        }
        for wrong in ["a", "=1", "a=[1,", "a={b: 1}", "a=123456789012345678901"] {
            assert!(parameter(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_value_cannot_control_the_terminal_or_pass_for_a_row() {
        let answer = json!({"columns": ["a\u{7}", "b"], "rows": [["\u{1b}[2J\nx", [null, 1.0]]]});
        let text = table(&serde_json::from_value(answer).expect("an answer"));
        assert_eq!(text, "a\\x07       b\n\\x1b[2J\\nx  [null,1.0]\n");
    }
}
