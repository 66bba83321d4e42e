//! Finds the aggregates and the first rows in some order that the graph can compute from a statement's first scan.

use std::collections::BTreeMap;

use undb_graph_model::{Aggregate, Name, SortField};

use super::{Group, Operator, Scan, SortKey, Summary, Window, push};
use crate::expr::{Expr, Op, Slot};

/// The slots that hold a property of the scanned vertex.
struct Columns<'p> {
    vertex: Slot,
    properties: BTreeMap<Slot, &'p Name>,
}

/// `operators` are those of a whole branch.
pub fn introduce(operators: &mut [Operator]) {
    if let [Operator::Scan(scan), rest @ ..] = operators {
        scan.summary = summary(scan, rest);
    }
}

fn summary(scan: &Scan, rest: &[Operator]) -> Option<Summary> {
    // Choices may be served by an index, which the graph would not use for a summary.
    if !scan.choices.is_empty() {
        return None;
    }
    let mut columns = Columns { vertex: scan.slot, properties: BTreeMap::new() };
    let mut has_only_properties = true;
    for (at, operator) in rest.iter().enumerate() {
        match operator {
            Operator::Filter(condition) if scan.pushed.has_compares_of(condition, scan.slot) => {}
            Operator::Project(values) => {
                for (slot, value) in values {
                    let property = columns.property(value);
                    has_only_properties &= property.is_some();
                    columns.properties.extend(property.map(|name| (*slot, name)));
                }
            }
            Operator::Group(group) if has_only_properties => return columns.aggregates(group),
            Operator::Sort(keys) if is_limited(&rest[at + 1..]) => return columns.top(keys),
            _ => return None,
        }
    }
    None
}

fn is_limited(operators: &[Operator]) -> bool {
    let next = operators.iter().find(|operator| !matches!(operator, Operator::Project(_)));
    matches!(next, Some(Operator::Slice(Window { limit: Some(_), .. })))
}

impl<'p> Columns<'p> {
    fn property(&self, expr: &'p Expr) -> Option<&'p Name> {
        match &expr.op {
            Op::Slot(slot) => self.properties.get(slot).copied(),
            _ => push::property(expr, self.vertex),
        }
    }

    fn aggregates(&self, group: &'p Group) -> Option<Summary> {
        let mut aggregates = Vec::new();
        for it in &group.aggregates {
            let aggregate = match &it.aggregate.arguments[..] {
                [] if !it.ignores_repeats => Aggregate::Count,
                [vertex] if it.is_count && vertex.op == Op::Slot(self.vertex) => Aggregate::Count,
                [value] => it.aggregate.of_property(self.property(value)?)?,
                _ => return None,
            };
            aggregates.push((it.slot, aggregate));
        }
        (group.keys.is_empty() && !aggregates.is_empty()).then_some(Summary::Aggregates(aggregates))
    }

    fn top(&self, keys: &[SortKey]) -> Option<Summary> {
        let field = |key: &SortKey| {
            let name = Name::clone(self.properties.get(&key.slot)?);
            Some(SortField { name, is_descending: key.is_descending })
        };
        keys.iter().map(field).collect::<Option<_>>().map(Summary::Top)
    }
}
