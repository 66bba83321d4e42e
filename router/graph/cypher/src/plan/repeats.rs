//! Where it does not matter how often a row comes, as before DISTINCT, a walk need not list all paths to a vertex. That
//! makes its time grow with the edges, not with the paths.

use super::Operator;

/// `are_ignored`: by what comes after the operators.
pub fn prune(operators: &mut [Operator], mut are_ignored: bool) {
    for operator in operators.iter_mut().rev() {
        are_ignored = match operator {
            Operator::Distinct(_) => true,
            Operator::Group(group) => group.aggregates.iter().all(|it| it.ignores_repeats),
            Operator::Filter(condition) => are_ignored && !condition.is_random(),
            Operator::Project(values) => are_ignored && values.iter().all(|(_, value)| !value.is_random()),
            Operator::Expand(_) | Operator::Path(_) => are_ignored,
            Operator::Walk(hop, length) => {
                // From 2 on, a longer way may count where the shortest does not.
                hop.is_pruned = are_ignored && !hop.is_kept && length.min <= 1;
                are_ignored
            }
            Operator::Optional(inner) => {
                prune(&mut inner.operators, are_ignored);
                false
            }
            _ => false,
        };
    }
}
