//! Lets indexes decide where a pattern starts.
//!
//! A plan is made without a graph. If a pattern has several nodes that an index might serve, the statement is planned
//! once for each of them, and a run takes the first plan whose start has an index. Only the first such pattern of a
//! statement gets alternatives.

use std::collections::BTreeSet;

use undb_graph_model::{self as model, Graph, Lookup, Name};

use super::Plan;
use crate::Result;
use crate::expr::Slot;

const CANDIDATES_MAX: usize = 4;
/// A statement that took more steps than this to plan is planned only once.
const STEPS_MAX: usize = 10_000;

/// The labels of a node, and the properties whose values its conditions name.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Start {
    pub labels: BTreeSet<Name>,
    pub properties: BTreeSet<Name>,
}

#[derive(Debug, Default)]
pub struct Starts {
    /// This plan assumes that this start has an index.
    preferred: Option<Start>,
    /// Either none or several. This plan uses the first.
    candidates: Vec<Start>,
    alternatives: Vec<(Start, Plan)>,
}

impl Starts {
    /// Returns the preferred one of `nodes`, which are sorted by their cost, or notes them as candidates.
    pub fn choose(&mut self, nodes: Vec<(Slot, Start)>) -> Option<Slot> {
        if let Some(preferred) = &self.preferred {
            return nodes.iter().find(|(_, start)| start == preferred).map(|(node, _)| *node);
        }
        let mut distinct = Vec::new();
        for (_, start) in nodes {
            if distinct.len() < CANDIDATES_MAX && !distinct.contains(&start) {
                distinct.push(start);
            }
        }
        if self.candidates.is_empty() && distinct.len() > 1 {
            self.candidates = distinct;
        }
        None
    }
}

impl Start {
    async fn is_indexed(&self, graph: &dyn Graph) -> Result<bool> {
        let equal = self.properties.iter().map(|name| (name.clone(), model::Value::Int(0))).collect();
        let lookup = Lookup { labels: self.labels.iter().cloned().collect(), equal, ..Lookup::default() };
        Ok(graph.is_indexed(&lookup).await?)
    }
}

impl Plan {
    pub(super) fn add_alternatives(&mut self, plan_with: impl Fn(Starts) -> Result<Plan>) {
        for start in self.starts.candidates.iter().skip(1).filter(|_| self.steps <= STEPS_MAX) {
            // An alternative that cannot be planned is only a missed optimisation.
            if let Ok(plan) = plan_with(Starts { preferred: Some(start.clone()), ..Starts::default() }) {
                self.starts.alternatives.push((start.clone(), plan));
            }
        }
    }

    /// Returns this plan, or the alternative that suits the indexes of `graph`.
    pub async fn for_indexes_of(&self, graph: &dyn Graph) -> Result<&Plan> {
        let Starts { candidates, alternatives, .. } = &self.starts;
        if alternatives.is_empty() || candidates[0].is_indexed(graph).await? {
            return Ok(self);
        }
        for (start, plan) in alternatives {
            if start.is_indexed(graph).await? {
                return Ok(plan);
            }
        }
        Ok(self)
    }
}
