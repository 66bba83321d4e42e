//! CREATE, MERGE, SET, REMOVE and DELETE.

use open_cypher::ast::{self, ClauseKind, ExprKind, RemoveItemKind, SetItemKind};
use undb_graph_model::{Direction, Name};

use super::pattern::{self, Part, Relationship};
use super::scope::{Planner, already_bound, name_of};
use super::{Assignment, Change, Make, Merge, Tagged, Write};
use crate::expr::{self, Expr, Labels, Op, Scope as _, Slot};
use crate::syntax::{map_and_condition, unexpected};
use crate::{Error, Result, Type, Value};

/// `:A:B`
fn labels(syntax: &ast::LabelExpression) -> Result<Vec<Name>> {
    let (mut left, mut labels) = (vec![expr::lower_labels(syntax)?], Vec::new());
    while let Some(next) = left.pop() {
        match next {
            Labels::Name(name) => labels.push(name),
            Labels::All(more) => left.extend(more),
            _ => {
                return Err(
                    unexpected("labels to write must be listed one by one, as in :A:B").at(syntax.span)
                );
            }
        }
    }
    labels.sort();
    labels.dedup();
    Ok(labels)
}

fn edge_type(relationship: &Relationship<'_>) -> Result<Name> {
    let refuse = |detail, text| Err(Error::syntax(detail, text).at(relationship.syntax.direction.span));
    if let (Some(_), Some(name)) = (relationship.given, &relationship.syntax.variable) {
        return Err(already_bound(name));
    }
    match &pattern::types(relationship.syntax)?[..] {
        _ if relationship.length.is_some() => {
            refuse("CreatingVarLength", "a new relationship cannot have a variable length")
        }
        [only] => Ok(only.clone()),
        _ => {
            refuse("NoSingleRelationshipType", "a new relationship needs exactly one type, as in -[:KNOWS]->")
        }
    }
}

