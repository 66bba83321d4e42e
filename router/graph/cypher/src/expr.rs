//! Expressions: lowered once from the syntax tree, with names resolved and types checked, then evaluated for each row.
//!
//! ```text
//! ast::Expr ── lower(Scope) ──► Expr ── eval(row, Host) ──► Value, an error, or "waiting"
//! ```
//! **Invariants.** Evaluation is synchronous and has no effects, so it can be repeated: what the [`Host`] lacks it
//! notes, fetches for a whole batch of rows, and then asks again. A tree is at most `lower::DEPTH_MAX` deep.

mod aggregate;
mod eval;
mod function;
mod labels;
mod lower;
mod meter;
mod operator;
mod regex;
mod types;

use std::collections::BTreeSet;

use undb_graph_model::Name;

pub use self::aggregate::{Accumulator, Aggregate, has_aggregate, is_aggregate};
pub use self::eval::{Clock, Flow, Halt, Host, Need};
pub use self::function::{ENTRY, Function};
pub use self::labels::{Labels, lower_labels};
pub use self::lower::{Scope, lower, lower_predicate};
pub use self::operator::Binary;
pub use self::types::{Item, Type};
use crate::value::Value;

/// The place of a variable in a row.
pub type Slot = usize;

#[derive(Clone, Debug, PartialEq)]
pub struct Expr {
    pub op: Op,
    pub of: Type,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Op {
    Constant(Value),
    Slot(Slot),
    Parameter(Name),
    Property(Box<Expr>, Name),
    HasLabels(Box<Expr>, Labels),
    List(Vec<Expr>),
    Map(Vec<(Name, Expr)>),
    /// `n {.*, .name, age: 3}`. An entry without an expression takes the property of its name.
    Projection {
        base: Box<Expr>,
        takes_all: bool,
        entries: Vec<(Name, Option<Expr>)>,
    },
    And(Vec<Expr>),
    Or(Vec<Expr>),
    Not(Box<Expr>),
    IsNull(Box<Expr>),
    Binary(Binary, Box<Expr>, Box<Expr>),
    /// `a < b <= c`: one operand more than comparisons.
    Chain(Vec<Binary>, Vec<Expr>),
    Call(&'static Function, Vec<Expr>),
    Coalesce(Vec<Expr>),
    /// An arm is taken if one of its tests is equal to the operand or, without an operand, is true.
    Case {
        operand: Option<Box<Expr>>,
        arms: Vec<(Vec<Expr>, Expr)>,
        otherwise: Box<Expr>,
    },
    Comprehension {
        each: Each,
        filter: Option<Box<Expr>>,
    },
    Quantified {
        each: Each,
        how_many: Quantifier,
    },
    Reduce {
        each: Each,
        sum: Slot,
        initial: Box<Expr>,
    },
    /// What only the host can answer: a pattern, or a query.
    Subquery {
        number: usize,
        reads: Vec<Slot>,
    },
}

/// `slot IN list | body`.
#[derive(Clone, Debug, PartialEq)]
pub struct Each {
    pub slot: Slot,
    pub list: Box<Expr>,
    pub body: Box<Expr>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quantifier {
    All,
    Any,
    None,
    Single,
}

impl Expr {
    pub fn new(op: Op, of: Type) -> Expr {
        Expr { op, of }
    }

    pub fn slot(slot: Slot, of: Type) -> Expr {
        Expr::new(Op::Slot(slot), of)
    }

    pub fn constant(value: Value) -> Expr {
        Expr { of: Type::of(&value), op: Op::Constant(value) }
    }

    pub fn children(&self) -> Vec<&Expr> {
        match &self.op {
            Op::Constant(_) | Op::Slot(_) | Op::Parameter(_) | Op::Subquery { .. } => Vec::new(),
            Op::Property(one, _) | Op::HasLabels(one, _) | Op::Not(one) | Op::IsNull(one) => vec![one],
            Op::Binary(_, left, right) => vec![left, right],
            Op::List(all) | Op::And(all) | Op::Or(all) | Op::Coalesce(all) => all.iter().collect(),
            Op::Chain(_, all) | Op::Call(_, all) => all.iter().collect(),
            Op::Map(entries) => entries.iter().map(|(_, value)| value).collect(),
            Op::Projection { base, entries, .. } => {
                entries.iter().filter_map(|(_, value)| value.as_ref()).chain([&**base]).collect()
            }
            Op::Case { operand, arms, otherwise } => {
                let arms = arms.iter().flat_map(|(tests, then)| tests.iter().chain([then]));
                operand.as_deref().into_iter().chain(arms).chain([&**otherwise]).collect()
            }
            Op::Comprehension { each, filter } => {
                [&*each.list, &*each.body].into_iter().chain(filter.as_deref()).collect()
            }
            Op::Quantified { each, .. } => vec![&each.list, &each.body],
            Op::Reduce { each, initial, .. } => vec![initial, &each.list, &each.body],
        }
    }

    /// Itself first, then all within.
    pub fn walk(&self, visit: &mut dyn FnMut(&Expr)) {
        visit(self);
        self.children().into_iter().for_each(|child| child.walk(visit));
    }

    /// Those that it reads of a row.
    pub fn slots(&self) -> BTreeSet<Slot> {
        let (mut read, mut own) = (BTreeSet::new(), BTreeSet::new());
        self.walk(&mut |expr| match &expr.op {
            Op::Slot(slot) => read.extend([*slot]),
            Op::Subquery { reads, .. } => read.extend(reads),
            Op::Comprehension { each, .. } | Op::Quantified { each, .. } => own.extend([each.slot]),
            Op::Reduce { each, sum, .. } => own.extend([each.slot, *sum]),
            _ => {}
        });
        &read - &own
    }

    pub fn is_random(&self) -> bool {
        let mut is_random = false;
        self.walk(&mut |expr| is_random |= matches!(expr.op, Op::Call(function, _) if function.is_random()));
        is_random
    }
}
