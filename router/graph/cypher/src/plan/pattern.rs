//! Reads a pattern: declares its variables, and turns all that it asks of its elements into conditions.

use std::collections::BTreeSet;

use open_cypher::ast::{self, PathFactorKind, QuantifierKind, RelationshipDirection};
use undb_graph_model::{Direction, Name};

use super::order::{self, Link, Puzzle};
use super::scope::{Planner, name_of};
use super::{Length, Operator, PathOf};
use crate::expr::{self, Binary, Expr, Labels, Op, Scope as _, Slot};
use crate::syntax::{map_and_condition, unexpected};
use crate::{Error, Item, Result, Type};

/// Of one MATCH or MERGE: to order them takes time with their cube.
const ELEMENTS_MAX: usize = 256;

/// One path of a pattern. It has one node more than relationships.
pub struct Part<'q> {
    pub nodes: Vec<Node<'q>>,
    pub relationships: Vec<Relationship<'q>>,
    pub path: Option<PathOf>,
    /// Of shortestPath: whether all are wanted.
    pub shortest: Option<bool>,
}

pub struct Node<'q> {
    pub syntax: &'q ast::NodePattern,
    pub slot: Slot,
    /// Its variable is declared here.
    pub is_new: bool,
}

pub struct Relationship<'q> {
    pub syntax: &'q ast::RelationshipPattern,
    pub slot: Slot,
    /// Where its variable is, if that was declared before. What is found in `slot` must equal it.
    pub given: Option<Slot>,
    pub direction: Direction,
    pub length: Option<Length>,
}

fn boolean(op: Op) -> Expr {
    Expr::new(op, Type::Bool)
}

fn equal(left: Expr, right: Expr) -> Expr {
    boolean(Op::Binary(Binary::Equal, Box::new(left), Box::new(right)))
}

fn has(element: &Expr, (name, value): (Name, Expr)) -> Expr {
    equal(Expr::new(Op::Property(Box::new(element.clone()), name), Type::Any), value)
}

/// `:A|B`. Empty: any type.
pub fn types(syntax: &ast::RelationshipPattern) -> Result<Vec<Name>> {
    let Some(labels) = &syntax.labels else { return Ok(Vec::new()) };
    let (mut left, mut types) = (vec![expr::lower_labels(labels)?], BTreeSet::new());
    while let Some(next) = left.pop() {
        match next {
            Labels::Name(name) => drop(types.insert(name)),
            Labels::OneOf(more) => left.extend(more),
            _ => return Err(Error::unsupported("an expression of types other than :A|B").at(labels.span)),
        }
    }
    Ok(types.into_iter().collect())
}

fn length(syntax: &ast::RelationshipPattern) -> Result<Option<Length>> {
    let (quantifier, least) = match (&syntax.legacy_quantifier, &syntax.graph_quantifier) {
        (None, None) => return Ok(None),
        (Some(quantifier), None) => (quantifier, 1),
        (None, Some(quantifier)) => (quantifier, 0),
        (Some(_), Some(second)) => {
            return Err(unexpected("a relationship can have only one length").at(second.span));
        }
    };
    let number = |text: &String| {
        text.replace('_', "")
            .parse()
            .map_err(|_| unexpected(format!("{text} is not a valid length")).at(quantifier.span))
    };
    let (min, max) = match &quantifier.kind {
        QuantifierKind::ZeroOrMore => (least, usize::MAX),
        QuantifierKind::OneOrMore => (1, usize::MAX),
        QuantifierKind::Optional => (0, 1),
        QuantifierKind::Fixed(count) => (number(count)?, number(count)?),
        QuantifierKind::Range { lower, upper } => {
            (lower.as_ref().map_or(Ok(least), number)?, upper.as_ref().map_or(Ok(usize::MAX), number)?)
        }
        _ => return Err(Error::unsupported("this length").at(quantifier.span)),
    };
    Ok(Some(Length { min, max }))
}

/// Without the parentheses or shortestPath() around all of them.
fn factors(mut path: &ast::PathPattern) -> (&[ast::PathFactor], Option<bool>) {
    let mut shortest = None;
    loop {
        match path.kind.factors.first().map(|factor| &factor.kind).filter(|_| path.kind.factors.len() == 1) {
            Some(PathFactorKind::Parenthesized { pattern, where_clause: None, quantifier: None }) => {
                path = pattern
            }
            Some(PathFactorKind::LegacyShortest { all, pattern }) => (path, shortest) = (pattern, Some(*all)),
            _ => return (&path.kind.factors, shortest),
        }
    }
}

