//! A transaction, whichever protocol it came by: its statements run over its changes, which stay here until the commit.
//! Its reads are recorded, so that the commit can validate them.

use crate::BudgetConfig;
use crate::dispatch::move_to_own_thread;
use crate::error::{Code, Failure, Result};
use crate::retry::Retries;
use crate::room::{Buffer, Held};
use crate::schema::{self, Definition, Report};
use crate::service::{Caller, Opened, Service};
use crate::snapshot::SnapshotRead;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use undb_access::Verb;
use undb_cypher::{Answer, Counters, Listing, Parameters, Query, Schema, Statement, Value};
use undb_graph::{Budget, Reader, Statistics};
use undb_graph_model::{Error, Graph, Limit, Name, Recorder, Transaction};

/// The rows of a query that has never held more than this are rendered in a short step.
const SHORT_RENDER_BYTES: u64 = 1 << 20;

/// What a client has asked for.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    /// Of each statement.
    pub budget: Budget,
    /// Of all of them together.
    pub deadline: Option<Instant>,
    pub takes_partial: bool,
    pub is_read_only: bool,
}

impl Terms {
    /// The names that [`Terms::set`] takes.
    pub const BUDGETS: [&str; 4] = ["edges", "bytes", "time_ms", "cache_age_ms"];

    pub fn new(most: BudgetConfig) -> Self {
        let time = Duration::from_millis(most.time_ms);
        let budget = Budget { edges: most.edges, bytes: most.bytes, time, cache_age: Duration::ZERO };
        Self { budget, deadline: None, takes_partial: false, is_read_only: false }
    }

    /// One of the budgets, by the name that both protocols have for it; each at most once.
    pub fn set(&mut self, name: &str, value: u64) -> Result<()> {
        let within = |most: u64| {
            let message = format!(
                "this proxy allows a {name} budget of at most {most}; ask for less, or raise its [budget]"
            );
            if value <= most { Ok(value) } else { Err(Code::ARGUMENT.says(message)) }
        };
        let budget = &mut self.budget;
        match name {
            "edges" => budget.edges = within(budget.edges)?,
            "bytes" => budget.bytes = within(budget.bytes)?,
            "time_ms" => budget.time = Duration::from_millis(within(budget.time.as_millis() as u64)?),
            "cache_age_ms" => budget.cache_age = Duration::from_millis(value),
            _ => {
                let budgets = Self::BUDGETS.join(", ");
                return Err(
                    Code::ARGUMENT.says(format!("{name:?} is not a budget; the budgets are {budgets}"))
                );
            }
        }
        Ok(())
    }
}

/// What a statement was.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    Reads,
    Writes,
    Schema,
}

/// What there is to say about a statement beside its rows.
#[derive(Clone, Debug)]
pub struct Summary {
    pub columns: Vec<Name>,
    pub effect: Effect,
    /// Those that are not 0, by Neo4j's names.
    pub counters: Vec<(&'static str, u64)>,
    pub partial: Option<Limit>,
    pub statistics: Statistics,
}

/// Writes rows as a protocol wants them.
pub type Render = fn(&[Vec<Value>], &mut Buffer) -> Result<()>;

/// After an error it may hold half a statement, and is dropped or restarted.
pub struct Work {
    pub opened: Opened,
    pub terms: Terms,
    /// The transaction is one statement, which the proxy commits, and repeats after a conflict.
    pub is_auto_commit: bool,
    caller: Caller,
    changes: Arc<Transaction>,
    reads: Arc<Recorder>,
    /// A statement had write clauses, so the commit validates the reads even if nothing was changed.
    has_write_clauses: bool,
    /// All reads so far were of one snapshot, and nothing was changed. The commit then has nothing to validate.
    is_one_snapshot: bool,
    held: Held,
}

impl Work {
    pub fn new(
        service: &Service,
        caller: &Caller,
        opened: Opened,
        terms: Terms,
        is_auto_commit: bool,
    ) -> Self {
        let (caller, held) = (caller.clone(), service.share(caller));
        Self {
            opened,
            terms,
            is_auto_commit,
            caller,
            changes: Arc::default(),
            reads: Arc::default(),
            has_write_clauses: false,
            is_one_snapshot: false,
            held,
        }
    }

    /// Forgets the transaction's changes and reads.
    pub fn restart(&mut self, service: &Service) {
        (self.changes, self.reads, self.held) = (Arc::default(), Arc::default(), service.share(&self.caller));
        (self.has_write_clauses, self.is_one_snapshot) = (false, false);
    }