impl Planner<'_> {
    pub fn write(&mut self, clause: &ClauseKind) -> Result<Write> {
        Ok(match clause {
            ClauseKind::Create(it) => Write::Create(self.create(&it.pattern)?),
            ClauseKind::Merge(it) => Write::Merge(self.merge(it)?),
            ClauseKind::Set(it) => {
                Write::Set(it.items.iter().map(|item| self.set(item)).collect::<Result<_>>()?)
            }
            ClauseKind::Remove(it) => {
                Write::Set(it.items.iter().map(|it| self.remove(it)).collect::<Result<_>>()?)
            }
            ClauseKind::Delete(it) => Write::Delete {
                targets: it.expressions.iter().map(|target| self.doomed(target)).collect::<Result<_>>()?,
                detaches: it.mode.kind == ast::DeleteMode::Detach,
            },
            _ => return Err(Error::unsupported("this clause")),
        })
    }

    fn create(&mut self, pattern: &ast::Pattern) -> Result<Vec<Make>> {
        let mut makes = Vec::new();
        for syntax in &pattern.parts {
            let part = self.part(syntax, Slot::MAX)?;
            makes.extend(self.makes(&part)?);
            if let Some(it) = part.relationships.iter().find(|it| it.direction == Direction::Both) {
                let text = "a new relationship needs one direction: write -> or <-";
                return Err(Error::syntax("RequiresDirectedRelationship", text).at(it.syntax.direction.span));
            }
        }
        Ok(makes)
    }

    fn makes(&mut self, part: &Part<'_>) -> Result<Vec<Make>> {
        let has_where = part
            .nodes
            .iter()
            .any(|it| map_and_condition(&it.syntax.properties, &it.syntax.where_clause).1.is_some())
            || part.relationships.iter().any(|it| it.syntax.where_clause.is_some());
        if has_where || part.shortest.is_some() {
            return Err(unexpected("a pattern to write cannot contain WHERE or shortestPath"));
        }
        let mut makes = Vec::new();
        for node in &part.nodes {
            let ast::NodePattern { variable, labels: names, properties, .. } = node.syntax;
            if node.is_new {
                let labels = names.as_ref().map(labels).transpose()?.unwrap_or_default();
                let properties = properties.as_ref().map(|it| self.lower(it)).transpose()?;
                makes.push(Make::Vertex { slot: node.slot, labels, properties });
            } else if let Some(name) = variable
                && (names.is_some() || properties.is_some() || part.relationships.is_empty())
            {
                return Err(already_bound(name));
            }
        }
        for (it, ends) in part.relationships.iter().zip(part.nodes.windows(2)) {
            let (from, to) = if it.direction == Direction::In { (1, 0) } else { (0, 1) };
            let (from, to, edge_type) = (ends[from].slot, ends[to].slot, edge_type(it)?);
            let properties = it.syntax.properties.as_ref().map(|it| self.lower(it)).transpose()?;
            makes.push(Make::Edge { slot: it.slot, from, to, edge_type, properties });
        }
        makes.extend(part.path.clone().map(Make::Path));
        Ok(makes)
    }

    fn merge(&mut self, merge: &ast::MergeClause) -> Result<Merge> {
        let tag = self.slot();
        let parts = [self.part(&merge.pattern, tag)?];
        let makes = self.makes(&parts[0])?;
        let find = Tagged { tag, operators: self.solve(&parts, tag, None)? };
        let [Part { nodes, relationships, .. }] = &parts;
        let given: Vec<Slot> = nodes.iter().map(|node| node.slot).filter(|slot| *slot < tag).collect();
        let is_undirected = relationships.iter().any(|it| it.direction == Direction::Both);
        let is_keyed = relationships.len() <= 1 && !(is_undirected && given.is_empty());
        let mut watched = Vec::new();
        let maps = nodes
            .iter()
            .map(|it| &it.syntax.properties)
            .chain(relationships.iter().map(|it| &it.syntax.properties));
        for map in maps.flatten() {
            if let ExprKind::Map(entries) = &map.kind {
                watched.extend(entries.iter().map(|entry| name_of(&entry.key)));
            }
        }
        for names in nodes.iter().flat_map(|node| &node.syntax.labels) {
            watched.extend(labels(names)?);
        }
        let (mut on_create, mut on_match) = (Vec::new(), Vec::new());
        for action in &merge.actions {
            let list =
                if action.trigger.kind == ast::MergeTrigger::Create { &mut on_create } else { &mut on_match };
            for item in &action.set.items {
                list.push(self.set(item)?);
            }
        }
        Ok(Merge { find, makes, given, is_undirected, is_keyed, watched, on_create, on_match })
    }

    fn set(&mut self, item: &ast::SetItem) -> Result<Assignment> {
        let (target, change) = match &item.kind {
            SetItemKind::Property { target, value } => {
                let value = self.lower(value)?;
                return self.property(target, value);
            }
            SetItemKind::ReplaceProperties { target, value } => (target, Change::Replace(self.lower(value)?)),
            SetItemKind::MergeProperties { target, value } => (target, Change::Add(self.lower(value)?)),
            SetItemKind::Labels { target, labels: names } => (target, Change::Labels(labels(names)?, true)),
            _ => return Err(Error::unsupported("this item of SET").at(item.span)),
        };
        let (slot, of) = self.variable(target)?;
        Ok(Assignment { target: Expr::slot(slot, of), change })
    }

    fn remove(&mut self, item: &ast::RemoveItem) -> Result<Assignment> {
        match &item.kind {
            RemoveItemKind::Property(target) => self.property(target, Expr::constant(Value::Null)),
            RemoveItemKind::Labels { target, labels: names } => {
                let (slot, of) = self.variable(target)?;
                Ok(Assignment { target: Expr::slot(slot, of), change: Change::Labels(labels(names)?, false) })
            }
            _ => Err(Error::unsupported("this item of REMOVE").at(item.span)),
        }
    }

    fn property(&mut self, target: &ast::Expr, value: Expr) -> Result<Assignment> {
        if let ExprKind::Index { expression, index } = &target.kind {
            let change = match self.lower(index)? {
                Expr { op: Op::Constant(Value::Text(key)), .. } => Change::Property(key, value),
                key => Change::Add(expr::ENTRY.applied(vec![key, value])?),
            };
            return Ok(Assignment { target: self.lower(expression)?, change });
        }
        let ExprKind::Property { expression, key } = &target.kind else {
            return Err(unexpected("a property is expected here, as in n.name").at(target.span));
        };
        Ok(Assignment { target: self.lower(expression)?, change: Change::Property(name_of(key), value) })
    }

    fn doomed(&mut self, target: &ast::Expr) -> Result<Expr> {
        if let ExprKind::Is { predicate: ast::IsPredicate::Label(_), .. } = &target.kind {
            return Err(Error::syntax("InvalidDelete", "DELETE takes no label: use REMOVE").at(target.span));
        }
        let value = self.lower(target)?;
        if ![Type::Vertex, Type::Edge, Type::Path].into_iter().any(|of| value.of.may_be(of)) {
            let text = "DELETE takes a node, a relationship or a path";
            return Err(Error::syntax("InvalidArgumentType", text).at(target.span));
        }
        Ok(value)
    }
}
