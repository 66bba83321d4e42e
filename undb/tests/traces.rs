//! Traces of a real cluster, as an OpenTelemetry collector on the loopback interface receives them.

use crate::graph::doors::client::{Bolt, dict};
use crate::harness::{Dev, command, until};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::trace::v1::Span;
use prost::Message;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::{Arc, Mutex};
use undb_runtime::listen::unused_address;
use undb_sdk::{Client, Options, TraceContext, with_trace_context};

/// The id of the span that calls UNDB.
const CALLER: u64 = 0x0123_4567_89ab_cdef;

fn traceparent(trace: u128) -> String {
    format!("00-{trace:032x}-{CALLER:016x}-01")
}

fn header(trace: u128) -> String {
    format!("traceparent: {}\r\n", traceparent(trace))
}

/// Accepts OTLP over HTTP, and keeps the uncompressed body of each request.
struct MockCollector {
    address: SocketAddr,
    bodies: Arc<Mutex<Vec<Vec<u8>>>>,
}

impl MockCollector {
    fn start() -> Self {
        let address = unused_address().expect("a free port");
        let listener = TcpListener::bind(address).expect("the port is free");
        let bodies = Arc::new(Mutex::new(Vec::new()));
        let received = bodies.clone();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                // A cluster that stops may abandon its last request.
                if let Ok(body) = read_export(&stream) {
                    received.lock().expect("not poisoned").push(body);
                    let _gone = stream
                        .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
                }
            }
        });
        Self { address, bodies }
    }

    fn bodies(&self) -> Vec<Vec<u8>> {
        self.bodies.lock().expect("not poisoned").clone()
    }

    fn spans(&self) -> Vec<Span> {
        let requests =
            self.bodies().into_iter().map(|body| ExportTraceServiceRequest::decode(&body[..]).expect("OTLP"));
        let scopes =
            requests.flat_map(|request| request.resource_spans).flat_map(|resource| resource.scope_spans);
        scopes.flat_map(|scope| scope.spans).collect()
    }

    /// Waits for spans with these names, each a child of the one before. The first is a child of the caller in `trace`,
    /// or a root if `trace` is `None`.
    fn expect_chain(&self, trace: Option<u128>, names: &[&str]) {
        let is_first = |span: &Span| match trace {
            Some(trace) => {
                span.trace_id == trace.to_be_bytes() && span.parent_span_id == CALLER.to_be_bytes()
            }
            None => span.parent_span_id.is_empty(),
        };
        until(&format!("the spans {names:?}"), || {
            let spans = self.spans();
            spans.iter().any(|span| is_first(span) && begins_chain(&spans, span, names))
        });
    }
}

fn begins_chain(spans: &[Span], span: &Span, names: &[&str]) -> bool {
    let mut children =
        spans.iter().filter(|child| child.trace_id == span.trace_id && child.parent_span_id == span.span_id);
    span.name == names[0]
        && (names.len() == 1 || children.any(|child| begins_chain(spans, child, &names[1..])))
}

fn read_export(stream: &TcpStream) -> std::io::Result<Vec<u8>> {
    let (mut reader, mut head) = (BufReader::new(stream), String::new());
    while !head.ends_with("\r\n\r\n") {
        if reader.read_line(&mut head)? == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
    }
    assert!(head.starts_with("POST /v1/traces ") && head.contains("application/x-protobuf"), "{head}");
    let len = head.lines().find_map(|line| line.strip_prefix("content-length: ")).expect("a length");
    let mut body = vec![0; len.parse::<usize>().expect("a number")];
    reader.read_exact(&mut body)?;
    if !head.contains("content-encoding: gzip") {
        return Ok(body);
    }
    let mut plain = Vec::new();
    flate2::read::GzDecoder::new(&body[..]).read_to_end(&mut plain)?;
    Ok(plain)
}

fn start_dev(dir: &Path, collector: SocketAddr, variables: &[(&str, &str)]) -> Dev {
    let mut program = command();
    program.env("OTEL_EXPORTER_OTLP_ENDPOINT", format!("http://{collector}"));
    program.env("OTEL_BSP_SCHEDULE_DELAY", "50").envs(variables.iter().copied());
    Dev::start_from(program, dir, ["127.0.0.1:0"; 3], &["--stores", "1"])
}

