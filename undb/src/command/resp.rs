//! `undb resp`: one Redis command to a proxy, where there is no other Redis client.

use crate::connect::{Credentials, check_default_proxy};
use crate::exit::{Exit, Failure, Outcome};
use crate::output;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Cmd, ErrorKind, RedisConnectionInfo, RedisError, Value};
use std::ffi::OsString;
use std::fmt::Display;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::Instant;
use undb_runtime::Tls;
use undb_runtime::tls::{self, DialError};

/// For a proxy that starts; less than the whole, so that the answer has some of it.
const CONNECT_WITHIN: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(200);
const DEFAULT_PROXY: &str = "127.0.0.1:7379";

const EXAMPLES: &str = "\
Examples:
  undb resp SET greeting hello               use the proxy of `undb dev`
  undb resp GET greeting
  undb resp --table packages HGETALL curl    use a table other than the proxy's first
  undb resp --proxy undb-proxy:6379 --ca-file ca.crt --token-file token PING
  undb resp --proxy undb-proxy:6379 --plain PING     without TLS, although UNDB_CA_FILE is set

This is a minimal Redis client for images and Pods without redis-cli. It connects to a proxy, so its
address comes from --proxy or UNDB_PROXY, which is required if UNDB_ENDPOINT names another cluster.
Exit codes: 0 success, 1 nil reply, 3 proxy unreachable, 4 wrong token, 6 error reply.";

/// Send one Redis command to a proxy and print the reply
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The Redis command and its arguments
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true, value_name = "COMMAND")]
    command: Vec<OsString>,
    /// Redis address of the proxy [default: 127.0.0.1:7379, unless UNDB_ENDPOINT names another cluster]
    #[arg(long, env = "UNDB_PROXY", value_name = "HOST:PORT")]
    proxy: Option<String>,
    /// Connect without TLS, even if a CA file is configured
    #[arg(long)]
    plain: bool,
    /// Table name [default: the proxy's first table]
    #[arg(long, value_name = "NAME")]
    table: Option<String>,
    /// Request timeout in seconds
    #[arg(long, default_value_t = 10.0, value_name = "SECONDS")]
    timeout: f64,
    #[command(flatten)]
    credentials: Credentials,
}

impl Args {
    fn proxy(&self) -> &str {
        self.proxy.as_deref().unwrap_or(DEFAULT_PROXY)
    }
}

/// Sends it and prints what comes back.
pub async fn run(args: Args) -> Outcome {
    if let Some(name) = args.command.iter().find_map(|word| super::kv::io::flag_name(word)) {
        return Err(Failure::usage(format!(
            "`--{name}` looks like a flag. Flags come before the Redis command; see --help. If it is data, put `--` before the \
             command"
        )));
    }
    if args.proxy.is_none() {
        check_default_proxy(DEFAULT_PROXY, "UNDB_PROXY or --proxy to the Redis address of your proxy")?;
    }
    let within = crate::connect::seconds(args.timeout)?;
    let answer = tokio::time::timeout(within, ask(&args, within)).await;
    let answer =
        answer.map_err(|_late| unreachable(format!("{}: no answer within --timeout", args.proxy())))??;
    if answer == Value::Nil {
        return Err(Failure::new(Exit::Absent, "nil"));
    }
    let mut text = Vec::new();
    print(&answer, 0, &mut text);
    output::data(&text)?;
    Ok(Exit::Ok)
}

async fn ask(args: &Args, within: Duration) -> Outcome<Value> {
    match args.credentials.tls()?.filter(|_| !args.plain) {
        Some(options) => {
            let tls = Tls::open(options)?;
            let connect = async || tls::connect(args.proxy(), &tls).await;
            ask_over(patiently(within, connect).await?, args, within).await
        }
        None => {
            let failed = |source| DialError::Tcp { address: args.proxy().into(), source };
            let connect = async || TcpStream::connect(args.proxy()).await.map_err(failed);
            ask_over(patiently(within, connect).await?, args, within).await
        }
    }
}

/// A proxy that starts takes no connections yet: as `undb kv` does, this waits for it.
async fn patiently<S>(within: Duration, connect: impl AsyncFn() -> Result<S, DialError>) -> Outcome<S> {
    let until = Instant::now() + within.min(CONNECT_WITHIN);
    loop {
        match connect().await {
            Ok(stream) => return Ok(stream),
            Err(DialError::Tcp { .. }) if Instant::now() + PAUSE < until => tokio::time::sleep(PAUSE).await,
            Err(error) => return Err(unreachable(error)),
        }
    }
}

