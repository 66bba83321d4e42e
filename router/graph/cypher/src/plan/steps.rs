//! Finds out whether a plan computes only in short steps.
//!
//! A run yields between rows, but never within the evaluation of an expression. Functions, loops and constructors can make one
//! evaluation arbitrarily long, or can make a value that takes long to compare. The test is therefore a list of what is allowed.

use super::{FarEnds, Hop, Operator, Pushed, Test, Write};
use crate::expr::{Binary, Expr, Op};

const EXPR_PARTS_MAX: usize = 32;
/// These functions take constant time.
const FUNCTIONS: [&str; 4] = ["id", "type", "length", "elementid"];

pub fn are_short(operator: &Operator) -> bool {
    match operator {
        Operator::Seek(seek) => is_short(&seek.value),
        Operator::Scan(scan) => {
            scan.choices.is_empty()
                && scan.equal.iter().all(|it| is_short(&it.1))
                && has_short_values(&scan.pushed)
        }
        Operator::Expand(hop) | Operator::Walk(hop, _) | Operator::FarEnds(FarEnds { hop, .. }) => {
            is_short_hop(hop)
        }
        Operator::Shortest(it) => is_short_hop(&it.hop) && it.condition.iter().all(is_short),
        Operator::Filter(expr) | Operator::Test(Test { condition: expr, .. }) | Operator::Unwind(_, expr) => {
            is_short(expr)
        }
        Operator::Optional(inner) => inner.operators.iter().all(are_short),
        Operator::Project(values) => values.iter().all(|it| is_short(&it.1)),
        Operator::Group(group) => group
            .aggregates
            .iter()
            .all(|it| !it.aggregate.keeps_values() && it.aggregate.arguments.iter().all(is_short)),
        Operator::Slice(window) => window.skip.iter().chain(&window.limit).all(is_short),
        Operator::Path(_) | Operator::Distinct(_) | Operator::Sort(_) => true,
        Operator::Write(Write::Create(makes)) => {
            makes.iter().filter_map(|it| it.properties()).all(|it| match &it.op {
                Op::Map(entries) => entries.iter().all(|entry| is_short(&entry.1)),
                _ => is_short(it),
            })
        }
        Operator::Write(_) | Operator::Call(_) | Operator::Nested(_) => false,
    }
}

fn is_short_hop(hop: &Hop) -> bool {
    hop.equal.iter().all(|it| is_short(&it.1)) && has_short_values(&hop.pushed)
}

fn has_short_values(pushed: &Pushed) -> bool {
    pushed.compares.iter().all(|it| is_short(&it.2))
}

fn is_short(expr: &Expr) -> bool {
    use Binary::{Equal, Greater, GreaterOrEqual, In, Less, LessOrEqual, NotEqual, StartsWith};
    let (mut parts, mut is_allowed) = (0, true);
    expr.walk(&mut |part| {
        parts += 1;
        is_allowed &= match &part.op {
            Op::Constant(_) | Op::Slot(_) | Op::Parameter(_) | Op::Property(..) | Op::HasLabels(..) => true,
            Op::And(_) | Op::Or(_) | Op::Not(_) | Op::IsNull(_) | Op::Coalesce(_) => true,
            Op::Binary(how, ..) => {
                matches!(
                    how,
                    Equal | NotEqual | Less | LessOrEqual | Greater | GreaterOrEqual | In | StartsWith
                )
            }
            Op::Call(function, _) => FUNCTIONS.contains(&function.name),
            _ => false,
        };
    });
    is_allowed && parts <= EXPR_PARTS_MAX
}
