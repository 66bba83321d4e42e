//! A record that is written only under a lock, whose holders are paused past their TTL.
//!
//! A paused holder is a client in a thread of its own, which blocks between its fence and its commit. Its renewals stop as they
//! would in a frozen process. It continues only after a successor's write was acknowledged, so its commit must never succeed.

use super::client::{CallError, Client, Reply, require};
use super::timeline::{Timeline, Value};
use super::{State, Subject};
use crate::case::chaos::plan::Plan;
use crate::case::chaos::world::LEDGER;
use rand::rngs::StdRng;
use std::cell::Cell;
use std::time::Duration;
use tokio::sync::oneshot;
use undb_sdk::{Error, Lock, LockOptions, Options, Table};

/// The keys of this workload begin with this text. They share the table of the ledger, whose scans skip them.
pub const KEY_PREFIX: &str = "fenced-";
const LOCK: &str = "fenced-lock";
const RECORD: &str = "fenced-record";
/// One of this many acknowledged writes follows a paused holder.
const PAUSE_EVERY: u64 = 4;
/// A successor's TTL is this many times that of a paused holder, because it needs the lock until it has written.
const SUCCESSOR_TTL_FACTOR: u32 = 5;
const ACQUIRE_WITHIN: Duration = Duration::from_secs(15);

#[derive(Default)]
struct FencedRecord {
    /// How many more writes come before the next paused holder. It stays 0 until a store has refused such a holder's commit.
    writes_until_pause: Cell<u64>,
    /// The failed writes since the last acknowledged write. They lengthen the TTL, so that a slow machine makes progress.
    failures: Cell<u32>,
    last_token: Cell<u64>,
}

/// Like those of the ledger, its clients are paused until the sites have transactions.
pub fn subjects(_: &Plan) -> Vec<Subject> {
    let subject = Subject::new(RECORD, 1000, Timeline::new(FencedRecord::default()));
    vec![Subject { table: LEDGER, pauses: 1.into(), ..subject }]
}

fn refused(why: impl ToString) -> CallError {
    CallError::Refused(why.to_string())
}

async fn acquire(table: &Table, ttl: Duration) -> Reply<Lock> {
    let lock = tokio::time::timeout(ACQUIRE_WITHIN, table.lock(LOCK, LockOptions::new().ttl(ttl))).await;
    Ok(lock.map_err(|_| refused("the lock was not acquired in time"))??)
}

/// Takes the lock, reports its token, and blocks until it may commit. Returns the result of the commit.
async fn hold_and_pause(
    options: Options,
    ttl: Duration,
    value: u64,
    report: oneshot::Sender<u64>,
    resume: std::sync::mpsc::Receiver<()>,
) -> Reply<undb_sdk::Result<()>> {
    let client = undb_sdk::Client::connect(options).await?;
    let table = client.table(LEDGER).await?;
    let (lock, mut report) = (acquire(&table, ttl).await?, Some(report));
    // It reads nothing, so only the fence can stop it.
    let write = |tx: undb_sdk::Transaction| {
        let result = tx.fence(&lock).and_then(|()| {
            let is_paused = report.take().is_some_and(|report| report.send(lock.token()).is_ok());
            match is_paused && resume.recv().is_ok() {
                true => tx.put(&table, RECORD, value.to_string()),
                false => Err(Error::InvalidArgument { message: "no successor has written".into() }),
            }
        });
        std::future::ready(result)
    };
    Ok(client.transact(write).await)
}

impl FencedRecord {
    fn note_token(&self, token: u64) -> Reply {
        let last = self.last_token.replace(token);
        require(token > last, || format!("a holder has the token {token}, and an earlier holder had {last}"))
    }

    async fn write_fenced(&self, client: &Client, ttl: Duration, id: u64) -> Reply {
        let lock = &acquire(&client.table, ttl * SUCCESSOR_TTL_FACTOR).await?;
        self.note_token(lock.token())?;
        let write = |tx: undb_sdk::Transaction| {
            std::future::ready(tx.fence(lock).and_then(|()| tx.put(&client.table, RECORD, id.to_string())))
        };
        // Dropping the lock releases it.
        match client.sdk.transact(write).await {
            Err(lost @ Error::LockLost { .. }) => Err(refused(lost)),
            written => Ok(written?),
        }
    }

    async fn succeed_paused_holder(&self, client: &Client, ttl: Duration, id: u64) -> Reply {
        let ((report, token), (resume, resumed)) = (oneshot::channel(), std::sync::mpsc::channel());
        let (options, (finish, finished)) = (client.options.clone(), oneshot::channel());
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let holder = hold_and_pause(options, ttl, id + 1, report, resumed);
            let _received =
                finish.send(runtime.map_err(refused).and_then(|runtime| runtime.block_on(holder)));
        });
        let Ok(token) = token.await else {
            // A new client needs the control plane, so faults can fail it in ways that the other clients never see.
            return Err(refused(format!("the first holder has not paused: {:?}", finished.await)));
        };
        self.note_token(token)?;
        self.write_fenced(client, ttl, id).await?;
        let _received = resume.send(());
        let commit = finished.await;
        if matches!(commit, Ok(Ok(Err(Error::LockLost { .. })))) {
            self.writes_until_pause.set(PAUSE_EVERY - 1);
        }
        require(!matches!(commit, Ok(Ok(Ok(())))), || {
            format!("the paused holder with the token {token} has written after its successor")
        })
    }
}

impl Value for FencedRecord {
    type Write = u64;

    fn choose(&self, _: &State, id: u64, _: &mut StdRng) -> u64 {
        id
    }

    /// A paused holder tries to write `id + 1`, which no read may therefore find.
    fn apply(&self, state: &mut State, id: &u64) {
        *state = vec![*id];
    }

    async fn write(&self, client: &Client, id: &u64) -> Reply {
        let ttl = Duration::from_secs(1 + u64::from(self.failures.get() / 3).min(3));
        let reply = match self.writes_until_pause.get() {
            0 => self.succeed_paused_holder(client, ttl, *id).await,
            left => {
                self.write_fenced(client, ttl, *id).await.inspect(|()| self.writes_until_pause.set(left - 1))
            }
        };
        self.failures.update(|count| if reply.is_ok() { 0 } else { count + 1 });
        reply
    }

    async fn read(&self, client: &Client) -> Reply<State> {
        let Some(record) = client.primary.get(RECORD).await? else { return Ok(State::new()) };
        let id = String::from_utf8_lossy(&record.value).parse();
        Ok(vec![id.map_err(|_| CallError::Wrong(format!("it is {:?}", record.value)))?])
    }

    fn note_forced_operation(&self) {
        self.last_token.set(0);
    }
}