    pub async fn run(
        &mut self,
        service: &Service,
        text: String,
        parameters: Arc<Parameters>,
        render: Render,
    ) -> Result<(Summary, Buffer)> {
        let (statement, _planned) = service.prepare(&self.caller, text).await?;
        let writes = match &statement {
            Statement::Query(query) => query.writes(),
            Statement::Schema(schema) => schema.writes(),
        };
        if writes && self.terms.is_read_only {
            return Err(Code::READ_ONLY.says("this statement writes, but its transaction is read-only"));
        }
        service.allow(&self.caller, &self.opened.name, if writes { Verb::Write } else { Verb::Read }).await?;
        match statement {
            Statement::Query(query) => self.query(service, query, parameters, render).await,
            Statement::Schema(schema) => self.schema(service, schema, parameters, render).await,
        }
    }

    async fn query(
        &mut self,
        service: &Service,
        query: Query,
        parameters: Arc<Parameters>,
        render: Render,
    ) -> Result<(Summary, Buffer)> {
        let (mut budget, writes) = (self.terms.budget, query.writes());
        if let Some(deadline) = self.terms.deadline {
            budget.time = budget.time.min(deadline.saturating_duration_since(Instant::now()));
        }
        if writes {
            budget.cache_age = Duration::ZERO;
        }
        let takes_partial = self.terms.takes_partial && !writes;
        let may_write_later = !self.is_auto_commit && !self.terms.is_read_only;
        let (began, is_first) = (Instant::now(), self.reads.is_empty() && self.changes.is_empty());
        let (mut is_one_snapshot, mut repeated_changes) = (false, None);
        let execution = |changes, reads| Execution {
            query: query.clone(),
            parameters: parameters.clone(),
            changes,
            reads,
            takes_partial,
            render,
            out: self.buffer(service),
        };
        let (summary, out) = if writes {
            let first = execution(self.changes.clone(), Some(self.reads.clone()));
            let run = |reader| first.run(reader);
            let ran = service.read(&self.caller, &self.opened, budget, run).await;
            // A statement that saw half of a concurrent commit can find a node missing or still connected, or divide by zero.
            if ran.as_ref().is_err_and(|failure| failure.code.status == Code::ARGUMENT.status) {
                self.opened.graph.validate(&self.reads.take()).await?;
            }
            let ran = ran?;
            if is_first && self.changes.is_empty() && self.reads.is_too_large() {
                // No commit can validate these reads. If the statement changes nothing in a snapshot either, it is only a read.
                drop(ran);
                let budget = Budget { time: budget.time.saturating_sub(began.elapsed()), ..budget };
                let mut read = SnapshotRead::new(&self.opened, budget)?;
                loop {
                    let changes = Arc::<Transaction>::default();
                    let execution = execution(changes.clone(), None);
                    let run = |reader| execution.run(reader);
                    if let Some(ran) = read.attempt(service, &self.caller, &self.opened, run).await? {
                        is_one_snapshot = changes.is_empty();
                        repeated_changes = Some(changes);
                        break ran;
                    }
                }
            } else {
                ran
            }
        } else {
            let mut read = SnapshotRead::new(&self.opened, budget)?;
            loop {
                let reads = may_write_later.then(Arc::<Recorder>::default);
                let execution = execution(self.changes.clone(), reads.clone());
                let run = |reader| execution.run(reader);
                if let Some(ran) = read.attempt(service, &self.caller, &self.opened, run).await? {
                    if let Some(reads) = reads {
                        self.reads.add_statement(reads.take());
                    }
                    break ran;
                }
            }
        };
        if let Some(changes) = repeated_changes {
            self.changes = changes;
        }
        self.has_write_clauses |= writes;
        self.is_one_snapshot = is_one_snapshot;
        if may_write_later {
            self.record_versions().await?;
        }
        match self.held.set(self.changes.bytes() + self.reads.bytes()) {
            // Drivers run large reads in transactions that may write, but most of those never do.
            Err(failure) if failure.code == Code::TOO_LARGE && !self.has_write_clauses => {
                self.reads.abandon();
                self.held.set(self.changes.bytes())?;
            }
            held => held?,
        }
        count_partial(summary.partial);
        Ok((summary, out))
    }

    /// Makes the commit fail if an element that the statement changed is changed again before then. An auto-commit
    /// statement needs no such check: repeating it after that conflict would write the same.
    async fn record_versions(&self) -> Result<()> {
        let elements = self.changes.take_newly_changed();
        let versions = self.opened.graph.versions(&elements).await?;
        self.reads.add_versions(elements.into_iter().zip(versions));
        Ok(())
    }