/// Sends a request that must succeed, and returns the whole response. `line` is the method and the path.
fn http(address: &str, line: &str, headers: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(address).expect("it listens");
    let len = body.len();
    let request = format!(
        "{line} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\ncontent-length: {len}\r\n{headers}\r\n{body}"
    );
    stream.write_all(request.as_bytes()).expect("sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    assert!(response.starts_with("HTTP/1.1 2"), "{line}: {response}");
    response
}

fn dropped(dev: &Dev, reason: &str) -> u64 {
    let name = format!("undb_trace_spans_dropped_total{{reason=\"{reason}\"}} ");
    let page = http(&dev.admin, "GET /metrics", "", "");
    page.lines()
        .find_map(|line| line.strip_prefix(name.as_str()))
        .map_or(0, |count| count.parse().expect("a count"))
}

#[tokio::main(flavor = "current_thread")]
async fn put_from_an_application(dev: &Dev, trace: u128) {
    let client = Client::connect(Options::new([dev.api.as_str()])).await.expect("connected");
    let table = client.table("default").await.expect("the table exists");
    let context = TraceContext::parse(&traceparent(trace));
    with_trace_context(context, table.put("private-key", "private-value")).await.expect("written");
}

#[test]
fn requests_are_traced_from_every_entry_point_to_the_store_without_keys_or_values() {
    let (dir, collector) = (tempfile::tempdir().expect("temp dir"), MockCollector::start());
    let dev =
        start_dev(&dir.path().join("data"), collector.address, &[("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip")]);
    let (put, get) = ("PUT /v1/tables/default/kv/private-key", "GET /v1/tables/default/kv/private-key");

    http(&dev.http, put, &header(1), "private-value");
    collector.expect_chain(Some(1), &["http PUT", "sdk write", "store write", "store queue"]);
    collector.expect_chain(Some(1), &["http PUT", "sdk write", "store write", "store commit"]);
    http(&dev.http, get, &header(2), "");
    collector.expect_chain(Some(2), &["http GET", "sdk get", "store get", "store read"]);
    http(&dev.http, "GET /v1/tables/default/scan", &header(3), "");
    collector.expect_chain(Some(3), &["http GET", "sdk scan", "store scan", "store barrier"]);

    http(&dev.http, get, &header(4).replace("-01\r", "-00\r"), "");
    http(&dev.http, get, "traceparent: private-nonsense\r\n", "");
    collector.expect_chain(None, &["http GET", "sdk get", "store get"]);

    let mut redis = TcpStream::connect(&dev.resp).expect("it listens");
    redis.write_all(b"*3\r\n$3\r\nSET\r\n$11\r\nprivate-key\r\n$13\r\nprivate-value\r\n").expect("sent");
    collector.expect_chain(None, &["redis set", "sdk write", "store write", "store commit"]);

    put_from_an_application(&dev, 5);
    collector.expect_chain(Some(5), &["store write", "store commit"]);

    let statement = r#"{"query": "CREATE (:Note {text: 'private-value'})"}"#;
    let headers = format!("content-type: application/json\r\n{}", header(6));
    http(&dev.graph_http, "POST /v1/graphs/graph/cypher", &headers, statement);
    collector.expect_chain(Some(6), &["graph cypher", "sdk commit", "store commit"]);
    let mut bolt = Bolt::log_in(&dev.bolt, "neo4j", "", "graph").expect("logged in");
    bolt.extra.insert("tx_metadata".into(), dict([("traceparent", traceparent(7).into())]).into());
    bolt.run("CREATE (:Note {text: 'private-value'})").expect("created");
    collector.expect_chain(Some(7), &["bolt run", "sdk commit", "store commit"]);

    drop((bolt, redis));
    dev.stop();
    for span in collector.spans() {
        assert_ne!(span.trace_id, 4_u128.to_be_bytes(), "the caller did not sample this trace");
        assert!((1..=span.end_time_unix_nano).contains(&span.start_time_unix_nano), "{span:?}");
    }
    assert!(!String::from_utf8_lossy(&collector.bodies().concat()).contains("private"));
}

#[test]
fn nothing_is_sent_while_tracing_is_off() {
    let (dir, collector) = (tempfile::tempdir().expect("temp dir"), MockCollector::start());
    let dev = start_dev(&dir.path().join("data"), collector.address, &[("OTEL_SDK_DISABLED", "true")]);
    http(&dev.http, "PUT /v1/tables/default/kv/key", &header(1), "value");
    put_from_an_application(&dev, 2);
    dev.stop();
    assert!(collector.bodies().is_empty());
}

#[test]
fn a_stopped_collector_costs_spans_but_no_requests_and_does_not_block_shutdown() {
    let (dir, address) = (tempfile::tempdir().expect("temp dir"), unused_address().expect("a free port"));
    let variables = [("OTEL_BSP_MAX_QUEUE_SIZE", "16"), ("OTEL_EXPORTER_OTLP_TIMEOUT", "3600000")];
    let dev = start_dev(&dir.path().join("data"), address, &variables);
    let put = || http(&dev.http, "PUT /v1/tables/default/kv/key", "", "value");
    put();
    until("a failed export", || dropped(&dev, "export_failed") > 0);

    // This collector accepts a connection and never answers, so the queue is no longer drained.
    let listener = TcpListener::bind(address).expect("the port is free");
    put();
    let _unanswered = listener.accept().expect("an export");
    let before = dropped(&dev, "queue_full");
    for _ in 0..50 {
        put();
    }
    // Each write has five spans, and only 16 spans fit into the queue.
    until("the dropped spans", || dropped(&dev, "queue_full") >= before + 200);
    dev.stop();
}

#[test]
fn a_malformed_variable_stops_the_start_with_a_clear_error() {
    let dir = tempfile::tempdir().expect("temp dir");
    std::fs::write(dir.path().join("proxy.toml"), "").expect("written");
    let mut program = command();
    program.args(["run", "proxy", "--config"]).arg(dir.path().join("proxy.toml"));
    let output =
        program.env("OTEL_EXPORTER_OTLP_ENDPOINT", "127.0.0.1:4318").output().expect("the binary runs");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{stderr}");
    assert!(stderr.contains("OTEL_EXPORTER_OTLP_ENDPOINT must be an http or https URL"), "{stderr}");
}