async fn ask_over<S>(stream: S, args: &Args, within: Duration) -> Outcome<Value>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let refused = |error: RedisError| refused(args.proxy(), &error);
    let mut info = RedisConnectionInfo::default().set_skip_set_lib_name();
    if let Some(token) = args.credentials.token()? {
        info = info.set_password(token);
    }
    let config = AsyncConnectionConfig::new().set_response_timeout(Some(within));
    // The connection does nothing until its driver is polled, in this command also for the handshake.
    let made = MultiplexedConnection::new_with_config(&info, stream, config).await;
    let (mut connection, driver) = made.map_err(refused)?;
    // Detached: it ends with the connection.
    tokio::spawn(driver);
    // An error is an answer like others to this crate, and none to us.
    let mut send = async |command: &Cmd| {
        connection.send_packed_command(command).await.and_then(Value::extract_error).map_err(refused)
    };
    if let Some(table) = &args.table {
        send(redis::cmd("SELECT").arg(table)).await?;
    }
    let mut command = Cmd::new();
    for word in &args.command {
        command.arg(word.as_bytes());
    }
    send(&command).await
}

fn unreachable(problem: impl Display) -> Failure {
    let next = "check that a proxy is running there (`undb dev` starts one), or set --proxy or UNDB_PROXY";
    Failure::new(Exit::Unavailable, format!("{problem}; {next}"))
}

fn refused(proxy: &str, error: &RedisError) -> Failure {
    let words = error.detail().map_or_else(|| error.to_string(), str::to_owned);
    let is_denied = error.kind() == ErrorKind::AuthenticationFailed;
    match error.code() {
        code if is_denied || matches!(code, Some("NOAUTH" | "WRONGPASS")) => {
            Failure::new(Exit::Denied, format!("{words}; give --token-file FILE or set UNDB_TOKEN"))
        }
        Some(code) => Failure::invalid(format!("{code} {words}")),
        None if error.kind() == ErrorKind::Parse => unreachable(format!("{proxy} is not a Redis port")),
        None => unreachable(format!("{proxy}: {words}")),
    }
}

/// One line a value, what is nested further to the right. Bytes stay as they are.
fn print(value: &Value, depth: usize, text: &mut Vec<u8>) {
    let mut line = |bytes: &[u8]| {
        text.extend(std::iter::repeat_n(b' ', 2 * depth));
        text.extend_from_slice(bytes);
        text.push(b'\n');
    };
    match value {
        Value::Nil => line(b"(nil)"),
        Value::Int(number) => line(number.to_string().as_bytes()),
        Value::BulkString(bytes) | Value::BigNumber(bytes) => line(bytes),
        Value::SimpleString(words) | Value::VerbatimString { text: words, .. } => line(words.as_bytes()),
        Value::Okay => line(b"OK"),
        Value::Double(number) => line(number.to_string().as_bytes()),
        Value::Boolean(is_so) => line(is_so.to_string().as_bytes()),
        Value::Array(values) | Value::Set(values) | Value::Push { data: values, .. } => {
            for value in values {
                print(value, depth + usize::from(is_nested(value)), text);
            }
        }
        Value::Map(pairs) => {
            for (key, value) in pairs {
                print(key, depth, text);
                print(value, depth, text);
            }
        }
        Value::Attribute { data, .. } => print(data, depth, text),
        Value::ServerError(error) => line(error.to_string().as_bytes()),
        other => line(format!("{other:?}").as_bytes()),
    }
}

fn is_nested(value: &Value) -> bool {
    matches!(value, Value::Array(_) | Value::Set(_) | Value::Map(_))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_printed_a_line_a_value() {
        let bulk = |text: &str| Value::BulkString(text.into());
        let answer = Value::Array(vec![bulk("0"), Value::Array(vec![bulk("a"), Value::Nil]), Value::Int(7)]);
        let mut text = Vec::new();
        print(&answer, 0, &mut text);
        assert_eq!(String::from_utf8_lossy(&text), "0\n  a\n  (nil)\n7\n");
    }
}