    async fn schema(
        &mut self,
        service: &Service,
        statement: Schema,
        parameters: Arc<Parameters>,
        render: Render,
    ) -> Result<(Summary, Buffer)> {
        if statement.writes() && !self.changes.is_empty() {
            return Err(Code::SCHEMA_AND_DATA.says(
                "changes to indexes and constraints take effect immediately, not at commit; make them in a \
                 transaction that has not written",
            ));
        }
        let (graph, effect) =
            (&self.opened.graph, if statement.writes() { Effect::Schema } else { Effect::Reads });
        let Report { columns, rows, counter } = match statement {
            Schema::Show { listing, query } => {
                let mut parameters = Arc::unwrap_or_clone(parameters);
                parameters.insert(Listing::PARAMETER.into(), schema::listing(graph, listing).await?);
                let (Statement::Query(query), _planned) = service.prepare(&self.caller, query).await? else {
                    return Err(Code::INTERNAL.says("SHOW was not translated into a query"));
                };
                return self.query(service, query, Arc::new(parameters), render).await;
            }
            Schema::CreateIndex { name, label, property, if_not_exists } => {
                schema::create_index(graph, Definition { name, label, property, if_not_exists }).await?
            }
            Schema::CreateConstraint { name, label, property, if_not_exists } => {
                schema::create_constraint(graph, Definition { name, label, property, if_not_exists }).await?
            }
            Schema::DropIndex { name, if_exists } => schema::drop_index(graph, &name, if_exists).await?,
            Schema::DropConstraint { name, if_exists } => {
                schema::drop_constraint(graph, &name, if_exists).await?
            }
            Schema::AwaitIndexes { seconds } => {
                schema::await_indexes(graph, Duration::from_secs(seconds)).await?
            }
            Schema::Repair => schema::repair(graph).await?,
        };
        let mut out = self.buffer(service);
        render(&rows, &mut out)?;
        let counters = counter.into_iter().map(|name| (name, 1)).collect();
        Ok((Summary { columns, effect, counters, partial: None, statistics: Statistics::default() }, out))
    }

    fn buffer(&self, service: &Service) -> Buffer {
        Buffer::new(service.share(&self.caller), self.terms.budget.bytes)
    }

    /// Leaves the transaction empty, whatever the outcome.
    pub async fn commit(&mut self, service: &Service, retries: Option<&mut Retries>) -> Result<()> {
        let (changes, reads) = (std::mem::take(&mut self.changes), self.reads.take());
        let held = std::mem::replace(&mut self.held, service.share(&self.caller));
        let is_one_snapshot = std::mem::take(&mut self.is_one_snapshot);
        if !std::mem::take(&mut self.has_write_clauses) || is_one_snapshot {
            return Ok(());
        }
        let changes =
            Arc::try_unwrap(changes).map_or_else(|shared| shared.changes(), Transaction::into_changes);
        service.commit(&self.caller, &self.opened, changes, reads, held, retries).await
    }
}

/// One run of a query.
struct Execution {
    query: Query,
    parameters: Arc<Parameters>,
    changes: Arc<Transaction>,
    reads: Option<Arc<Recorder>>,
    takes_partial: bool,
    render: Render,
    out: Buffer,
}

impl Execution {
    async fn run(mut self, reader: Arc<Reader>) -> Result<(Summary, Buffer)> {
        if !self.query.has_short_steps(&self.parameters) || !self.changes.is_empty() {
            move_to_own_thread().await;
        }
        let reader = &*reader;
        let recording = self.reads.as_ref().map(|reads| reads.over(reader));
        let graph: &dyn Graph = match &recording {
            Some(recording) => recording,
            None => reader,
        };
        let Answer { columns, rows, counters, partial, .. } =
            self.query.run(&self.changes.over(graph), &self.parameters).await?;
        refuse_unwanted_partial(partial, self.takes_partial)?;
        if reader.statistics().bytes > SHORT_RENDER_BYTES {
            move_to_own_thread().await;
        }
        (self.render)(&rows, &mut self.out)?;
        let effect = if self.query.writes() { Effect::Writes } else { Effect::Reads };
        let (counters, statistics) = (named(&counters), reader.statistics());
        Ok((Summary { columns, effect, counters, partial, statistics }, self.out))
    }
}

/// Fails if a budget has cut a result short, unless the client has asked for partial results.
pub fn refuse_unwanted_partial(partial: Option<Limit>, takes_partial: bool) -> Result<()> {
    let Some(limit) = partial.filter(|_| !takes_partial) else { return Ok(()) };
    let Failure { code, message } = Error::Spent(limit).into();
    Err(code.says(format!(
        "{message}; to accept an incomplete result, send \"partial\": true over HTTP, set undb.partial over Bolt, or pass \
         --allow-partial to `undb cypher`"
    )))
}

pub fn count_partial(partial: Option<Limit>) {
    if let Some(limit) = partial {
        metrics::counter!("undb_graph_partial_answers_total", "budget" => limit.to_string()).increment(1);
    }
}

fn named(counters: &Counters) -> Vec<(&'static str, u64)> {
    let all = [
        ("nodes-created", counters.nodes_created),
        ("nodes-deleted", counters.nodes_deleted),
        ("relationships-created", counters.relationships_created),
        ("relationships-deleted", counters.relationships_deleted),
        ("properties-set", counters.properties_set),
        ("labels-added", counters.labels_added),
        ("labels-removed", counters.labels_removed),
    ];
    all.into_iter().filter(|(_, count)| *count > 0).collect()
}
