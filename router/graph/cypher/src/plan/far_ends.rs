//! Finds the hops and walks of which only the distinct far ends matter, and turns them into [`FarEnds`].

use std::collections::BTreeSet;

use undb_graph_model::Direction;

use super::{FarEnds, Hop, Length, Operator};
use crate::expr::{Expr, Slot};

/// `operators` are those of a whole branch. In a subquery, each row would also have to keep its outer variables.
pub fn introduce(operators: &mut Vec<Operator>) {
    // Far ends come in the order of their IDs, which would undo an earlier ORDER BY.
    let is_sort = |operator: &Operator| matches!(operator, Operator::Sort(_));
    let first_sort = operators.iter().position(|it| it.contains(is_sort)).unwrap_or(operators.len());
    let mut needed = None;
    for at in (0..first_sort).rev() {
        let replacement = needed.as_ref().and_then(|needed| replacement(&operators[at], needed));
        needed = needed_before(&operators[at], needed);
        let Some((hop, length)) = replacement else { continue };
        let is_distinct =
            matches!(operators.get(at + 1), Some(Operator::Distinct(slots)) if *slots == [hop.to]);
        operators[at] = Operator::FarEnds(FarEnds { hop, length, is_distinct });
        if is_distinct {
            operators.remove(at + 1);
        }
    }
}

fn replacement(operator: &Operator, needed: &BTreeSet<Slot>) -> Option<(Hop, Option<Length>)> {
    let (hop, length) = match operator {
        Operator::Expand(hop) => (hop, None),
        Operator::Walk(hop, length) if length.min == 0 => (hop, Some(*length)),
        // Without a direction, a search would return to its start over the edge on which it left.
        Operator::Walk(hop, length) if length.min == 1 && hop.direction != Direction::Both => {
            (hop, Some(*length))
        }
        _ => return None,
    };
    let ignores_rows = !hop.is_into && hop.others.is_empty() && hop.equal.is_empty();
    (ignores_rows && needed.iter().all(|slot| *slot == hop.to)).then(|| (hop.clone(), length))
}

/// Returns the slots of the operator's input whose distinct combinations determine the result, given those of its
/// output. `None` means that the number of rows may matter too.
fn needed_before(operator: &Operator, after: Option<BTreeSet<Slot>>) -> Option<BTreeSet<Slot>> {
    let (mut needed, exprs): (BTreeSet<Slot>, Vec<&Expr>) = match (operator, after) {
        // No other variable is visible after DISTINCT or a grouping.
        (Operator::Distinct(slots), _) => (slots.iter().copied().collect(), Vec::new()),
        (Operator::Group(group), _) if group.aggregates.iter().all(|it| it.ignores_repeats) => {
            let arguments = group.aggregates.iter().flat_map(|it| &it.aggregate.arguments);
            (group.keys.iter().copied().collect(), arguments.collect())
        }
        (Operator::Filter(condition), Some(needed)) => (needed, vec![condition]),
        (Operator::Project(values), Some(mut needed)) => {
            values.iter().for_each(|(slot, _)| _ = needed.remove(slot));
            (needed, values.iter().map(|(_, value)| value).collect())
        }
        (Operator::Expand(hop) | Operator::Walk(hop, _), Some(mut needed)) => {
            needed.retain(|slot| ![hop.edge, hop.to].contains(slot));
            needed.extend(hop.others.iter().copied().chain([hop.from]).chain(hop.is_into.then_some(hop.to)));
            (needed, hop.equal.iter().map(|(_, value)| value).collect())
        }
        _ => return None,
    };
    for expr in exprs {
        if expr.is_random() {
            return None;
        }
        needed.extend(expr.slots());
    }
    Some(needed)
}
