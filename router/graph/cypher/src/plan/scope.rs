//! Which names mean what, and the parts of expressions that need more than a row: aggregates and subqueries.

use std::collections::{BTreeMap, HashMap};
use std::mem;

use open_cypher::{Span, ast};
use undb_graph_model::Name;

use super::{Gathered, Gives, Operator, Plan, Subquery, repeats};
use crate::expr::{self, Aggregate, Expr, Op, Slot};
use crate::syntax::{self, Piece};
use crate::{Error, Procedures, Result, Type};

/// A row is as wide as there are slots.
const SLOTS_MAX: usize = 4096;
const STEPS_MAX: usize = 200_000;

pub type Variables = BTreeMap<Name, (Slot, Type)>;

pub struct Planner<'p> {
    pub plan: &'p mut Plan,
    pub procedures: &'p Procedures,
    pub piece: &'p Piece<'p>,
    pub scope: Scope,
    /// The slots that names have stood for, from which a subquery learns what it reads.
    pub resolved: Vec<Slot>,
    pub depth: usize,
}

#[derive(Default)]
pub struct Scope {
    pub variables: Variables,
    /// In a subquery, the variables around it. WITH does not hide them.
    pub imported: Variables,
    /// Of comprehensions, the innermost last.
    pub locals: Vec<(Name, Slot, Type)>,
    /// By their spelling.
    pub projected: HashMap<String, Projected>,
    pub place: Place,
}

/// An expression whose value is in a slot, while its variables are gone.
pub struct Projected {
    pub value: Expr,
    /// It is a variable, a property of one, or has an aggregate: only such can stand beside an aggregate.
    pub is_plain: bool,
}

/// Where the expression stands.
#[derive(Default)]
pub enum Place {
    #[default]
    Row,
    /// In an item with aggregates, whose arguments see the variables from `before`.
    Group { before: Variables, aggregates: Vec<Gathered> },
    /// In an item of ORDER BY with aggregates, after a grouping.
    SortedGroup,
    /// In SKIP or LIMIT.
    Constant,
}

pub fn name_of(name: &ast::Name) -> Name {
    name.kind.text.as_str().into()
}

pub fn already_bound(name: &ast::Name) -> Error {
    let text = format!("the variable `{}` is declared already: choose another name", name.kind.text);
    Error::syntax("VariableAlreadyBound", text).at(name.span)
}

/// Its pattern, and whether all paths are wanted.
fn shortest_call(expr: &ast::Expr) -> Option<(&ast::Pattern, bool)> {
    let ast::ExprKind::Function(call) = &expr.kind else { return None };
    let ([name], [ast::Expr { kind: ast::ExprKind::Pattern(pattern), .. }]) =
        (&call.name.parts[..], &call.arguments[..])
    else {
        return None;
    };
    let all = name.kind.text.eq_ignore_ascii_case("allShortestPaths");
    (all || name.kind.text.eq_ignore_ascii_case("shortestPath")).then_some((pattern, all))
}

fn ambiguous(what: &str, span: Span) -> Error {
    let text = format!(
        "`{what}` is used together with an aggregate but is not a grouping key: name it in a preceding WITH"
    );
    Error::syntax("AmbiguousAggregationExpression", text).at(span)
}

