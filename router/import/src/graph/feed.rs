//! The rows of a file, read and parsed on a thread of its own.
//!
//! Invariant: the rows between the checkpoint and the reader weigh no more than [`MEMORY_BYTES`], wherever they are: in
//! the channel, under way, or ended behind a batch that has not.

use super::super::checkpoint::Position;
use super::super::row::Rejected;
use super::cells::Element;
use super::elements::{Elements, Parsed};
use crate::failure::{Failure, Outcome};
use std::sync::Arc;
use tokio::sync::{Semaphore, mpsc};
use undb_graph_model::{Edge, Value, Vertex};

const MEMORY_BYTES: usize = 128 << 20;
/// A batch that is being filled must never wait for memory that only itself could give back.
const BATCH_BYTES_MAX: usize = MEMORY_BYTES / 4;
/// What an element takes beside its text, and what each value does.
const ROW_BYTES: usize = 800;
const VALUE_BYTES: usize = 64;

/// Consecutive rows.
#[derive(Debug, Default)]
pub struct Batch {
    pub vertices: Vec<Vertex>,
    pub edges: Vec<Edge>,
    pub rejected: Vec<Rejected>,
    /// Hashes of the ids.
    pub keys: Vec<u64>,
    pub end: Position,
    /// Of the memory.
    pub weight: usize,
}

struct Row {
    element: Parsed,
    end: Position,
    weight: usize,
}

/// The reader ends with it.
pub struct Feed {
    rows: mpsc::Receiver<Outcome<Row>>,
    memory: Arc<Semaphore>,
}

impl Feed {
    /// Reads up to `ahead` rows before they are asked for.
    pub fn start(elements: Elements, ahead: usize) -> Self {
        let (sender, receiver) = mpsc::channel(ahead);
        let memory = Arc::new(Semaphore::new(MEMORY_BYTES));
        let shared = memory.clone();
        tokio::task::spawn_blocking(move || {
            // A panic must not look like the end of the file.
            let reading = std::panic::AssertUnwindSafe(|| read(elements, &sender, &shared));
            let result = std::panic::catch_unwind(reading);
            if let Err(failure) = result.unwrap_or_else(|_| Err(Failure::internal("the reader has panicked")))
            {
                let _nobody_listens = sender.blocking_send(Err(failure));
            }
        });
        Self { rows: receiver, memory }
    }

    /// Adds rows until the batch is full; false: the file has ended before. May be dropped and called again.
    pub async fn fill(&mut self, batch: &mut Batch, size: usize) -> Outcome<bool> {
        while !batch.is_full(size) {
            let Some(row) = self.rows.recv().await else { return Ok(false) };
            batch.push(row?);
        }
        Ok(true)
    }

    /// The checkpoint has passed rows of this weight.
    pub fn give_back(&self, weight: usize) {
        self.memory.add_permits(weight);
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.memory.close();
    }
}

impl Batch {
    /// The rejected ones too.
    pub fn row_count(&self) -> usize {
        self.keys.len() + self.rejected.len()
    }

    pub fn is_full(&self, size: usize) -> bool {
        self.row_count() >= size || self.weight >= BATCH_BYTES_MAX
    }

    fn push(&mut self, row: Row) {
        self.end = row.end;
        self.weight += row.weight;
        let (element, key) = match row.element {
            Ok(found) => found,
            Err(rejected) => return self.rejected.push(rejected),
        };
        self.keys.push(key);
        match element {
            Element::Vertex(vertex) => self.vertices.push(vertex),
            Element::Edge(edge) => self.edges.push(edge),
        }
    }
}

fn read(mut elements: Elements, sender: &mpsc::Sender<Outcome<Row>>, memory: &Semaphore) -> Outcome<()> {
    while let Some(element) = elements.read()? {
        let (text_bytes, end) = elements.last();
        let beside_text = match &element {
            Ok((element, _)) => VALUE_BYTES * value_count(element),
            Err(rejected) => rejected.row.len(),
        };
        let weight = (ROW_BYTES + text_bytes + beside_text).min(BATCH_BYTES_MAX);
        let Ok(permit) = futures::executor::block_on(memory.acquire_many(weight as u32)) else { break };
        permit.forget();
        if sender.blocking_send(Ok(Row { element, end, weight })).is_err() {
            break;
        }
    }
    Ok(())
}

fn value_count(element: &Element) -> usize {
    let (Element::Vertex(Vertex { properties, .. }) | Element::Edge(Edge { properties, .. })) = element;
    properties.values().map(|value| if let Value::List(items) = value { items.len() } else { 1 }).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_reader_waits_for_memory_whatever_the_buffer_and_the_batch_size_are() {
        let dir = tempfile::tempdir().expect("temp dir");
        let (count, path) = (MEMORY_BYTES / ROW_BYTES + 1000, dir.path().join("m.yaml"));
        std::fs::write(dir.path().join("v.csv"), "1\n".repeat(count)).expect("write");
        std::fs::write(&path, "vertices: [{file: v.csv, header: false, id: {column: 1}}]").expect("write");
        let part = super::super::mapping::load(&path).expect("a mapping").parts.remove(0);
        let mut feed = Feed::start(Elements::open(&part, Default::default()).expect("open"), 10_000_000);
        while feed.memory.available_permits() > 0 {
            tokio::task::yield_now().await;
        }
        assert!(feed.rows.len() < count, "it waits before the end");
        let (mut seen, mut has_more) = (0, true);
        while has_more {
            let mut batch = Batch::default();
            has_more = feed.fill(&mut batch, usize::MAX).await.expect("reads");
            assert!(batch.weight < BATCH_BYTES_MAX + 2 * ROW_BYTES);
            seen += batch.vertices.len();
            feed.give_back(batch.weight);
        }
        assert_eq!(seen, count);
    }
}