impl Planner<'_> {
    /// The operators that add every match of a pattern to a row.
    pub fn matching(
        &mut self,
        parts: &[ast::PatternPart],
        condition: Option<&ast::Expr>,
    ) -> Result<Vec<Operator>> {
        let first = self.slot();
        let parts = parts.iter().map(|part| self.part(part, first)).collect::<Result<Vec<_>>>()?;
        self.solve(&parts, first, condition)
    }

    /// A pattern that is a predicate declares nothing.
    pub fn require_declared(&mut self, pattern: &ast::Pattern) -> Result<()> {
        for factor in pattern.parts.iter().flat_map(|part| factors(&part.kind.path).0) {
            if let PathFactorKind::Node(ast::NodePattern { variable: Some(name), .. })
            | PathFactorKind::Relationship(ast::RelationshipPattern { variable: Some(name), .. }) =
                &factor.kind
            {
                self.variable(name)?;
            }
        }
        Ok(())
    }

    /// The slots from `first` on are of this clause.
    pub fn part<'q>(&mut self, syntax: &'q ast::PatternPart, first: Slot) -> Result<Part<'q>> {
        self.spend(1)?;
        if syntax.kind.selector.is_some() {
            return Err(Error::unsupported("a path selector other than shortestPath()").at(syntax.span));
        }
        let (factors, shortest) = factors(&syntax.kind.path);
        let mut part = Part { nodes: Vec::new(), relationships: Vec::new(), path: None, shortest };
        for (at, factor) in factors.iter().enumerate() {
            match &factor.kind {
                PathFactorKind::Node(node) if at % 2 == 0 => part.nodes.push(self.node(node)?),
                PathFactorKind::Relationship(it) if at % 2 == 1 && at + 1 < factors.len() => {
                    part.relationships.push(self.relationship(it, first)?);
                }
                PathFactorKind::Node(_) | PathFactorKind::Relationship(_) => {
                    return Err(unexpected("a relationship must be between two nodes").at(factor.span));
                }
                _ => return Err(Error::unsupported("a quantified or nested path pattern").at(factor.span)),
            }
        }
        if let Some(name) = &syntax.kind.binding {
            let edges = part.relationships.iter().map(|it| it.slot).collect();
            part.path =
                Some(PathOf { slot: self.declare(name, Type::Path)?, start: part.nodes[0].slot, edges });
        }
        let is_searchable = matches!(&part.relationships[..], [it] if it.length.is_none_or(|it| it.min <= 1));
        if shortest.is_some() && !is_searchable {
            let text = "a shortest path must have one relationship whose length starts at 0 or 1, as in \
                        (a)-[*..5]-(b)";
            return Err(unexpected(text).at(syntax.span));
        }
        Ok(part)
    }

    fn node<'q>(&mut self, syntax: &'q ast::NodePattern) -> Result<Node<'q>> {
        let given = self.given(syntax.variable.as_ref(), Type::Vertex)?;
        let slot = match (given, &syntax.variable) {
            (Some(slot), _) => slot,
            (None, Some(name)) => self.declare(name, Type::Vertex)?,
            (None, None) => self.slot(),
        };
        Ok(Node { syntax, slot, is_new: given.is_none() })
    }

    fn relationship<'q>(
        &mut self,
        syntax: &'q ast::RelationshipPattern,
        first: Slot,
    ) -> Result<Relationship<'q>> {
        let length = length(syntax)?;
        let of = if length.is_some() { Type::List(Item::Edge) } else { Type::Edge };
        let given = self.given(syntax.variable.as_ref(), of)?;
        let slot = match (given, &syntax.variable) {
            (Some(slot), Some(name)) if slot >= first => {
                let text = format!(
                    "a relationship can occur only once in a pattern, but `{}` occurs twice",
                    name.kind.text
                );
                return Err(Error::syntax("RelationshipUniquenessViolation", text).at(name.span));
            }
            (None, Some(name)) => self.declare(name, of)?,
            _ => self.slot(),
        };
        let direction = match syntax.direction.kind {
            RelationshipDirection::Right => Direction::Out,
            RelationshipDirection::Left => Direction::In,
            _ => Direction::Both,
        };
        Ok(Relationship { syntax, slot, given, direction, length })
    }

    fn given(&mut self, name: Option<&ast::Name>, wanted: Type) -> Result<Option<Slot>> {
        let Some(name) = name else { return Ok(None) };
        match self.find(&name.kind.text) {
            Some((_, of)) if !of.may_be(wanted) => {
                let text =
                    format!("`{}` is {of:?}, but is used as {wanted:?}: rename one of them", name.kind.text);
                Err(Error::syntax("VariableTypeConflict", text).at(name.span))
            }
            found => Ok(found.map(|(slot, _)| slot)),
        }
    }

    pub fn solve(
        &mut self,
        parts: &[Part<'_>],
        first: Slot,
        condition: Option<&ast::Expr>,
    ) -> Result<Vec<Operator>> {
        if parts.iter().map(|part| part.nodes.len() + part.relationships.len()).sum::<usize>() > ELEMENTS_MAX
        {
            let text = format!("a pattern has more than {ELEMENTS_MAX} elements: split it");
            return Err(Error::syntax("QueryTooLarge", text));
        }
        let mut puzzle = Puzzle::default();
        for part in parts {
            for node in &part.nodes {
                self.node_conditions(node, &mut puzzle)?;
            }
            if let [node] = &part.nodes[..]
                && !node.is_new
            {
                let is_null = boolean(Op::IsNull(Box::new(Expr::slot(node.slot, Type::Vertex))));
                puzzle.require(boolean(Op::Not(Box::new(is_null))));
            }
            for at in 0..part.relationships.len() {
                let link = self.link(part, at, first, &mut puzzle)?;
                puzzle.links.push(link);
            }
            puzzle.paths.extend(part.path.clone());
        }
        if let Some(condition) = condition {
            puzzle.require(expr::lower_predicate(condition, self)?);
        }
        self.spend(puzzle.steps())?;
        Ok(order::solve(puzzle, &mut self.plan.starts))
    }

    fn node_conditions(&mut self, node: &Node<'_>, puzzle: &mut Puzzle) -> Result<()> {
        let vertex = Expr::slot(node.slot, Type::Vertex);
        puzzle.nodes.extend(node.is_new.then_some(node.slot));
        if let Some(labels) = &node.syntax.labels {
            puzzle.require(boolean(Op::HasLabels(Box::new(vertex.clone()), expr::lower_labels(labels)?)));
        }
        let (map, condition) = map_and_condition(&node.syntax.properties, &node.syntax.where_clause);
        for entry in self.entries(map)? {
            puzzle.require(has(&vertex, entry));
        }
        if let Some(condition) = condition {
            puzzle.require(expr::lower_predicate(condition, self)?);
        }
        Ok(())
    }

    fn link(&mut self, part: &Part<'_>, at: usize, first: Slot, puzzle: &mut Puzzle) -> Result<Link> {
        let Relationship { syntax, slot, given, direction, length } = part.relationships[at];
        if length.is_none() && part.shortest.is_some() {
            return Err(unexpected("a shortest path needs a variable length: add *"));
        }
        let edge = Expr::slot(slot, if length.is_some() { Type::List(Item::Edge) } else { Type::Edge });
        let (map, condition) = map_and_condition(&syntax.properties, &syntax.where_clause);
        let mut each = self.entries(map)?;
        if length.is_none() {
            each.drain(..).for_each(|entry| puzzle.require(has(&edge, entry)));
        }
        let looks_within =
            each.iter().any(|(_, value)| value.slots().last().is_some_and(|slot| *slot >= first));
        if looks_within || length.is_some() && syntax.where_clause.is_some() {
            let what = "within a relationship of variable length, WHERE or a variable of the same pattern";
            return Err(Error::unsupported(what).at(syntax.direction.span));
        }
        if let Some(condition) = condition {
            puzzle.require(expr::lower_predicate(condition, self)?);
        }
        if let Some(given) = given {
            puzzle.require(equal(edge.clone(), Expr::slot(given, edge.of)));
        }
        Ok(Link {
            ends: [part.nodes[at].slot, part.nodes[at + 1].slot],
            slot,
            given: given.filter(|_| length.is_none()),
            is_named: syntax.variable.is_some() || part.path.is_some(),
            direction,
            types: types(syntax)?,
            length,
            each,
            shortest: part.shortest,
        })
    }

    fn entries(&mut self, properties: Option<&ast::Expr>) -> Result<Vec<(Name, Expr)>> {
        let Some(properties) = properties else { return Ok(Vec::new()) };
        let ast::ExprKind::Map(entries) = &properties.kind else {
            let text = "MATCH and MERGE cannot take all properties from a parameter: write {key: $map.key}";
            return Err(Error::syntax("InvalidParameterUse", text).at(properties.span));
        };
        entries.iter().map(|entry| Ok((name_of(&entry.key), self.lower(&entry.value)?))).collect()
    }
}
