//! What both protocols share: who may do what, the open graphs and their sweeper, the threads of queries.

use crate::Config;
use crate::dispatch::{self, move_to_own_thread};
use crate::error::{Code, Failure, Result};
use crate::retry::{ConflictQueues, Retries};
use crate::room::{Held, Seat};
use crate::threads::{TENANT_THREADS_MAX, THREADS_MAX, Threads};
use futures::StreamExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use undb_access::Verb;
use undb_cypher::Statement;
use undb_front::{MemoryPool, Refusal, User, Users};
use undb_graph::{Budget, GraphTable, Reader, Settings, Shared, SharedOptions, TurnKeys};
use undb_graph_model::{Changes, ReadSet};
use undb_runtime::trace::{self, Span, with_trace_context};
use undb_runtime::{Tasks, TokenCheck, Unlogged};
use undb_sdk::Client;
use undb_sdk::groups::Door;

/// What a byte of a statement may come to while it is parsed, and in its plan.
const PARSED_BYTES: usize = 256;
const PLANNED_BYTES: usize = 32;
/// How long a wrong token is thought about.
const REFUSED_WAIT: Duration = Duration::from_millis(100);
/// Of the texts of all prepared statements; their plans are some tens of times as large.
const STATEMENTS_BYTES: u64 = 512 << 10;
const STATEMENT_BYTES_MAX: usize = 8 << 10;
const SWEEPS_MAX: usize = 4;
/// For routers to hear of a table that was just made.
const MADE_WITHIN: Duration = Duration::from_secs(10);

/// Makes the first table when a client finds that it is not there. Only `undb dev` has the right to.
pub type Maker = Box<dyn Fn(String) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// Who asks.
#[derive(Clone)]
pub struct Caller {
    /// None: it has the proxy's token, or none is asked for.
    pub user: Option<Arc<User>>,
    pub from: Option<IpAddr>,
    pub seat: Option<Arc<Seat>>,
}

impl Caller {
    pub fn tenant(&self) -> Option<&str> {
        self.user.as_ref().map(|user| user.tenant.as_str())
    }
}

/// A graph that a caller may read.
#[derive(Clone)]
pub struct Opened {
    pub name: String,
    pub graph: GraphTable,
}

#[derive(Clone)]
struct TextLen;

impl quick_cache::Weighter<String, Statement> for TextLen {
    fn weight(&self, text: &String, _: &Statement) -> u64 {
        text.len() as u64 + 64
    }
}

pub struct Service {
    pub config: Config,
    pub token: TokenCheck,
    pub door: Arc<Door>,
    pub room: Arc<MemoryPool>,
    pub tasks: Tasks,
    pub conflict_queues: ConflictQueues,
    users: Arc<Users>,
    client: Client,
    maker: Option<tokio::sync::Mutex<Maker>>,
    shared: Shared,
    /// Opened by the proxy's own token, for all callers: each of them may read all of a graph or nothing. Each has the id
    /// of the table for which it was opened. Leaf lock.
    graphs: Mutex<HashMap<String, (u64, GraphTable)>>,
    statements: quick_cache::sync::Cache<String, Statement, TextLen>,
    threads: Threads,
    wrong_tokens: Unlogged,
}

impl Service {
    pub fn start(
        config: Config,
        client: Client,
        token: TokenCheck,
        door: Arc<Door>,
        maker: Option<Maker>,
        tasks: &Tasks,
    ) -> Arc<Self> {
        let memory = config.memory_bytes.unwrap_or_else(|| (undb_runtime::memory_bytes() / 2).min(4 << 30));
        let service = Arc::new(Self {
            token,
            door,
            room: MemoryPool::new(usize::try_from(memory / 2).unwrap_or(usize::MAX)),
            tasks: tasks.clone(),
            conflict_queues: ConflictQueues::default(),
            users: Users::start(client.deputy(), tasks),
            client,
            maker: maker.map(tokio::sync::Mutex::new),
            shared: Shared::new(SharedOptions { memory_bytes: memory / 2, cache_bytes: config.cache_bytes }),
            graphs: Mutex::default(),
            statements: quick_cache::sync::Cache::with_weighter(2000, STATEMENTS_BYTES, TextLen),
            threads: Threads::new(),
            wrong_tokens: Unlogged::default(),
            config,
        });
        tasks.spawn_until_end("graph sweeper", service.clone().sweep());
        service
    }

