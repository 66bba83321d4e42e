//! What all stages of one run share, and the evaluation of expressions for many rows: evaluate all, fetch at once what
//! any of them lacked, evaluate those again.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Poll;
use std::time::SystemTime;

use foldhash::{HashMap, HashSet};
use undb_graph_model::{Edge, Graph, Overlay, Properties, Vertex};

use super::charge::{Charge, STEP_BYTES};
use super::elements::{Elements, Wanted};
use super::row::{self, ELEMENT_BYTES, Row};
use super::subquery::{self, Key};
use crate::expr::{Clock, Expr, Flow, Halt, Host, Need, Op};
use crate::plan::{Plan, Pushed};
use crate::{Parameters, Result, Value};

/// After so many steps, each about as dear as to copy a row, the clock is looked at and other tasks run.
const STEPS_MAX: usize = 2048;
const BATCH_VALUES_MAX: usize = 128 * row::BATCH_ROWS;
/// A query may keep this much that it no longer needs, if its budget has room, because it may need it again.
const SLACK_BYTES: usize = 16 << 20;

pub struct Context<'r> {
    pub plan: &'r Plan,
    pub graph: Overlay<'r>,
    pub elements: Elements,
    /// Of subqueries, by their number. They hold until the next clause that writes is done.
    pub answers: HashMap<usize, (HashMap<Key, Value>, Charge<'r>)>,
    /// The subqueries whose answers a running evaluation has asked for. A sweep keeps these answers.
    pinned: Vec<usize>,
    /// `elements` may have changes of this statement, so nothing is swept any more.
    pub has_written: bool,
    /// What was left of the byte budget when the statement began, and the most that was left since the last sweep.
    left_at_start: usize,
    left_at_sweep: usize,
    parameters: &'r Parameters,
    /// By the address of a part of the plan: the most that it has held at once.
    peaks: HashMap<usize, usize>,
    /// The bytes of the transaction that are charged, or were there before.
    written: usize,
    steps: usize,
    statement_time: SystemTime,
    transaction_time: SystemTime,
}

#[derive(Default)]
pub struct Wants {
    pub vertices: Wanted<Vertex>,
    pub edges: Wanted<Edge>,
    subqueries: BTreeMap<usize, HashSet<Key>>,
    key_bytes: usize,
}

/// The host of one evaluation.
pub struct Asking<'a> {
    cx: &'a Context<'a>,
    wants: RefCell<&'a mut Wants>,
    charge: &'a Charge<'a>,
    seed: u64,
    steps: Cell<usize>,
}

#[derive(Clone, Copy, PartialEq)]
enum Purpose {
    Values,
    /// Only to fetch: rows may still change before they count, so neither values nor errors do.
    Warmth,
}

impl<'r> Context<'r> {
    pub fn new(plan: &'r Plan, graph: Overlay<'r>, parameters: &'r Parameters) -> Self {
        let statement_time = SystemTime::now();
        let (elements, answers, peaks) = Default::default();
        Context {
            plan,
            graph,
            elements,
            answers,
            pinned: Vec::new(),
            has_written: false,
            left_at_start: graph.bytes_left(),
            left_at_sweep: graph.bytes_left(),
            parameters,
            peaks,
            written: graph.transaction().bytes(),
            steps: 0,
            statement_time,
            transaction_time: graph.transaction().started(statement_time),
        }
    }

    /// Fewer if rows are very wide: a batch is charged only once it is made.
    pub fn batch_rows(&self) -> usize {
        (BATCH_VALUES_MAX / self.plan.uses.len().max(1)).min(row::BATCH_ROWS)
    }

    /// For what the transaction has grown by.
    pub fn charge_writes(&mut self) -> Result<()> {
        let more = self.graph.transaction().bytes().saturating_sub(self.written);
        self.written += more;
        self.charge(more)
    }

    /// For what is kept until the end, and for elements, which a sweep releases.
    pub fn charge(&self, bytes: usize) -> Result<()> {
        Ok(self.graph.charge(bytes)?)
    }

    /// For the batch of `holder`, a part of the plan. Its largest batch stays charged, since later stages share the values.
    pub fn hold<T>(&mut self, holder: &T, bytes: usize) -> Result<()> {
        let peak =
            self.peaks.entry(std::ptr::from_ref(holder).addr() ^ size_of::<T>().reverse_bits()).or_default();
        let more = bytes.saturating_sub(*peak);
        if more < STEP_BYTES {
            return Ok(());
        }
        *peak += more;
        self.charge(more)
    }

