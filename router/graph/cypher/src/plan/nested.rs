//! `CALL { }` and FOREACH: clauses that run a query of their own for each row.

use std::mem;

use open_cypher::ast::{self, ClauseKind};

use super::clauses::writes;
use super::scope::{Planner, Scope, Variables, name_of};
use super::{Branch, Nested, Operator, Tagged};
use crate::syntax::{self, Foreach, Imports, Section, Subcall, unexpected};
use crate::{Error, Result, Type};

impl<'p> Planner<'p> {
    /// Returns the operator, and whether the subquery has a RETURN clause.
    pub fn subcall(&mut self, call: &'p Subcall<'p>) -> Result<(Operator, bool)> {
        let imported = self.imported(&call.imports)?;
        let outer = self.enter()?;
        let tag = self.slot();
        let (mut planned, mut types) = (Vec::new(), Vec::new());
        for branch in &call.branches {
            // The first WITH sees the outer variables, and hides those that it does not name.
            let sees_all = matches!(call.imports, Imports::ByWith) && starts_with_with(branch);
            let variables = if sees_all { outer.variables.clone() } else { imported.clone() };
            self.spend(variables.len())?;
            self.scope = Scope { variables, imported: imported.clone(), ..Scope::default() };
            planned.push(self.sections(&branch.sections)?);
            types.push(mem::take(&mut self.scope.variables));
        }
        self.leave(outer);
        let (names, mut branches, is_distinct) = super::union(&call.branches, planned)?;
        let (mut outputs, mut is_output) = (Vec::new(), Vec::new());
        for (at, name) in names.iter().enumerate() {
            // An outer variable that is returned unchanged, as by RETURN *, is in the row already.
            let outer_slot = self.scope.variables.get(name).map(|(slot, _)| *slot);
            is_output.push(branches.iter().any(|branch| Some(branch.columns[at]) != outer_slot));
            if is_output[at] {
                let of =
                    Type::common(types.iter().filter_map(|variables| variables.get(name)).map(|(_, of)| *of));
                outputs
                    .push(self.declare(&ast::Name::new(ast::Identifier::new(&**name, true), call.span), of)?);
            }
        }
        for branch in &mut branches {
            let mut is_output = is_output.iter();
            branch.columns.retain(|_| is_output.next() == Some(&true));
        }
        let (returns, is_optional) = (!names.is_empty(), call.is_optional);
        let nested = Nested { branches, outputs, tag, returns, is_distinct, is_optional };
        if is_optional && !nested.runs_alone() {
            let operators = vec![Operator::Nested(nested)];
            return Ok((Operator::Optional(Tagged { tag: self.slot(), operators }), returns));
        }
        Ok((Operator::Nested(nested), returns))
    }

    pub fn foreach(&mut self, foreach: &'p Foreach<'p>) -> Result<Operator> {
        let [ast::Clause { kind: ClauseKind::Unwind(head), .. }] = &foreach.head.clauses[..] else {
            return Err(unexpected("FOREACH needs `|` between its list and its clauses"));
        };
        check_only_writes(&foreach.body)?;
        let outer = self.enter()?;
        (self.scope.variables, self.piece) = (outer.variables.clone(), &foreach.head);
        let list = self.lower(&head.expression).map_err(|error| foreach.head.place(error))?;
        if !list.of.may_be(Type::LIST) {
            return Err(Error::syntax(
                "InvalidArgumentType",
                format!("FOREACH takes a list, not {}", list.of.name()),
            ));
        }
        self.scope.variables.remove(&name_of(&head.variable));
        let mut operators = vec![Operator::Unwind(self.declare(&head.variable, list.of.item())?, list)];
        let subqueries_before = self.plan.subqueries.len();
        let (body, _) = self.sections(&foreach.body)?;
        self.leave(outer);
        // One clause already handles its rows in order, but its subqueries do not see its writes. Several clauses must
        // all finish an item before the next starts.
        if body.len() == 1 && self.plan.subqueries.len() == subqueries_before {
            operators.extend(body);
        } else {
            operators.push(self.unit(body));
        }
        Ok(self.unit(operators))
    }

    /// A subquery that returns nothing.
    fn unit(&mut self, operators: Vec<Operator>) -> Operator {
        let (branches, tag) = (vec![Branch { operators, columns: Vec::new() }], self.slot());
        Operator::Nested(Nested {
            branches,
            outputs: Vec::new(),
            tag,
            returns: false,
            is_distinct: false,
            is_optional: false,
        })
    }

    fn imported(&self, imports: &Imports) -> Result<Variables> {
        let names = match imports {
            Imports::ByWith => return Ok(Variables::new()),
            Imports::All => return Ok(self.scope.variables.clone()),
            Imports::Named(names) => names,
        };
        let import = |name: &undb_graph_model::Name| match self.scope.variables.get(name) {
            Some(variable) => Ok((name.clone(), *variable)),
            None => {
                Err(Error::syntax("UndefinedVariable", format!("the variable `{name}` is not defined here")))
            }
        };
        names.iter().map(import).collect()
    }

    /// Starts an empty scope, and returns the outer one.
    fn enter(&mut self) -> Result<Scope> {
        self.spend(1 + self.scope.variables.len())?;
        self.depth += 1;
        syntax::check_depth(self.depth)?;
        Ok(mem::take(&mut self.scope))
    }

    fn leave(&mut self, outer: Scope) {
        self.depth -= 1;
        self.scope = outer;
    }
}

fn starts_with_with(branch: &syntax::Branch<'_>) -> bool {
    let Some(Section::Clauses(piece)) = branch.sections.first() else { return false };
    piece.clauses.first().is_some_and(|clause| matches!(clause.kind, ClauseKind::With(_)))
}

fn check_only_writes(body: &[Section<'_>]) -> Result<()> {
    let text =
        "FOREACH can contain only CREATE, MERGE, SET, REMOVE, DELETE and FOREACH: use UNWIND or CALL { }";
    let error = || Error::syntax("InvalidClauseComposition", text);
    body.iter().try_for_each(|section| match section {
        Section::Clauses(piece) => match piece.clauses.iter().find(|clause| !writes(clause)) {
            Some(clause) => Err(piece.place(error().at(clause.span))),
            None => Ok(()),
        },
        Section::Call(call) => Err(error().at(call.span)),
        Section::Foreach(_) => Ok(()),
    })
}