    /// Whose secret it is. A wrong one, and that of another user than the one named, is counted and answered late.
    pub async fn identify(
        &self,
        name: Option<&str>,
        secret: &str,
        from: Option<IpAddr>,
        protocol: &'static str,
    ) -> Result<Caller> {
        let mut found = self.users.identify(&self.token, secret, from).await;
        if matches!((&found, name), (Ok(Some(user)), Some(name)) if user.name != name) {
            self.users.note_stranger(from, "the token belongs to another user");
            found = Err(Refusal::LoggedOut);
        }
        if matches!(found, Err(Refusal::LoggedOut)) && !secret.is_empty() {
            metrics::counter!("undb_proxy_logins_refused_total", "protocol" => protocol).increment(1);
            if let Some(count) = self.wrong_tokens.due() {
                tracing::warn!(count, protocol, "rejected logins with an invalid token");
            }
            sleep(REFUSED_WAIT).await;
        }
        Ok(Caller { user: found?, from, seat: None })
    }

    pub fn share(&self, caller: &Caller) -> Held {
        Held::new(&self.room, caller.seat.clone())
    }

    /// Refuses unless the caller's ticket opens the whole table now. Prefixes mean nothing in a graph.
    pub async fn allow(&self, caller: &Caller, table: &str, verb: Verb) -> Result<()> {
        let Some(user) = &caller.user else { return Ok(()) };
        match user.allow(table, caller.from, verb, |pass| pass.allows_all(verb)).await {
            Err(Refusal::Denied(why)) => Err(Code::DENIED.says(format!(
                "user {} is denied access to the graph {table:?}: {why}; the user's AccessPolicy needs a \
                 rule for this table without prefixes",
                user.name
            ))),
            other => Ok(other?),
        }
    }

    pub async fn open(&self, caller: &Caller, database: &str) -> Result<Opened> {
        let name = self.config.table_of(database).ok_or_else(|| {
            Code::NO_TABLE.says(format!(
                "this proxy does not serve the table {database:?}; it is not in its setting `tables`"
            ))
        })?;
        // First: whether there is such a table is no business of others.
        self.allow(caller, name, Verb::Read).await?;
        let graph = match (self.graph(name).await, &self.maker) {
            (Err(failure), Some(maker))
                if failure.code == Code::NO_TABLE && name == self.config.first_table() =>
            {
                let make = maker.lock().await;
                make(name.to_owned()).await.map_err(|why| Code::UNAVAILABLE.says(why))?;
                self.graph_once_known(name).await?
            }
            (found, _) => found?,
        };
        Ok(Opened { name: name.to_owned(), graph })
    }

    /// Returns the graph of the table that has this name now. A recreated table gets a new graph, because the catalog, the IDs
    /// and the cache of the earlier one do not apply to it.
    async fn graph(&self, name: &str) -> Result<GraphTable> {
        // This asks a router only if the table is new to the client, or is known to be deleted.
        let table = self.noting(name, self.client.table(name).await.map_err(Failure::from))?;
        let id = table.id();
        let known = |graphs: &HashMap<String, (u64, GraphTable)>| {
            graphs.get(name).filter(|(known_id, _)| *known_id == id).map(|(_, graph)| graph.clone())
        };
        if let Some(graph) = known(&self.graphs.lock()) {
            return Ok(graph);
        }
        // A commit changes several records, and must read what the last one wrote.
        let graph = GraphTable::open(table.at_primary(), Settings::default()).await?.sharing(&self.shared);
        let mut graphs = self.graphs.lock();
        let graph = known(&graphs).unwrap_or(graph);
        graphs.insert(name.to_owned(), (id, graph.clone()));
        Ok(graph)
    }

    async fn graph_once_known(&self, name: &str) -> Result<GraphTable> {
        let deadline = Instant::now() + MADE_WITHIN;
        loop {
            match self.graph(name).await {
                Err(failure) if failure.code == Code::NO_TABLE && Instant::now() < deadline => {}
                found => return found,
            }
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// A table that was deleted is forgotten: another may come under its name.
    pub fn noting<T>(&self, name: &str, result: Result<T>) -> Result<T> {
        if result.as_ref().is_err_and(|failure| failure.code == Code::NO_TABLE) {
            self.graphs.lock().remove(name);
        }
        result
    }

    /// With the share that its plan has of the room.
    pub async fn prepare(&self, caller: &Caller, text: String) -> Result<(Statement, Held)> {
        let mut held = self.share(caller);
        if let Some(statement) = self.statements.get(&text) {
            return Ok((statement, held));
        }
        // On the thread, which parses on when its client has gone.
        let prepare = async move {
            move_to_own_thread().await;
            held.set(text.len() * PARSED_BYTES)?;
            let statement = undb_cypher::prepare(&text)?;
            held.set(text.len() * PLANNED_BYTES)?;
            Ok((statement, text, held))
        };
        let (statement, text, held) = self.apart(caller, prepare).await?;
        if text.len() <= STATEMENT_BYTES_MAX {
            self.statements.insert(text, statement.clone());
        }
        Ok((statement, held))
    }

    /// Runs a query. Dropping this ends it, also where it only computes.
    pub async fn read<T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
        &self,
        caller: &Caller,
        opened: &Opened,
        budget: Budget,
        query: impl FnOnce(Arc<Reader>) -> F,
    ) -> Result<T> {
        let reader = Arc::new(opened.graph.reader_for(caller.tenant(), budget));
        self.read_with(caller, opened, reader, query).await
    }

    pub async fn read_with<T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
        &self,
        caller: &Caller,
        opened: &Opened,
        reader: Arc<Reader>,
        query: impl FnOnce(Arc<Reader>) -> F,
    ) -> Result<T> {
        struct Stopping(Arc<Reader>);
        impl Drop for Stopping {
            fn drop(&mut self) {
                self.0.stop();
            }
        }
        let _stopping = Stopping(reader.clone());
        self.noting(&opened.name, self.apart(caller, query(reader)).await)
    }

