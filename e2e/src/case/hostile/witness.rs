//! The other client: it writes and reads through the SDK and through the proxy all the time, and connects anew
//! for each round, as a process that starts now would.

use super::{Failure, TABLE, TOKENS};
use parking_lot::Mutex;
use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use undb_runtime::tls::{self, Tls, TlsOptions};
use undb_sdk::{Client, Options, Table};

const EVERY: Duration = Duration::from_millis(50);
/// Beyond this a client would have given up.
const SERVED_WITHIN: Duration = Duration::from_secs(10);

/// Which way it asked.
#[derive(Clone, Copy, Debug)]
enum Way {
    /// A client that was there before.
    Sdk,
    /// One that connects anew.
    NewSdk,
    /// Redis, a new connection each time.
    NewResp,
}

#[derive(Default)]
struct Seen {
    phase: &'static str,
    served: u64,
    worst: [Duration; 3],
    worst_ever: Duration,
    problem: Option<String>,
}

impl Seen {
    fn note(&mut self, way: Way, took: Duration, answer: Result<(), String>) {
        self.worst[way as usize] = self.worst[way as usize].max(took);
        self.worst_ever = self.worst_ever.max(took);
        match answer {
            Ok(()) => self.served += 1,
            Err(problem) => {
                let what = format!("not served ({way:?}, {}, after {took:?}): {problem}", self.phase);
                self.problem.get_or_insert(what);
            }
        }
    }
}

/// It works until it is stopped.
pub struct Witness {
    seen: Arc<Mutex<Seen>>,
    // Ends with it.
    work: JoinSet<()>,
}

impl Witness {
    /// Begins.
    pub fn start(table: Table, options: Options, resp: &str) -> Self {
        let seen = Arc::new(Mutex::new(Seen::default()));
        let (resp, tls) = (resp.to_owned(), options.tls.clone());
        let first = again(seen.clone(), Way::Sdk, move |n| {
            let table = table.clone();
            async move { round(&table, "witness", n).await }
        });
        let second = again(seen.clone(), Way::NewSdk, move |n| {
            let options = options.clone();
            async move {
                let client = Client::connect(options).await.map_err(|e| e.to_string())?;
                let table = client.table(TABLE).await.map_err(|e| e.to_string())?;
                round(&table, "new witness", n).await
            }
        });
        let third = again(seen.clone(), Way::NewResp, move |n| {
            let (resp, tls) = (resp.clone(), tls.clone());
            async move { redis_round(&resp, tls, n).await.map_err(|e| e.to_string()) }
        });
        let mut work = JoinSet::new();
        work.spawn(first);
        work.spawn(second);
        work.spawn(third);
        Self { seen, work }
    }

    /// What happens from now on has this name.
    pub fn enters(&self, phase: &'static str) {
        let mut seen = self.seen.lock();
        (seen.phase, seen.worst) = (phase, Default::default());
    }

    /// The worst latencies since the phase began, for a person.
    pub fn worst(&self) -> String {
        let [sdk, new_sdk, new_resp] = self.seen.lock().worst.map(|worst| worst.as_millis());
        format!("others waited at most {sdk} ms, who connected anew {new_sdk} ms, over Redis {new_resp} ms")
    }

    /// Ends it; a finding if it was not served at any time.
    pub async fn stop(mut self) -> Result<String, Failure> {
        self.work.shutdown().await;
        let seen = self.seen.lock();
        match &seen.problem {
            Some(problem) => Err(Failure::Found(problem.clone())),
            None => Ok(format!(
                "{} answers to others meanwhile, the slowest after {} ms",
                seen.served,
                seen.worst_ever.as_millis()
            )),
        }
    }
}

async fn again<F>(seen: Arc<Mutex<Seen>>, way: Way, mut ask: impl FnMut(u64) -> F)
where
    F: Future<Output = Result<(), String>>,
{
    for n in 0..u64::MAX {
        let asked = Instant::now();
        let answer = tokio::time::timeout(SERVED_WITHIN, ask(n)).await;
        seen.lock().note(way, asked.elapsed(), answer.unwrap_or_else(|_| Err("no answer in time".into())));
        tokio::time::sleep(EVERY).await;
    }
}

async fn round(table: &Table, key: &str, n: u64) -> Result<(), String> {
    table.put(key, n.to_string()).await.map_err(|e| e.to_string())?;
    let record = table.get(key).await.map_err(|e| e.to_string())?;
    let found = record.map(|record| record.value);
    if found.as_deref() == Some(n.to_string().as_bytes()) {
        Ok(())
    } else {
        Err(format!("{found:?} for {n}"))
    }
}

async fn redis_round(
    resp: &str,
    tls: Option<TlsOptions>,
    n: u64,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let sent = format!("AUTH {}\r\nSET redis-witness {n}\r\nGET redis-witness\r\nQUIT\r\n", TOKENS.client);
    let received = match tls.map(Tls::open).transpose()? {
        Some(tls) => exchange(tls::connect(resp, &tls).await?, &sent).await?,
        None => exchange(TcpStream::connect(resp).await?, &sent).await?,
    };
    let wanted = format!("+OK\r\n+OK\r\n${}\r\n{n}\r\n+OK\r\n", n.to_string().len());
    if received == wanted { Ok(()) } else { Err(format!("{received:?} for {n}").into()) }
}

async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, sent: &str) -> std::io::Result<String> {
    stream.write_all(sent.as_bytes()).await?;
    stream.flush().await?;
    let mut received = String::new();
    stream.read_to_string(&mut received).await?;
    Ok(received)
}
