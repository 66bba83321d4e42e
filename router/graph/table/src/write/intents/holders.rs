//! Validation of a commit's reads, as in the optimistic concurrency control of Silo (Tu et al., SOSP 2013).
//!
//! A commit validates once it holds all of its claims and has written its index entries. That moment is its place in
//! the serial order. Each read is repeated in this order, which must not change:
//!
//! 1. List the vertices that the index entries name, if the read is a lookup.
//! 2. Read the claims on those vertices, or in the range of the edges. Make each holder that could alter the answer
//!    finish or abort.
//! 3. Read the records, and compare the answer with the digest of the first answer.
//!
//! An earlier commit in the serial order had its entries and claims in place before step 1, and removes a claim only
//! together with writing the record. Step 2 therefore sees its claim, or step 3 sees its record. A later commit sees
//! our claims in the same way. A later commit can also finish before step 3. If it restores a value that an earlier
//! commit changed, the digests match although they did not match at our place in the order. The manual states this limit.
//!
//! An older commit aborts a younger holder at once, and a younger commit waits, so validations cannot deadlock. A
//! holder is ignored if the changes that its open intent announces leave the answer as it is. Without that, all
//! writers that scan one label would have to take turns.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use parking_lot::Mutex;
use undb_graph_model::{Digest, Direction, Graph, Lookup, Properties, Result, Step, VertexChange, VertexId};
use undb_sdk::Span;

use crate::GraphTable;
use crate::error::from_sdk;
use crate::layout::announcement;
use crate::layout::intent::{Effect, IntentId, Unit, claims_span};
use crate::layout::{self, CLAIM, Side};
use crate::write::pauses;
use crate::write::requests::KeyPages;
use crate::write::resolve::vertex_after;

/// Does step 2 for one attempt of a commit.
pub(in crate::write) struct Holders<'a> {
    graph: &'a GraphTable,
    id: IntentId,
    /// When the first attempt began.
    first: Instant,
    /// Leaf lock.
    holders: Mutex<HashMap<IntentId, Arc<Holder>>>,
}

/// Another commit that has a claim on something that we read.
struct Holder {
    first_seen: Instant,
    /// A claimed vertex that is not listed here may change in any way.
    announced: HashMap<VertexId, VertexChange>,
}

impl<'a> Holders<'a> {
    pub fn new(graph: &'a GraphTable, id: IntentId, first: Instant) -> Self {
        Self { graph, id, first, holders: Mutex::default() }
    }

    pub async fn settle_vertex_holders(&self, lookup: &Lookup, ids: &[VertexId]) -> Result<()> {
        let units: Vec<Unit> =
            ids.iter().map(|id| Unit::new(layout::labels_key(id), Effect::Nothing)).collect();
        for (id, held) in self.graph.holders(&units).await? {
            if id != self.id && self.may_alter(id, &held, lookup).await? {
                self.settle_holder(id, held).await?;
            }
        }
        Ok(())
    }

    async fn may_alter(&self, holder: IntentId, held: &[Unit], lookup: &Lookup) -> Result<bool> {
        let holder = self.holder(holder).await?;
        let ids: Vec<VertexId> =
            held.iter().map(|unit| layout::vertex_of(&unit.hash)).collect::<Result<_>>()?;
        if !ids.iter().all(|id| holder.announced.contains_key(id)) {
            return Ok(true);
        }
        let vertices = self.graph.unlimited_reader().vertices(&ids, &Properties::All).await?;
        Ok(ids.iter().zip(vertices).any(|(id, before)| {
            let after = vertex_after(id, &holder.announced[id], before.clone());
            Digest::of_match(lookup, before) != Digest::of_match(lookup, after)
        }))
    }

    /// Step 2 for edges. The claim in a supernode's home can be removed before the edge is written to its part, so the
    /// claims in the parts count too. A vertex has its marker before any writer claims one of its parts.
    pub async fn settle_edge_holders(&self, from: &[VertexId], step: &Step) -> Result<()> {
        let mut pages = KeyPages::new(Vec::new());
        for id in from {
            pages.add(edge_claim_spans(&layout::home(id), step));
            pages.add(vec![layout::marker_span(id)]);
        }
        while let Some(keys) = pages.next(self.graph).await? {
            let mut units = Vec::new();
            for key in keys {
                if key.sort.first() == Some(&CLAIM) {
                    units.push(Unit::of_claim(key));
                    continue;
                }
                for part in layout::parts(&layout::vertex_of(&key.hash)?) {
                    pages.add(edge_claim_spans(&part, step));
                }
            }
            for (id, held) in self.graph.holders(&units).await? {
                if id != self.id {
                    self.settle_holder(id, held).await?;
                }
            }
        }
        Ok(())
    }

    /// Returns when the holder has written the `held` records, or never will.
    async fn settle_holder(&self, id: IntentId, held: Vec<Unit>) -> Result<()> {
        let (graph, mut backoff) = (self.graph, pauses());
        while graph.is_open(id).await? {
            if self.id < id || self.holder(id).await?.first_seen.elapsed() >= graph.settings.replay_after {
                graph.abort(id).await?;
                break;
            }
            graph.check_time(self.first)?;
            tokio::time::sleep(backoff.next_delay()).await;
        }
        graph.take_over(id, held).await
    }

    async fn holder(&self, id: IntentId) -> Result<Arc<Holder>> {
        let known = self.holders.lock().get(&id).cloned();
        if let Some(holder) = known {
            return Ok(holder);
        }
        let announced = match self.graph.table.get(id.key()).await.map_err(from_sdk)? {
            Some(intent) => announcement::decode(&intent.value)?,
            None => HashMap::new(),
        };
        let holder = Arc::new(Holder { first_seen: Instant::now(), announced });
        Ok(self.holders.lock().entry(id).or_insert(holder).clone())
    }
}

/// The claims on the step's edges in one home or part of a vertex.
fn edge_claim_spans(hash: &Bytes, step: &Step) -> Vec<Span> {
    let sides: &[Side] = match step.direction {
        Direction::Out => &[Side::Out],
        Direction::In => &[Side::In],
        Direction::Both => &[Side::Out, Side::In],
    };
    let mut types: Vec<Option<&str>> = step.types.iter().map(|name| Some(&**name)).collect();
    if types.is_empty() {
        types.push(None);
    }
    let mut spans = Vec::new();
    for side in sides {
        for edge_type in &types {
            spans.push(claims_span(hash.clone(), &layout::edges_prefix(*side, *edge_type)));
        }
    }
    spans
}