    /// Runs `work` within the limits on concurrent queries. It must follow the rule of [`dispatch`] about long steps.
    pub async fn apart<T: Send + 'static>(
        &self,
        caller: &Caller,
        work: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let patience = Duration::from_millis(self.config.budget.time_ms).min(crate::retry::WAIT_MAX);
        let Ok(thread) = timeout(patience, self.threads.take(caller.tenant())).await else {
            return Err(Code::BUSY.says(format!(
                "this proxy stayed at its limit of {THREADS_MAX} concurrent queries, or \
                 {TENANT_THREADS_MAX} for this tenant; try again"
            )));
        };
        let work = async move {
            let _thread = thread;
            work.await
        };
        let panicked = "the query failed with an internal error; see the proxy's log; nothing was written";
        dispatch::run(work).await.unwrap_or_else(|| Err(Code::INTERNAL.says(panicked)))
    }

    /// Goes on when its client goes away: a commit that is left half done holds up others until it is swept.
    pub async fn commit(
        &self,
        caller: &Caller,
        opened: &Opened,
        changes: Changes,
        reads: ReadSet,
        held: Held,
        retries: Option<&mut Retries>,
    ) -> Result<()> {
        self.allow(caller, &opened.name, Verb::Write).await?;
        let (seniority, turn) = match retries {
            Some(retries) => {
                let turn = retries.pass_turn(&opened.graph, TurnKeys::of(&changes, &reads));
                (retries.before_commit(&self.conflict_queues, &opened.name, &changes, &reads)?, turn)
            }
            None => (Duration::ZERO, None),
        };
        let ((answer, answered), graph) =
            (oneshot::channel(), opened.graph.clone().with_seniority(seniority));
        let context = trace::current();
        self.tasks.spawn("graph commit", async move {
            let _gone =
                answer.send(with_trace_context(context, graph.commit_in_turn(&changes, &reads, turn)).await);
            drop(held);
        });
        let cut = |_| {
            Code::AMBIGUOUS.says(
                "the commit was interrupted: either all of it is applied or none; read the data before you \
                 repeat it",
            )
        };
        self.noting(&opened.name, answered.await.map_err(cut)?.map_err(Failure::from))
    }

    /// Finishes the commits of proxies that died, in the tables of the setting and in those that clients have used.
    async fn sweep(self: Arc<Self>) {
        loop {
            let mut names: Vec<String> = self.graphs.lock().keys().cloned().collect();
            names.extend(self.config.listed().map(String::from));
            names.sort();
            names.dedup();
            let sweeps: Vec<_> = names.into_iter().map(|name| self.clone().sweep_one(name)).collect();
            futures::stream::iter(sweeps).buffer_unordered(SWEEPS_MAX).count().await;
            sleep(Settings::default().replay_after / 2).await;
        }
    }

    async fn sweep_one(self: Arc<Self>, name: String) {
        // Clients are told why a table does not open.
        let Ok(graph) = self.graph(&name).await else { return };
        match self.noting(&name, graph.sweep().await.map_err(Failure::from)) {
            Ok(0) => {}
            Ok(count) => tracing::info!(table = name, count, "commits of others finished"),
            Err(failure) if failure.code == Code::NO_TABLE => {}
            Err(error) => tracing::warn!(table = name, %error, "sweep failed, trying again"),
        }
    }
}

/// Ends the span of a statement, a commit or an HTTP request.
pub fn end_span<T>(span: &Span, result: &Result<T>) {
    if let Err(failure) = result {
        span.fail(failure.code.name);
    }
    span.end();
}

/// For the metrics: a statement, a commit or an HTTP request has ended.
pub fn count<T>(protocol: &'static str, began: Instant, result: &Result<T>) {
    let code = result.as_ref().map_or_else(|failure| failure.code.name, |_| "OK");
    metrics::counter!("undb_graph_requests_total", "protocol" => protocol, "code" => code).increment(1);
    metrics::histogram!("undb_graph_request_seconds", "protocol" => protocol).record(began.elapsed());
}