    /// To be called when no pipeline is running.
    pub fn release_peaks(&mut self) {
        self.graph.release(self.peaks.drain().map(|(_, peak)| peak).sum());
    }

    /// How much a query may grow between two sweeps. It rises with what is held, which bounds the cost of sweeps.
    pub fn slack_bytes(&self) -> usize {
        let left = self.graph.bytes_left();
        SLACK_BYTES.max(self.left_at_start.saturating_sub(left) / 4).min(left / 4)
    }

    /// Drops cached answers and elements that no row refers to, if the query has grown enough since the last sweep.
    pub fn sweep(&mut self) {
        let (left, slack) = (self.graph.bytes_left(), self.slack_bytes());
        self.left_at_sweep = self.left_at_sweep.max(left);
        if self.has_written || self.left_at_sweep - left <= slack {
            return;
        }
        // A subquery with few answers may be expensive, and would be run again after every sweep.
        self.answers.retain(|number, (answers, charge)| {
            self.pinned.contains(number) || answers.len() == 1 || charge.bytes() < slack / 16
        });
        self.graph.release(self.elements.vertices.sweep() + self.elements.edges.sweep());
        self.left_at_sweep = self.graph.bytes_left();
    }

    pub async fn tick(&mut self, steps: usize) -> Result<()> {
        self.steps = self.steps.saturating_add(steps);
        if self.steps < STEPS_MAX {
            return Ok(());
        }
        self.steps = 0;
        let mut has_yielded = false;
        std::future::poll_fn(|task| {
            if std::mem::replace(&mut has_yielded, true) {
                return Poll::Ready(());
            }
            task.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
        self.charge(0)
    }

    /// Row after row, a value for each expression.
    pub async fn evaluate(&mut self, exprs: &[&Expr], rows: &[Row]) -> Result<Vec<Value>> {
        self.rounds(exprs, rows, Purpose::Values).await
    }

    pub async fn value(&mut self, expr: &Expr, row: &Row) -> Result<Value> {
        Ok(self.evaluate(&[expr], std::slice::from_ref(row)).await?.pop().unwrap_or_default())
    }

    /// Fetches what the expressions need, for who must then evaluate them one row at a time.
    pub async fn warm(&mut self, exprs: &[&Expr], rows: &[Row]) -> Result<()> {
        for rows in rows.chunks(row::BATCH_ROWS).filter(|_| rows.len() > 1) {
            self.rounds(exprs, rows, Purpose::Warmth).await?;
        }
        Ok(())
    }

    /// `None`: nothing can pass.
    pub async fn filter(&mut self, pushed: &Pushed) -> Result<Option<Option<undb_graph_model::Filter>>> {
        let exprs: Vec<&Expr> = pushed.compares.iter().map(|(_, _, value)| value).collect();
        Ok(pushed.filter(&self.evaluate(&exprs, &[Row::new()]).await?))
    }

    async fn rounds(&mut self, exprs: &[&Expr], rows: &[Row], purpose: Purpose) -> Result<Vec<Value>> {
        let Some(&holder) = exprs.first() else { return Ok(Vec::new()) };
        let count = exprs.len() * rows.len();
        let mut bytes = count * size_of::<(Value, usize)>();
        self.hold(holder, bytes)?;
        let (mut values, mut open) = (vec![Value::Null; count], (0..count).collect::<Vec<_>>());
        let seed: u64 = rand::random();
        let (mut scratch, pinned) = (Charge::new(self.graph), self.pinned.len());
        while !open.is_empty() {
            let (mut wants, mut waiting) = (Wants::default(), Vec::new());
            for at in open {
                let (expr, row) = (exprs[at % exprs.len()], &rows[at / exprs.len()]);
                let (flow, steps) =
                    self.ask(&mut wants, &scratch, seed.wrapping_add(at as u64), |host| expr.eval(row, host));
                match flow {
                    Err(Halt::Waiting) => waiting.push(at),
                    _ if purpose == Purpose::Warmth => {}
                    Err(Halt::Failed(error)) => return Err(error),
                    Ok(value) => {
                        if !matches!(expr.op, Op::Slot(_) | Op::Parameter(_) | Op::Constant(_)) {
                            bytes += value.weight() - size_of::<Value>();
                        }
                        values[at] = value;
                    }
                }
                if scratch.clear() > 0 || self.steps + steps >= STEPS_MAX {
                    self.hold(holder, bytes + wants.bytes())?;
                }
                self.tick(steps).await?;
            }
            self.hold(holder, bytes + wants.bytes())?;
            if !waiting.is_empty() {
                self.look_ahead(exprs, rows, &mut wants);
                self.pinned.extend(wants.subqueries.keys());
                self.fetch(wants).await?;
            }
            open = waiting;
        }
        self.pinned.truncate(pinned);
        Ok(values)
    }

    /// Also gives the steps that it took. The memory that `asker` takes is added to `charge`.
    pub fn ask<T>(
        &self,
        wants: &mut Wants,
        charge: &Charge<'r>,
        seed: u64,
        asker: impl FnOnce(&Asking<'_>) -> T,
    ) -> (T, usize) {
        let host = Asking { cx: self, wants: RefCell::new(wants), charge, seed, steps: Cell::new(1) };
        (asker(&host), host.steps.get())
    }

    /// A vertex that is read anyway, or was before, is read with all that the statement will use of it.
    fn look_ahead(&self, exprs: &[&Expr], rows: &[Row], wants: &mut Wants) {
        if wants.vertices.some.is_empty() {
            return;
        }
        for slot in exprs.iter().flat_map(|expr| expr.slots()).collect::<HashSet<_>>() {
            let Some(properties @ (Properties::Named(_) | Properties::All)) = &self.plan.uses[slot] else {
                continue;
            };
            for row in rows {
                if let Value::Vertex(vertex) = row::get(row, slot)
                    && (wants.vertices.some.contains(&vertex.id)
                        || self.elements.vertices.get(&vertex.id).is_some())
                {
                    self.elements.vertices.want(&vertex.id, properties, &mut wants.vertices);
                }
            }
        }
    }

    pub async fn fetch(&mut self, wants: Wants) -> Result<()> {
        self.elements.load_vertices(wants.vertices, self.plan.writes, &self.graph).await?;
        self.elements.load_edges(wants.edges, &self.graph).await?;
        for (number, keys) in wants.subqueries {
            subquery::answer(number, keys.into_iter().collect(), self).await?;
        }
        Ok(())
    }
}

impl Wants {
    fn bytes(&self) -> usize {
        (self.vertices.len() + self.edges.len()) * ELEMENT_BYTES + self.key_bytes
    }
}

impl Host for Asking<'_> {
    fn charge(&self, bytes: usize) -> Result<()> {
        // An evaluation calls only once it has done much.
        self.steps.set(self.steps.get() + STEPS_MAX / 8);
        self.charge.add(bytes)
    }

    fn vertex(&self, vertex: &Arc<Vertex>, need: Need) -> Flow<Arc<Vertex>> {
        self.cx.elements.vertices.need(&vertex.id, need, &mut self.wants.borrow_mut().vertices)
    }

    fn edge(&self, edge: &Arc<Edge>, need: Need) -> Flow<Arc<Edge>> {
        self.cx.elements.edges.need(&edge.id, need, &mut self.wants.borrow_mut().edges)
    }

    fn subquery(&self, number: usize, reads: &[Value]) -> Flow<Value> {
        let (key, bytes) = (Key::new(reads), row::weight(reads));
        self.steps.set(self.steps.get() + bytes / 256);
        if let Some(answer) = self.cx.answers.get(&number).and_then(|(answers, _)| answers.get(&key)) {
            return Ok(answer.clone());
        }
        let mut wants = self.wants.borrow_mut();
        if wants.subqueries.entry(number).or_default().insert(key) {
            wants.key_bytes += bytes + ELEMENT_BYTES;
        }
        Err(Halt::Waiting)
    }

    fn parameter(&self, name: &str) -> Option<Value> {
        self.cx.parameters.get(name).cloned()
    }

    fn now(&self, clock: Clock) -> SystemTime {
        match clock {
            Clock::Transaction => self.cx.transaction_time,
            Clock::Statement => self.cx.statement_time,
            Clock::Real => SystemTime::now(),
        }
    }

    fn seed(&self) -> u64 {
        self.seed
    }
}
