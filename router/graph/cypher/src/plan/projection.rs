//! WITH and RETURN: project, group, DISTINCT, ORDER BY, SKIP and LIMIT, WHERE, in this order.

use std::collections::HashSet;
use std::mem;

use open_cypher::ast::{self, ExprKind};
use undb_graph_model::Name;

use super::clauses::Columns;
use super::scope::{Place, Planner, Projected, Variables, name_of};
use super::{Group, Operator, SortKey, Window};
use crate::expr::{self, Expr, Op, Slot};
use crate::syntax::Piece;
use crate::{Error, Result, Type, Value};

struct Item<'q> {
    name: Name,
    /// `None`: a variable that `*` stands for.
    expr: Option<&'q ast::Expr>,
    has_aggregate: bool,
    value: (Slot, Type),
}

impl Window {
    /// The value of SKIP or LIMIT.
    pub fn count(value: &Value) -> Result<usize> {
        let (detail, what) = match value {
            Value::Int(count) if *count >= 0 => return Ok(usize::try_from(*count).unwrap_or(usize::MAX)),
            Value::Int(count) => ("NegativeIntegerArgument", count.to_string()),
            other => ("InvalidArgumentType", other.type_name().to_owned()),
        };
        Err(Error::syntax(detail, format!("SKIP and LIMIT take a non-negative integer, not {what}")))
    }
}

fn bare(mut expr: &ast::Expr) -> &ast::Expr {
    while let ExprKind::Parenthesized(inner) = &expr.kind {
        expr = inner;
    }
    expr
}

/// A variable, or a map projection of a variable, names its column without AS.
fn implied_name(expr: &ast::Expr) -> Option<&ast::Name> {
    let named = if let ExprKind::MapProjection(projection) = &expr.kind { &*projection.base } else { expr };
    if let ExprKind::Variable(name) = &named.kind { Some(name) } else { None }
}

fn is_plain(mut expr: &ast::Expr) -> bool {
    while let ExprKind::Property { expression, .. } = &expr.kind {
        expr = expression;
    }
    matches!(expr.kind, ExprKind::Variable(_))
}

fn project(values: Vec<(Slot, Expr)>, operators: &mut Vec<Operator>) {
    if !values.is_empty() {
        operators.push(Operator::Project(values));
    }
}

