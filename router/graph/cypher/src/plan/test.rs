//! Finds the filters that the graph can test on the far ends of a hop, and turns them into [`Test`].

use undb_graph_model::Properties;

use super::push::{self, Condition};
use super::{FarEnds, Operator, Test, widen_by};
use crate::expr::{Expr, Op, Slot};

/// `operators` are those of a whole branch of a statement that does not write.
pub fn introduce(operators: &mut [Operator]) {
    for at in 1..operators.len() {
        if let Operator::Expand(hop) | Operator::Walk(hop, _) | Operator::FarEnds(FarEnds { hop, .. }) =
            &operators[at - 1]
            && !hop.is_into
            && let Operator::Filter(condition) = &operators[at]
            && let Some(test) = test(condition, hop.to)
        {
            operators[at] = Operator::Test(test);
        }
    }
}

fn test(condition: &Expr, slot: Slot) -> Option<Test> {
    let parts = if let Op::And(parts) = &condition.op { parts } else { std::slice::from_ref(condition) };
    let mut left = parts.iter().cloned().map(Condition::new).collect();
    let pushed = push::take(&mut left, slot);
    // Any other value might fail, although an earlier part of the condition keeps it from being evaluated.
    let has_plain_values =
        pushed.compares.iter().all(|it| matches!(it.2.op, Op::Constant(_) | Op::Parameter(_)));
    if !has_plain_values || !left.iter().all(|it| pushed.has_compares_of(&it.expr, slot)) {
        return None;
    }
    let mut properties = Properties::None;
    condition.walk(&mut |part| {
        push::property(part, slot).into_iter().for_each(|name| widen_by(&mut properties, name))
    });
    Some(Test { slot, condition: condition.clone(), pushed, properties })
}
