//! Clause after clause: which may follow which, and those that need no file of their own.

use open_cypher::ast::{self, ClauseKind};
use undb_graph_model::Name;

use super::scope::{Planner, Scope, name_of};
use super::{Call, Operator, Plan, Tagged};
use crate::expr::{self, Expr, Op, Slot};
use crate::syntax::{self, Section, unexpected};
use crate::{Error, Kind, Procedure, Procedures, Result, Type};

pub type Columns = Vec<(Name, Slot)>;

const NO_END: &str = "a query must end with RETURN or a write clause: add one";

fn misplaced(text: &str, clause: &ast::Clause) -> Error {
    Error::syntax("InvalidClauseComposition", text).at(clause.span)
}

pub fn writes(clause: &ast::Clause) -> bool {
    use ClauseKind::{Create, Delete, Merge, Remove, Set};
    matches!(clause.kind, Create(_) | Merge(_) | Set(_) | Remove(_) | Delete(_))
}

impl<'p> Planner<'p> {
    pub fn branch(
        plan: &'p mut Plan,
        procedures: &'p Procedures,
        branch: &'p syntax::Branch<'p>,
    ) -> Result<(Vec<Operator>, Columns)> {
        let Some(first) = branch.sections.first() else { return Err(unexpected("a query is missing")) };
        let (piece, scope) = (first.first_piece(), Scope::default());
        let mut planner = Planner { plan, procedures, piece, scope, resolved: Vec::new(), depth: 0 };
        let planned = planner.sections(&branch.sections)?;
        planner.spend(0)?;
        Ok(planned)
    }

