//! The order of rows whose sort keys are equal.
//!
//! The order in which a graph delivers rows depends on page sizes, and on whether the graph selects the first rows itself. Ties
//! are therefore broken by the rows' contents, so that the pages of `ORDER BY ... SKIP ... LIMIT` neither skip nor repeat a row.

use std::cmp::Ordering;

use undb_graph_model::Graph;

use super::row::{self, Row};
use crate::Value;
use crate::expr::Slot;
use crate::plan::Operator;

pub enum Ties<'r> {
    /// The statement determines the order of the input, and the sort keeps it.
    Stable,
    /// Each row is a vertex of one scan, in this slot. The order is that of [`Graph::top`].
    Vertex(Slot),
    /// By these keys of a grouping, and then by all values. The other values of a group come from any one of its rows.
    Values(&'r [Slot]),
}

impl<'r> Ties<'r> {
    /// `before` are the operators that precede the sort.
    pub fn after(before: &'r [Operator]) -> Self {
        use Operator::{Distinct, Filter, Group, Path, Project, Scan, Slice, Sort, Test, Unwind};
        if let [Scan(scan), rest @ ..] = before
            && rest.iter().all(|operator| matches!(operator, Filter(_) | Project(_)))
        {
            return Ties::Vertex(scan.slot);
        }
        let keeps_order = |operator: &&Operator| {
            matches!(
                operator,
                Distinct(_) | Filter(_) | Group(_) | Path(_) | Project(_) | Slice(_) | Test(_) | Unwind(..)
            )
        };
        if matches!(before.iter().rfind(|operator| !keeps_order(operator)), None | Some(Sort(_))) {
            return Ties::Stable;
        }
        let keys = before.iter().rev().find_map(|operator| match operator {
            Distinct(slots) => Some(&slots[..]),
            Group(group) => Some(&group.keys[..]),
            _ => None,
        });
        Ties::Values(keys.unwrap_or_default())
    }

    /// Rows that tie are ordered by this number before [`Ties::compare`] is asked.
    pub fn rank(&self, row: &Row, graph: &impl Graph) -> u64 {
        let Ties::Vertex(slot) = self else { return 0 };
        if let Value::Vertex(vertex) = row::get(row, *slot) { graph.tie_rank(&vertex.id) } else { 0 }
    }

    pub fn compare(&self, left: &Row, right: &Row) -> Ordering {
        let order = |slot: Slot| {
            let (left, right) = (row::get(left, slot), row::get(right, slot));
            if row::is_shared(left, right) { Ordering::Equal } else { left.cmp(right) }
        };
        match self {
            Ties::Stable => Ordering::Equal,
            Ties::Vertex(slot) => order(*slot),
            Ties::Values(keys) => {
                let slots = keys.iter().copied().chain(0..left.len().max(right.len()));
                slots.map(order).find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
            }
        }
    }
}