impl Planner<'_> {
    pub fn slot(&mut self) -> Slot {
        self.plan.names.push(None);
        self.plan.names.len() - 1
    }

    /// Counts work that grows faster than the text does.
    pub fn spend(&mut self, steps: usize) -> Result<()> {
        self.plan.steps += steps;
        let what = match self.plan.names.len() {
            ..=SLOTS_MAX if self.plan.steps <= STEPS_MAX => return Ok(()),
            ..=SLOTS_MAX => "is too complex to plan".to_owned(),
            _ => format!("has more than {SLOTS_MAX} variables, elements and columns"),
        };
        Err(syntax::too_much(what))
    }

    pub fn declare(&mut self, name: &ast::Name, of: Type) -> Result<Slot> {
        let slot = self.slot();
        self.plan.names[slot] = Some(name_of(name));
        match self.scope.variables.insert(name_of(name), (slot, of)) {
            None => Ok(slot),
            Some(_) => Err(already_bound(name)),
        }
    }

    pub fn name_slot(&mut self, slot: Slot, name: &Name) {
        self.plan.names[slot].get_or_insert_with(|| name.clone());
    }

    pub fn find(&mut self, name: &str) -> Option<(Slot, Type)> {
        let local = self.scope.locals.iter().rev().find(|(local, ..)| &**local == name);
        let found =
            local.map(|(_, slot, of)| (*slot, *of)).or_else(|| self.scope.variables.get(name).copied())?;
        self.resolved.push(found.0);
        Some(found)
    }

    pub fn lower(&mut self, expr: &ast::Expr) -> Result<Expr> {
        expr::lower(expr, self)
    }

    fn projected(&mut self, expr: &ast::Expr) -> Result<Option<Expr>> {
        if let ast::ExprKind::Variable(name) = &expr.kind
            && self.find(&name.kind.text).is_some()
        {
            return Ok(None);
        }

        self.spend(expr.span.len() / 16)?;
        let Some(same) = self.scope.projected.get(&self.piece.spelling(expr.span)) else { return Ok(None) };
        if self.scope.locals.iter().any(|(local, ..)| self.piece.mentions(expr.span, local)) {
            return Ok(None);
        }
        match self.scope.place {
            _ if same.is_plain => Ok(Some(same.value.clone())),
            Place::Group { .. } => Ok(None),
            Place::SortedGroup => Err(ambiguous(self.piece.written(expr.span), expr.span)),
            Place::Row | Place::Constant => Ok(Some(same.value.clone())),
        }
    }

    /// shortestPath() as a value.
    fn shortest(&mut self, pattern: &ast::Pattern, all: bool) -> Result<(Vec<Operator>, Gives, Type)> {
        self.require_declared(pattern)?;
        let mut parts = pattern.parts.clone();
        let name = ast::Name::new(ast::Identifier::new("", true), pattern.span);
        for part in &mut parts {
            let factor =
                ast::PathFactorKind::LegacyShortest { all, pattern: Box::new(part.kind.path.clone()) };
            part.kind.path.kind.factors = vec![ast::Node::new(factor, part.span)];
            part.kind.binding = Some(name.clone());
        }
        let operators = self.matching(&parts, None)?;
        let (slot, of) = expr::Scope::variable(self, &name)?;
        Ok(if all { (operators, Gives::List(slot), of.list()) } else { (operators, Gives::First(slot), of) })
    }

    fn inner_query(&mut self, query: &ast::Expr) -> Result<(Vec<Operator>, Gives, Type)> {
        if let Some((pattern, all)) = shortest_call(query) {
            return self.shortest(pattern, all);
        }
        let mut operators = Vec::new();
        let (gives, of) = match &query.kind {
            ast::ExprKind::Pattern(pattern) => {
                self.require_declared(pattern)?;
                operators = self.matching(&pattern.parts, None)?;
                (Gives::Exists, Type::Bool)
            }
            ast::ExprKind::PatternComprehension(it) => {
                let mut parts = it.pattern.parts.clone();
                if let (Some(first), Some(_)) = (parts.first_mut(), &it.binding) {
                    first.kind.binding = it.binding.clone();
                }
                operators = self.matching(&parts, it.predicate.as_deref())?;
                let (item, slot) = (self.lower(&it.projection)?, self.slot());
                let of = item.of.list();
                operators.push(Operator::Project(vec![(slot, item)]));
                (Gives::List(slot), of)
            }
            ast::ExprKind::Subquery(it) => {
                let columns = self.inner_clauses(&it.query, &mut operators)?;
                match (&it.kind.kind, &columns[..]) {
                    (ast::SubqueryExpressionKind::Exists, _) => (Gives::Exists, Type::Bool),
                    (ast::SubqueryExpressionKind::Count, _) => (Gives::Count, Type::Int),
                    (_, [(_, slot)]) => (Gives::List(*slot), Type::Any.list()),
                    _ => return Err(syntax::unexpected("COLLECT { } must return exactly one column")),
                }
            }
            _ => return Err(Error::unsupported("this subquery")),
        };
        Ok((operators, gives, of))
    }
}

