//! Commands from templates, and closed-loop clients, for the benchmarks of the Redis proxy.

use crate::Result;
use redis::aio::MultiplexedConnection;
use std::fmt::Display;
use std::time::{Duration, Instant, SystemTime};
use tokio::task::JoinSet;

const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// Members that one command adds while a collection is filled.
const FILL_BATCH: u64 = 1000;
const VALUE: [u8; 200] = [b'v'; 200];

pub async fn connect(port: u16) -> Result<MultiplexedConnection> {
    let config = redis::AsyncConnectionConfig::new()
        .set_connection_timeout(Some(REPLY_TIMEOUT))
        .set_response_timeout(Some(REPLY_TIMEOUT));
    let client = redis::Client::open(format!("redis://127.0.0.1:{port}"))?;
    Ok(client.get_multiplexed_async_connection_with_config(&config).await?)
}

/// Opens `count` connections, which alternate between the ports.
pub async fn connect_all(ports: &[u16], count: u16) -> Result<Vec<MultiplexedConnection>> {
    let mut connections = Vec::new();
    for port in ports.iter().cycle().take(count.into()) {
        connections.push(connect(*port).await?);
    }
    Ok(connections)
}

/// In a template, `KEY` is the key, `N` is the number, and `MEMBER` is the member with that number. `VALUE` is a value of 200
/// bytes, and `NOW` is the time in milliseconds.
pub fn command(template: &str, key: &str, number: u64) -> redis::Cmd {
    let mut command = redis::Cmd::new();
    append(&mut command, template, key, number);
    command
}

fn append(command: &mut redis::Cmd, template: &str, key: &str, number: u64) {
    for word in template.split(' ') {
        match word {
            "KEY" => command.arg(key),
            "N" => command.arg(number),
            "MEMBER" => command.arg(format!("member:{number:013}")),
            "VALUE" => command.arg(&VALUE[..]),
            "NOW" => {
                command.arg(SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64))
            }
            _ => command.arg(word),
        };
    }
}

/// Adds `len` members to a collection. The templates are those of the command and of each member.
pub async fn fill(
    connection: &mut MultiplexedConnection,
    (start, member): (&str, &str),
    key: &str,
    len: u64,
) -> Result<()> {
    for first in (0..len).step_by(FILL_BATCH as usize) {
        let mut add = command(start, key, 0);
        for number in first..len.min(first + FILL_BATCH) {
            append(&mut add, member, key, number);
        }
        add.exec_async(connection).await.map_err(|error| format!("filling {key}: {error}"))?;
    }
    Ok(())
}

/// What the clients have done in one measurement.
#[derive(Default)]
pub struct Turn {
    /// The successful calls of each client.
    pub calls: Vec<u64>,
    pub errors: u64,
    pub last_error: Option<String>,
    seconds: f64,
}

impl Turn {
    /// Each client repeats `call` for `duration`, and waits for each reply. `call` also gets the client's position, and the
    /// number of its successful calls.
    pub async fn run<C, F, E>(
        clients: Vec<C>,
        duration: Duration,
        call: impl Fn(C, usize, u64) -> F + Clone + Send + 'static,
    ) -> Self
    where
        C: Clone + Send + 'static,
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Display + 'static,
    {
        let mut turn = Self { calls: vec![0; clients.len()], ..Self::default() };
        let (began, mut tasks) = (Instant::now(), JoinSet::new());
        for (position, client) in clients.into_iter().enumerate() {
            let call = call.clone();
            tasks.spawn(async move {
                let (mut calls, mut errors, mut last_error) = (0_u64, 0_u64, None);
                while began.elapsed() < duration {
                    let reply = call(client.clone(), position, calls);
                    match reply.await {
                        Ok(()) => calls += 1,
                        Err(error) => (errors, last_error) = (errors + 1, Some(error.to_string())),
                    }
                }
                (position, calls, errors, last_error)
            });
        }
        for (position, calls, errors, last_error) in tasks.join_all().await {
            turn.calls[position] = calls;
            turn.errors += errors;
            turn.last_error = last_error.or(turn.last_error);
        }
        Self { seconds: began.elapsed().as_secs_f64(), ..turn }
    }

    /// Returns the successful calls per second, up to the last reply.
    pub fn rate(&self) -> f64 {
        self.calls.iter().sum::<u64>() as f64 / self.seconds
    }
}
