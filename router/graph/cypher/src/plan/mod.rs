//! From clauses to operators, with all checks that need no graph.
//!
//! A row is a vector of values. Every variable, and every value in between, has a slot of its own that nothing else in
//! the statement uses; so operators only ever add to a row, and a slot that was not filled is null.

mod clauses;
mod explain;
mod far_ends;
mod nested;
mod operator;
mod order;
mod pattern;
mod projection;
mod push;
mod repeats;
mod scope;
mod start;
mod steps;
mod summary;
mod test;
mod update;
mod uses;

use std::collections::BTreeSet;

use open_cypher::ast;
use undb_graph_model::Name;

use crate::expr::Slot;
use crate::{Error, Procedures, Result, syntax};
pub use operator::*;
use scope::Planner;
use start::Starts;
pub use uses::{Use, widen, widen_by};

#[derive(Debug, Default)]
pub struct Plan {
    pub columns: Vec<Name>,
    /// The sides of UNION.
    pub branches: Vec<Branch>,
    pub is_distinct: bool,
    pub subqueries: Vec<Subquery>,
    pub parameters: BTreeSet<Name>,
    /// By slot: what the statement reads of the element in it.
    pub uses: Vec<Use>,
    pub writes: bool,
    /// No step between two yields of a run takes long, unless the parameters are large.
    pub has_short_steps: bool,
    /// By slot, for EXPLAIN.
    names: Vec<Option<Name>>,
    /// That planning has taken.
    steps: usize,
    starts: Starts,
}

#[derive(Debug, Default)]
pub struct Branch {
    pub operators: Vec<Operator>,
    /// Empty if it returns nothing.
    pub columns: Vec<Slot>,
}

/// A pattern or query within an expression.
#[derive(Debug)]
pub struct Subquery {
    pub operators: Vec<Operator>,
    /// The slots that it takes from the row around it.
    pub reads: Vec<Slot>,
    /// Holds the number of the outer row, so that many can run as one batch.
    pub tag: Slot,
    pub gives: Gives,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gives {
    Exists,
    Count,
    List(Slot),
    /// Null if there is no row.
    First(Slot),
}

pub fn plan(branches: &[syntax::Branch<'_>], procedures: &Procedures) -> Result<Plan> {
    let mut plan = plan_with(branches, procedures, Starts::default())?;
    plan.add_alternatives(|starts| plan_with(branches, procedures, starts));
    Ok(plan)
}

fn plan_with(branches: &[syntax::Branch<'_>], procedures: &Procedures, starts: Starts) -> Result<Plan> {
    let mut plan = Plan { starts, ..Plan::default() };
    let planned = branches
        .iter()
        .map(|branch| Planner::branch(&mut plan, procedures, branch))
        .collect::<Result<_>>()?;
    (plan.columns, plan.branches, plan.is_distinct) = union(branches, planned)?;
    let writes = plan.operators().any(|operator| operator.contains(|it| matches!(it, Operator::Write(_))));
    let has_short_steps = plan.operators().all(steps::are_short);
    (plan.writes, plan.has_short_steps) = (writes, has_short_steps);
    for branch in &mut plan.branches {
        far_ends::introduce(&mut branch.operators);
        summary::introduce(&mut branch.operators);
        if !writes {
            test::introduce(&mut branch.operators);
        }
    }
    plan.uses = uses::of(&plan);
    Ok(plan)
}

/// Returns the names of the columns, the branches with their columns in that order, and whether duplicates are removed.
fn union(
    written: &[syntax::Branch<'_>],
    planned: Vec<(Vec<Operator>, clauses::Columns)>,
) -> Result<(Vec<Name>, Vec<Branch>, bool)> {
    let union = written.last().and_then(|branch| branch.union);
    if written.iter().skip(1).any(|branch| branch.union != union) {
        let text = "UNION and UNION ALL are mixed: use one of them throughout";
        return Err(Error::syntax("InvalidClauseComposition", text));
    }
    let names: Vec<Name> =
        planned.iter().take(1).flat_map(|(_, columns)| columns).map(|(name, _)| name.clone()).collect();
    let mut branches = Vec::new();
    for (mut operators, columns) in planned {
        repeats::prune(&mut operators, false);
        let slot_of = |name| columns.iter().find(|(other, _)| other == name).map(|(_, slot)| *slot);
        let slots: Option<Vec<Slot>> = names.iter().map(slot_of).collect();
        let Some(columns) = slots.filter(|slots| slots.len() == columns.len()) else {
            let text = "the sides of UNION return different columns: give them the same names with AS";
            return Err(Error::syntax("DifferentColumnsInUnion", text));
        };
        branches.push(Branch { operators, columns });
    }
    Ok((names, branches, union == Some(ast::UnionOperator::Distinct)))
}

impl Plan {
    /// Whether some rows can come only after all is read.
    pub fn blocks(&self) -> bool {
        self.operators().any(|operator| operator.contains(Operator::blocks))
    }

    fn operators(&self) -> impl Iterator<Item = &Operator> {
        self.branches.iter().flat_map(|branch| &branch.operators)
    }
}