impl Planner<'_> {
    pub fn with(&mut self, with: &ast::WithClause, operators: &mut Vec<Operator>) -> Result<()> {
        self.projection(&with.projection, with.where_clause.as_ref(), operators)?;
        for item in &with.projection.items {
            if let ast::ProjectionItemKind::Expression { expression, alias: None } = &item.kind
                && implied_name(expression).is_none()
            {
                let text = "an expression in WITH needs a name: add AS";
                return Err(Error::syntax("NoExpressionAlias", text).at(item.span));
            }
        }
        Ok(())
    }

    pub fn returning(
        &mut self,
        clause: &ast::ProjectionClause,
        operators: &mut Vec<Operator>,
    ) -> Result<Columns> {
        let columns = self.projection(clause, None, operators)?;
        if columns.is_empty() && self.depth == 0 {
            return Err(Error::syntax("NoVariablesInScope", "RETURN * has no variable to return: name one"));
        }
        Ok(columns)
    }

    fn projection(
        &mut self,
        clause: &ast::ProjectionClause,
        condition: Option<&ast::Expr>,
        operators: &mut Vec<Operator>,
    ) -> Result<Columns> {
        self.spend(self.scope.variables.len())?;
        let mut items = self.items(clause)?;
        let is_grouped = items.iter().any(|item| item.has_aggregate);
        let is_distinct =
            clause.quantifier.as_ref().is_some_and(|it| it.kind == ast::SetQuantifier::Distinct);
        self.compute(items.iter_mut().filter(|item| !item.has_aggregate), operators)?;
        if is_grouped {
            self.group(&mut items, operators)?;
        } else if is_distinct {
            operators.push(Operator::Distinct(items.iter().map(|item| item.value.0).collect()));
        }
        let mut after = self.scope.imported.clone();
        after.extend(items.iter().map(|item| (item.name.clone(), item.value)));
        // ORDER BY and WHERE still see the old variables, unless rows were joined: then only what was projected.
        if is_grouped || is_distinct {
            self.scope.variables.clear();
            self.scope.projected = items.iter().filter_map(|item| item.projected(self.piece)).collect();
        }
        self.scope.variables.extend(after.clone());
        if let Some(order) = &clause.order_by {
            self.sort(order, is_grouped, operators)?;
        }
        let condition = condition.map(|condition| expr::lower_predicate(condition, self)).transpose()?;
        self.scope.projected.clear();
        self.scope.variables.clear();
        let skip = self.count(clause.skip.as_ref().or(clause.offset.as_ref()))?;
        let limit = self.count(clause.limit.as_ref())?;
        if skip.is_some() || limit.is_some() {
            operators.push(Operator::Slice(Window { skip, limit }));
        }
        operators.extend(condition.map(Operator::Filter));
        self.scope.variables = after;
        Ok(items.into_iter().map(|item| (item.name, item.value.0)).collect())
    }

    fn items<'q>(&mut self, clause: &'q ast::ProjectionClause) -> Result<Vec<Item<'q>>> {
        let mut items = Vec::new();
        for item in &clause.items {
            let ast::ProjectionItemKind::Expression { expression, alias } = &item.kind else { continue };
            let name = match alias.as_ref().or(implied_name(expression)) {
                Some(name) => name_of(name),
                None => self.piece.written(expression.span).into(),
            };
            let has_aggregate = expr::has_aggregate(expression);
            items.push(Item { name, expr: Some(expression), has_aggregate, value: (0, Type::Any) });
        }
        let mut names = HashSet::new();
        if let Some(item) = items.iter().find(|item| !names.insert(item.name.clone())) {
            let text = format!("two columns are named `{}`: rename one with AS", item.name);
            return Err(Error::syntax("ColumnNameConflict", text));
        }
        if clause.items.iter().any(|item| matches!(item.kind, ast::ProjectionItemKind::Wildcard)) {
            let rest = self.scope.variables.iter().filter(|(name, _)| !names.contains(*name));
            let rest = rest.map(|(name, value)| Item {
                name: name.clone(),
                expr: None,
                has_aggregate: false,
                value: *value,
            });
            items.splice(0..0, rest);
        }
        Ok(items)
    }

    fn compute<'i, 'q: 'i>(
        &mut self,
        items: impl Iterator<Item = &'i mut Item<'q>>,
        operators: &mut Vec<Operator>,
    ) -> Result<()> {
        let mut values = Vec::new();
        for item in items {
            let Some(expr) = item.expr else { continue };
            item.value = self.in_slot(expr, &mut values)?;
            self.name_slot(item.value.0, &item.name);
        }
        project(values, operators);
        Ok(())
    }

    /// A variable stays in its slot under any name.
    fn in_slot(&mut self, expr: &ast::Expr, values: &mut Vec<(Slot, Expr)>) -> Result<(Slot, Type)> {
        self.spend(1)?;
        let value = self.lower(expr)?;
        if let Op::Slot(slot) = value.op {
            return Ok((slot, value.of));
        }
        let (slot, of) = (self.slot(), value.of);
        values.push((slot, value));
        Ok((slot, of))
    }

    fn group(&mut self, items: &mut [Item<'_>], operators: &mut Vec<Operator>) -> Result<()> {
        let keys = || items.iter().filter(|item| !item.has_aggregate);
        let before = mem::take(&mut self.scope.variables);
        let key_slots: Vec<Slot> = keys().map(|item| item.value.0).collect();
        self.spend(before.len() * key_slots.len() / 64)?;
        let is_kept = |name: &Name, slot| key_slots.contains(slot) || self.scope.imported.contains_key(name);
        let kept: Variables = before
            .iter()
            .filter(|(name, (slot, _))| is_kept(name, slot))
            .map(|(name, it)| (name.clone(), *it))
            .collect();
        self.scope.variables = kept;
        self.scope.projected = keys().filter_map(|item| item.projected(self.piece)).collect();
        self.scope.place = Place::Group { before, aggregates: Vec::new() };
        let mut after = Vec::new();
        self.compute(items.iter_mut().filter(|item| item.has_aggregate), &mut after)?;
        if let Place::Group { aggregates, .. } = mem::take(&mut self.scope.place) {
            operators.push(Operator::Group(Group { keys: key_slots, aggregates }));
        }
        operators.extend(after);
        Ok(())
    }

    fn sort(&mut self, order: &ast::OrderBy, is_grouped: bool, operators: &mut Vec<Operator>) -> Result<()> {
        let (mut keys, mut values) = (Vec::new(), Vec::new());
        for item in &order.items {
            if item.nulls.is_some() {
                return Err(Error::unsupported("NULLS FIRST or LAST").at(item.span));
            }
            if is_grouped && expr::has_aggregate(&item.expression) {
                self.scope.place = Place::SortedGroup;
            }
            let (slot, _) = self.in_slot(&item.expression, &mut values)?;
            self.scope.place = Place::Row;
            let is_descending =
                item.direction.as_ref().is_some_and(|it| it.kind == ast::SortDirection::Descending);
            keys.push(SortKey { slot, is_descending });
        }
        project(values, operators);
        operators.push(Operator::Sort(keys));
        Ok(())
    }

    fn count(&mut self, expr: Option<&ast::Expr>) -> Result<Option<Expr>> {
        let Some(expr) = expr else { return Ok(None) };
        self.scope.place = Place::Constant;
        let count = self.lower(expr)?;
        self.scope.place = Place::Row;
        if let Op::Constant(value) = &count.op {
            Window::count(value).map_err(|error| error.at(expr.span))?;
        }
        Ok(Some(count))
    }
}

impl Item<'_> {
    fn projected(&self, piece: &Piece<'_>) -> Option<(String, Projected)> {
        let expr = bare(self.expr?);
        let is_plain = self.has_aggregate || is_plain(expr) || matches!(expr.kind, ExprKind::Literal(_));
        Some((
            piece.spelling(expr.span),
            Projected { value: Expr::slot(self.value.0, self.value.1), is_plain },
        ))
    }
}