impl expr::Scope for Planner<'_> {
    fn variable(&mut self, name: &ast::Name) -> Result<(Slot, Type)> {
        let text = name.kind.text.as_str();
        if let Some(found) = self.find(text) {
            return Ok(found);
        }
        let error = match &self.scope.place {
            _ if text == syntax::PLACEHOLDER => syntax::unexpected("a comparison has no left operand"),
            Place::Group { before, .. } if before.contains_key(text) => ambiguous(text, name.span),
            Place::Constant => {
                Error::syntax("NonConstantExpression", "SKIP and LIMIT cannot use variables: use a parameter")
            }
            _ => Error::syntax("UndefinedVariable", format!("the variable `{text}` is not defined here")),
        };
        Err(error.at(name.span))
    }

    fn parameter(&mut self, name: &Name) {
        self.plan.parameters.insert(name.clone());
    }

    fn bind(&mut self, name: &str, of: Type) -> Slot {
        let slot = self.slot();
        self.scope.locals.push((name.into(), slot, of));
        slot
    }

    fn unbind(&mut self) {
        self.scope.locals.pop();
    }

    fn replace(&mut self, expr: &ast::Expr) -> Result<Option<Expr>> {
        let projected = if self.scope.projected.is_empty() { None } else { self.projected(expr)? };
        if projected.is_none() && shortest_call(expr).is_some() {
            return self.subquery(expr).map(Some);
        }
        Ok(projected)
    }

    fn aggregate(&mut self, call: &ast::Expr) -> Result<Expr> {
        let place = mem::take(&mut self.scope.place);
        let Place::Group { before, mut aggregates } = place else {
            if matches!(place, Place::SortedGroup) {
                Aggregate::lower(call, self)?;
            }
            let text = "an aggregate is not allowed here: compute it in WITH or RETURN, and use its name";
            return Err(Error::syntax("InvalidAggregation", text).at(call.span));
        };
        let inner = Scope { variables: before, ..Scope::default() };
        let outer = mem::replace(&mut self.scope, inner);
        let aggregate = Aggregate::lower(call, self)?;
        let before = mem::replace(&mut self.scope, outer).variables;
        let ast::ExprKind::Function(function) = &call.kind else {
            return Err(Error::unsupported("this aggregate"));
        };
        let is = |name| function.name.parts.iter().all(|part| part.kind.text.eq_ignore_ascii_case(name));
        let is_distinct =
            function.quantifier.as_ref().is_some_and(|it| it.kind == ast::SetQuantifier::Distinct);
        let (is_count, ignores_repeats) = (is("count"), is_distinct || is("min") || is("max"));
        let (slot, of) = (self.slot(), aggregate.of);
        aggregates.push(Gathered { slot, aggregate, is_count, ignores_repeats });
        self.scope.place = Place::Group { before, aggregates };
        Ok(Expr::slot(slot, of))
    }

    fn subquery(&mut self, query: &ast::Expr) -> Result<Expr> {
        self.spend(self.scope.variables.len())?;
        syntax::check_depth(self.depth + 1).map_err(|error| error.at(query.span))?;
        let mut variables = self.scope.variables.clone();
        variables.extend(self.scope.locals.iter().map(|(name, slot, of)| (name.clone(), (*slot, *of))));
        let inner = Scope { imported: variables.clone(), variables, ..Scope::default() };
        let outer = mem::replace(&mut self.scope, inner);
        let (tag, resolved) = (self.slot(), self.resolved.len());
        self.depth += 1;
        let (mut operators, gives, of) = self.inner_query(query).map_err(|error| error.at(query.span))?;
        self.depth -= 1;
        repeats::prune(&mut operators, gives == Gives::Exists);
        self.scope = outer;
        let mut reads: Vec<Slot> =
            self.resolved[resolved..].iter().copied().filter(|slot| *slot < tag).collect();
        reads.sort_unstable();
        reads.dedup();
        // A name that is no grouping key would silently be a new variable of the subquery.
        if let Place::Group { before, .. } = &self.scope.place
            && let Some(name) =
                self.plan.names[tag..].iter().flatten().find(|name| before.contains_key(*name))
        {
            return Err(ambiguous(name, query.span));
        }
        self.plan.subqueries.push(Subquery { operators, reads: reads.clone(), tag, gives });
        Ok(Expr::new(Op::Subquery { number: self.plan.subqueries.len() - 1, reads }, of))
    }
}