    /// Plans a whole query without UNION, in the current scope.
    pub fn sections(&mut self, sections: &'p [Section<'p>]) -> Result<(Vec<Operator>, Columns)> {
        let (mut operators, mut columns) = (Vec::new(), Vec::new());
        for (number, section) in sections.iter().enumerate() {
            let is_last = number + 1 == sections.len();
            match section {
                Section::Clauses(piece) => {
                    self.piece = piece;
                    let is_alone = sections.len() == 1 && piece.clauses.len() == 1 && self.depth == 0;
                    for (at, clause) in piece.clauses.iter().enumerate() {
                        let planned = self.outer_clause(
                            clause,
                            is_alone,
                            is_last && at + 1 == piece.clauses.len(),
                            &mut operators,
                        );
                        columns = planned.map_err(|error| piece.place(error.at(clause.span)))?;
                    }
                }
                Section::Call(call) => {
                    let (operator, returns) = self.subcall(call).map_err(|error| error.at(call.span))?;
                    if is_last && returns {
                        return Err(Error::syntax("InvalidClauseComposition", NO_END).at(call.span));
                    }
                    operators.push(operator);
                }
                Section::Foreach(it) => operators.push(self.foreach(it).map_err(|error| error.at(it.span))?),
            }
        }
        Ok((operators, columns))
    }

    /// A clause that is not inside an expression.
    fn outer_clause(
        &mut self,
        clause: &ast::Clause,
        is_alone: bool,
        is_last: bool,
        operators: &mut Vec<Operator>,
    ) -> Result<Columns> {
        let columns = match &clause.kind {
            ClauseKind::Call(call) if is_alone => self.lone_call(call, operators),
            ClauseKind::Return(_) if !is_last => Err(misplaced("RETURN must be last: use WITH", clause)),
            _ => self.clause(clause, operators),
        }?;
        let is_silent_call = matches!(&clause.kind, ClauseKind::Call(call) if call.yield_clause.is_none());
        if is_last && columns.is_empty() && !writes(clause) && !is_silent_call {
            return Err(misplaced(NO_END, clause));
        }
        Ok(columns)
    }

    /// Of a subquery.
    pub fn inner_clauses(&mut self, query: &ast::Query, operators: &mut Vec<Operator>) -> Result<Columns> {
        let clauses = match &query.kind {
            ast::QueryKind::Regular(query) if query.unions.is_empty() => &query.head.kind.clauses,
            _ => return Err(Error::unsupported("UNION in EXISTS { }, COUNT { } or COLLECT { }")),
        };
        let mut columns = Vec::new();
        for clause in clauses {
            if writes(clause) {
                return Err(misplaced("a subquery in an expression cannot write", clause));
            }
            columns = self.clause(clause, operators)?;
        }
        Ok(columns)
    }

    /// Only RETURN has columns.
    fn clause(&mut self, clause: &ast::Clause, operators: &mut Vec<Operator>) -> Result<Columns> {
        self.spend(1)?;
        match &clause.kind {
            ClauseKind::Match(it)
                if it.mode.as_ref().is_some_and(|mode| mode.kind != ast::PathMode::Trail) =>
            {
                return Err(Error::unsupported("a path mode other than TRAIL"));
            }
            ClauseKind::Match(it) => {
                let matching = self.matching(&it.pattern.parts, it.where_clause.as_ref())?;
                match it.optional {
                    true => {
                        operators.push(Operator::Optional(Tagged { tag: self.slot(), operators: matching }))
                    }
                    false => operators.extend(matching),
                }
            }
            ClauseKind::Unwind(it) => {
                let list = self.lower(&it.expression)?;
                operators.push(Operator::Unwind(self.declare(&it.variable, list.of.item())?, list));
            }
            ClauseKind::With(it) => self.with(it, operators)?,
            ClauseKind::Return(it) => return self.returning(&it.projection, operators),
            ClauseKind::Call(it) => self.call(it, operators)?,
            other => operators.push(Operator::Write(self.write(other)?)),
        }
        Ok(Vec::new())
    }

    fn call(&mut self, call: &ast::CallClause, operators: &mut Vec<Operator>) -> Result<()> {
        let (procedure, arguments) = self.procedure(call)?;
        if arguments.is_none() && !procedure.inputs.is_empty() {
            let text = "within a query a procedure takes its arguments in parentheses: add them";
            return Err(Error::syntax("InvalidArgumentPassingMode", text));
        }
        if call.yield_clause.as_ref().is_some_and(|it| it.all) {
            return Err(unexpected("YIELD * is only for a CALL that stands alone: name the columns"));
        }
        self.yielding(call, procedure, arguments.unwrap_or_default(), operators).map(drop)
    }

    /// It may take its arguments from parameters, and returns what it yields.
    fn lone_call(&mut self, call: &ast::CallClause, operators: &mut Vec<Operator>) -> Result<Columns> {
        let (procedure, arguments) = self.procedure(call)?;
        let arguments = arguments.unwrap_or_else(|| {
            let names = procedure.inputs.iter().map(|(name, _)| name.clone());
            self.plan.parameters.extend(names.clone());
            names.map(|name| Expr::new(Op::Parameter(name), Type::Any)).collect()
        });
        if call.yield_clause.as_ref().is_some_and(|it| !it.all) {
            return self.yielding(call, procedure, arguments, operators);
        }
        let columns: Columns =
            procedure.outputs.iter().map(|(name, _)| (name.clone(), self.slot())).collect();
        let yields = columns.iter().map(|(_, slot)| *slot).enumerate().collect();
        operators.push(Operator::Call(Call { procedure, arguments, yields }));
        Ok(columns)
    }

    fn procedure(&mut self, call: &ast::CallClause) -> Result<(Procedure, Option<Vec<Expr>>)> {
        let (ast::CallTarget::Procedure { name, arguments }, false) = (&call.target, call.optional) else {
            return Err(Error::unsupported("this form of CALL"));
        };
        let name = name.parts.iter().map(|part| part.kind.text.as_str()).collect::<Vec<_>>().join(".");
        let Some(procedure) = self.procedures.get(&name).cloned() else {
            let text =
                format!("there is no procedure {name}; there are {}", self.procedures.names().join(", "));
            return Err(Error::new(Kind::Procedure, "ProcedureNotFound", text));
        };
        let Some(arguments) = arguments else { return Ok((procedure, None)) };
        let arguments = arguments.iter().map(|argument| self.lower(argument)).collect::<Result<Vec<_>>>()?;
        if arguments.len() != procedure.inputs.len() {
            let text = format!("{name} takes {} arguments, not {}", procedure.inputs.len(), arguments.len());
            return Err(Error::syntax("InvalidNumberOfArguments", text));
        }
        for (argument, (input, of)) in arguments.iter().zip(&procedure.inputs) {
            if !argument.of.may_be(*of) && (argument.of, *of) != (Type::Int, Type::Float) {
                let text = format!("the argument `{input}` of {name} must be {of:?}, not {:?}", argument.of);
                return Err(Error::syntax("InvalidArgumentType", text));
            }
        }
        Ok((procedure, Some(arguments)))
    }

    fn yielding(
        &mut self,
        call: &ast::CallClause,
        procedure: Procedure,
        arguments: Vec<Expr>,
        operators: &mut Vec<Operator>,
    ) -> Result<Columns> {
        let (mut yields, mut columns) = (Vec::new(), Vec::new());
        for item in call.yield_clause.iter().flat_map(|it| &it.items) {
            let ast::ProjectionItemKind::Expression { expression, alias } = &item.kind else { continue };
            let ast::ExprKind::Variable(output) = &expression.kind else {
                return Err(unexpected("YIELD takes names of columns").at(item.span));
            };
            let Some(number) = procedure.outputs.iter().position(|(name, _)| **name == output.kind.text)
            else {
                let text = format!("{} has no column `{}`", procedure.name, output.kind.text);
                return Err(Error::syntax("UndefinedVariable", text).at(item.span));
            };
            let name = alias.as_ref().unwrap_or(output);
            let slot = self.declare(name, procedure.outputs[number].1)?;
            yields.push((number, slot));
            columns.push((name_of(name), slot));
        }
        operators.push(Operator::Call(Call { procedure, arguments, yields }));
        if let Some(condition) = call.yield_clause.as_ref().and_then(|it| it.where_clause.as_ref()) {
            operators.push(Operator::Filter(expr::lower_predicate(condition, self)?));
        }
        Ok(columns)
    }
}
