//! A transaction, whichever protocol it came by: its statements run over its changes, which stay here until the commit.

use crate::BudgetConfig;
use crate::error::{Code, Result};
use crate::room::{Buffer, Held};
use crate::service::{Caller, Opened, Service};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use undb_access::Verb;
use undb_cypher::{Answer, Counters, Parameters, Query, Schema, Statement, Value};
use undb_graph::{Budget, Index, IndexState, Reader, Repaired, Statistics};
use undb_graph_model::{Error, Limit, Name, Transaction};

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
                return Err(Code::ARGUMENT.says(format!(
                    "{name:?} is not a budget; the budgets are edges, bytes, time_ms and cache_age_ms"
                )));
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

/// After an error it may hold half a statement, and is dropped.
pub struct Work {
    pub opened: Opened,
    pub terms: Terms,
    caller: Caller,
    changes: Arc<Transaction>,
    held: Held,
}

impl Work {
    pub fn new(service: &Service, caller: &Caller, opened: Opened, terms: Terms) -> Self {
        Self { opened, terms, caller: caller.clone(), changes: Arc::default(), held: service.share(caller) }
    }

    pub async fn run(
        &mut self,
        service: &Service,
        text: String,
        parameters: Parameters,
        render: Render,
    ) -> Result<(Summary, Buffer)> {
        let (statement, _planned) = service.prepare(&self.caller, text).await?;
        let writes = match &statement {
            Statement::Query(query) => query.writes(),
            Statement::Schema(schema) => !matches!(schema, Schema::ShowIndexes),
        };
        if writes && self.terms.is_read_only {
            return Err(Code::READ_ONLY.says("this statement writes, but its transaction is read-only"));
        }
        service.allow(&self.caller, &self.opened.name, if writes { Verb::Write } else { Verb::Read }).await?;
        let mut out = Buffer::new(service.share(&self.caller), self.terms.budget.bytes);
        match statement {
            Statement::Query(query) => self.query(service, query, parameters, render, out).await,
            Statement::Schema(schema) => {
                let (summary, rows) = self.schema(schema).await?;
                render(&rows, &mut out)?;
                Ok((summary, out))
            }
        }
    }

    async fn query(
        &mut self,
        service: &Service,
        query: Query,
        parameters: Parameters,
        render: Render,
        mut out: Buffer,
    ) -> Result<(Summary, Buffer)> {
        let (mut budget, changes) = (self.terms.budget, self.changes.clone());
        if let Some(deadline) = self.terms.deadline {
            budget.time = budget.time.min(deadline.saturating_duration_since(Instant::now()));
        }
        if query.writes() {
            budget.cache_age = Duration::ZERO;
        }
        let takes_partial = self.terms.takes_partial && !query.writes();
        let run = async move |reader: &Reader| -> Result<(Summary, Buffer)> {
            let Answer { columns, rows, counters, partial, .. } =
                query.run(&changes.over(reader), &parameters).await?;
            if let Some(limit) = partial.filter(|_| !takes_partial) {
                return Err(Error::Spent(limit).into());
            }
            render(&rows, &mut out)?;
            let effect = if query.writes() { Effect::Writes } else { Effect::Reads };
            let (counters, statistics) = (named(&counters), reader.statistics());
            Ok((Summary { columns, effect, counters, partial, statistics }, out))
        };
        let (summary, out) = service.read(&self.caller, &self.opened, budget, run).await?;
        self.held.set(self.changes.bytes())?;
        count_partial(summary.partial);
        Ok((summary, out))
    }

    /// Takes effect at once, and stays after a rollback.
    async fn schema(&self, schema: Schema) -> Result<(Summary, Vec<Vec<Value>>)> {
        let graph = &self.opened.graph;
        let (mut columns, mut rows) = (Vec::new(), Vec::new());
        let effect = if schema == Schema::ShowIndexes { Effect::Reads } else { Effect::Schema };
        let counters = match schema {
            Schema::ShowIndexes => {
                columns = INDEX_COLUMNS.map(Name::from).to_vec();
                rows = graph.indexes().await?.iter().map(index_row).collect::<Result<_>>()?;
                None
            }
            _ if !self.changes.is_empty() => {
                return Err(Code::SCHEMA_AND_DATA.says(
                    "index changes take effect immediately, not at commit; make them in a transaction that \
                     has not written",
                ));
            }
            Schema::Repair => {
                let Repaired { entries_added, entries_removed, edges } = graph.repair().await?;
                columns = ["entriesAdded", "entriesRemoved", "edgesMended"].map(Name::from).to_vec();
                rows.push(
                    [entries_added, entries_removed, edges].map(|count| Value::Int(count as i64)).to_vec(),
                );
                None
            }
            Schema::CreateIndex { name, label, property, if_not_exists } => {
                let is_new = graph.create_index(name, label, property).await?;
                if !is_new && !if_not_exists {
                    return Err(Code::INDEX_EXISTS
                        .says("such an index already exists; write CREATE INDEX IF NOT EXISTS"));
                }
                Some(("indexes-added", u64::from(is_new)))
            }
            Schema::DropIndex { name, if_exists } => {
                let was_there = graph.drop_index(&name).await?;
                if !was_there && !if_exists {
                    return Err(Code::NO_INDEX
                        .says(format!("there is no index {name:?}; SHOW INDEXES lists the indexes")));
                }
                Some(("indexes-removed", u64::from(was_there)))
            }
        };
        let counters = counters.into_iter().filter(|(_, count)| *count > 0).collect();
        Ok((Summary { columns, effect, counters, partial: None, statistics: Statistics::default() }, rows))
    }

    pub async fn commit(self, service: &Service) -> Result<()> {
        if self.changes.is_empty() {
            return Ok(());
        }
        let changes =
            Arc::try_unwrap(self.changes).map_or_else(|shared| shared.changes(), Transaction::into_changes);
        service.commit(&self.caller, &self.opened, changes, self.held).await
    }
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

/// As Neo4j names them.
const INDEX_COLUMNS: [&str; 6] = ["id", "name", "state", "entityType", "labelsOrTypes", "properties"];

fn index_row(index: &Index) -> Result<Vec<Value>> {
    let state = match index.state {
        IndexState::Building => "POPULATING",
        IndexState::Ready => "ONLINE",
        IndexState::Dropping => "DROPPING",
    };
    let list = |name: &Name| Value::list(vec![Value::Text(name.clone())]);
    let (id, name) = (Value::Int(index.id.into()), Value::Text(index.name.clone()));
    Ok(vec![id, name, state.into(), "NODE".into(), list(&index.label)?, list(&index.property)?])
}
