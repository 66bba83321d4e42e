//! CREATE, SET, REMOVE and DELETE. Each first fetches what all rows need, and then goes row by row, so that a row sees
//! what the rows before it wrote. A change goes both into the transaction and into what the statement knows.

use std::collections::BTreeMap;
use std::sync::Arc;

use undb_graph_model::{self as model, Direction, Edge, EdgeChange, EdgeId, Fields, Graph, Name, Properties};
use undb_graph_model::{Step, Vertex, VertexChange, VertexId};

use super::context::{Context, Wants};
use super::elements::{self, Element, State, Table};
use super::row::{self, BATCH_ROWS, Row};
use crate::expr::{Expr, Op, Slot};
use crate::plan::{Assignment, Change, Make, Write, widen};
use crate::{Counters, Error, Kind, Result, Value};

/// A null removes.
type Entries = BTreeMap<Name, model::Value>;

#[derive(Default)]
pub struct Writer {
    pub counters: Counters,
    /// Deleted without DETACH. A later clause may still delete their edges.
    doomed: Vec<VertexId>,
    /// The labels and properties that the MERGE at work looks at, and whether one may have changed.
    pub watched: Vec<Name>,
    pub is_disturbed: bool,
}

impl Writer {
    pub async fn write<'r>(
        &mut self,
        write: &'r Write,
        mut rows: Vec<Row>,
        cx: &mut Context<'r>,
    ) -> Result<Vec<Row>> {
        cx.has_written = true;
        match write {
            Write::Create(makes) => {
                cx.warm(&makes.iter().filter_map(Make::properties).collect::<Vec<_>>(), &rows).await?;
                for row in &mut rows {
                    self.create(makes, row, cx).await?;
                }
            }
            Write::Set(assignments) => {
                self.warm(assignments, &rows, cx).await?;
                for row in &rows {
                    self.assign(assignments, row, cx).await?;
                }
            }
            Write::Merge(merge) => rows = self.merge(merge, rows, cx).await?,
            Write::Delete { targets, detaches } => {
                let vertices = self.delete(&targets.iter().collect::<Vec<_>>(), &rows, cx).await?;
                if *detaches { self.detach(&vertices, cx).await? } else { self.doomed.extend(vertices) }
            }
        }
        cx.charge_writes()?;
        cx.answers.clear();
        Ok(rows)
    }

    /// At the end of the statement.
    pub async fn finish(&self, cx: &mut Context<'_>) -> Result<()> {
        let step = Step { direction: Direction::Both, limit: Some(1), ..Step::default() };
        for ids in self.doomed.chunks(BATCH_ROWS) {
            let edges = cx.graph.edges(ids, &step).await?;
            if let Some((id, _)) = ids.iter().zip(edges).find(|(_, edges)| !edges.is_empty()) {
                let text =
                    format!("the node {} still has relationships: use DETACH DELETE", Value::from_id(id));
                return Err(Error::new(Kind::ConstraintVerification, "DeleteConnectedNode", text));
            }
        }
        Ok(())
    }

    pub async fn create(&mut self, makes: &[Make], row: &mut Row, cx: &mut Context<'_>) -> Result<()> {
        let width = row.len();
        for make in makes {
            let mut properties = Fields::new();
            if let Some(expr) = make.properties() {
                properties = entries(&cx.value(expr, row).await?, cx).await?;
                properties.retain(|_, value| *value != model::Value::Null);
            }
            self.counters.properties_set += properties.len() as u64;
            let bytes = model::fields_bytes(&properties);
            let more = match make {
                Make::Vertex { slot, labels, .. } => {
                    let id = VertexId::Int(cx.graph.fresh_id().await?);
                    let vertex = Vertex { id, labels: labels.iter().cloned().collect(), properties };
                    self.put_vertex(Arc::new(vertex), *slot, row, cx)?
                }
                Make::Edge { slot, from, to, edge_type, .. } => {
                    let (from, to) = (end(row, *from, cx)?, end(row, *to, cx)?);
                    let id =
                        EdgeId { from, edge_type: edge_type.clone(), rank: cx.graph.fresh_id().await?, to };
                    self.put_edge(Arc::new(Edge { id, properties }), *slot, row, cx)?
                }
                Make::Path(path) => row::add_path(row, path),
            };
            cx.charge(bytes + more)?;
            cx.charge_writes()?;
            cx.tick(4).await?;
        }
        cx.charge((row.len() - width) * size_of::<Value>())
    }

    fn put_vertex(
        &mut self,
        vertex: Arc<Vertex>,
        slot: Slot,
        row: &mut Row,
        cx: &mut Context<'_>,
    ) -> Result<usize> {
        let (labels, properties) = (vertex.labels.iter().cloned().collect(), vertex.properties.clone());
        cx.graph
            .transaction()
            .change_vertex(vertex.id.clone(), VertexChange::Put { labels, properties, is_new: true })?;
        self.counters.nodes_created += 1;
        self.counters.labels_added += vertex.labels.len() as u64;
        row::set(row, slot, Value::Vertex(vertex.clone()));
        Ok(cx.elements.vertices.learn(&vertex, &Properties::All))
    }

    fn put_edge(
        &mut self,
        edge: Arc<Edge>,
        slot: Slot,
        row: &mut Row,
        cx: &mut Context<'_>,
    ) -> Result<usize> {
        let change = EdgeChange::Put { properties: edge.properties.clone(), is_new: true };
        cx.graph.transaction().change_edge(edge.id.clone(), change)?;
        self.counters.relationships_created += 1;
        row::set(row, slot, Value::Edge(edge.clone()));
        Ok(cx.elements.edges.learn(&edge, &Properties::All))
    }

    pub async fn warm(&self, assignments: &[Assignment], rows: &[Row], cx: &mut Context<'_>) -> Result<()> {
        let exprs = assignments.iter().flat_map(|it| it.change.value().into_iter().chain([&it.target]));
        cx.warm(&exprs.collect::<Vec<_>>(), rows).await?;
        for rows in rows.chunks(BATCH_ROWS) {
            let mut wants = Wants::default();
            for Assignment { target, change } in assignments {
                let Op::Slot(slot) = &target.op else { continue };
                for row in rows {
                    let element = row::get(row, *slot);
                    if let Some(properties) = self.reads(change, element) {
                        want(element, &properties, &mut wants, cx);
                    }
                }
                cx.tick(rows.len()).await?;
            }
            cx.fetch(wants).await?;
        }
        Ok(())
    }

    fn reads(&self, change: &Change, target: &Value) -> Option<Properties> {
        match change {
            // To see that a change which names the key of MERGE leaves it as it is.
            Change::Add(_) if !self.watched.is_empty() => Some(Properties::Named(self.watched.clone())),
            Change::Property(name, _) if self.watched.contains(name) => {
                Some(Properties::Named(vec![name.clone()]))
            }
            // The change of a vertex that is not there would be lost.
            _ => change.reads().or_else(|| matches!(target, Value::Vertex(_)).then_some(Properties::None)),
        }
    }

    pub async fn assign(
        &mut self,
        assignments: &[Assignment],
        row: &Row,
        cx: &mut Context<'_>,
    ) -> Result<()> {
        for Assignment { target, change } in assignments {
            let target = cx.value(target, row).await?;
            if target.is_null() {
                continue;
            }
            if let Some(properties) = self.reads(change, &target) {
                let mut wants = Wants::default();
                want(&target, &properties, &mut wants, cx);
                cx.fetch(wants).await?;
            }
            if let Value::Vertex(vertex) = &target
                && cx.elements.vertices.is(&vertex.id, State::Missing)
            {
                return Err(elements::missing(&vertex.id));
            }
            let mut changes = match change {
                Change::Labels(labels, is_added) => {
                    self.label(&target, labels.iter().map(|label| (label.clone(), *is_added)).collect(), cx)?;
                    continue;
                }
                Change::Property(name, value) => {
                    [(name.clone(), cx.value(value, row).await?.to_property()?)].into()
                }
                Change::Replace(map) | Change::Add(map) => entries(&cx.value(map, row).await?, cx).await?,
            };
            if matches!(change, Change::Replace(_)) {
                for name in known_fields(&target, cx).into_iter().flat_map(Fields::keys) {
                    changes.entry(name.clone()).or_insert(model::Value::Null);
                }
            }
            cx.tick(model::fields_bytes(&changes) / 256).await?;
            self.update(&target, changes, cx)?;
            cx.charge_writes()?;
        }
        Ok(())
    }

    fn label(&mut self, target: &Value, labels: BTreeMap<Name, bool>, cx: &mut Context<'_>) -> Result<()> {
        let Value::Vertex(vertex) = target else {
            return Err(Error::wrong_type(format!("only a node has labels, not {}", target.type_name())));
        };
        let known = cx.elements.vertices.get_mut(&vertex.id).filter(|known| known.state != State::Deleted);
        let has = &mut Arc::make_mut(&mut known.ok_or_else(elements::deleted)?.element).labels;
        for (label, is_added) in &labels {
            let is_changed = if *is_added { has.insert(label.clone()) } else { has.remove(label) };
            let counter =
                if *is_added { &mut self.counters.labels_added } else { &mut self.counters.labels_removed };
            *counter += u64::from(is_changed);
            self.is_disturbed |= is_changed && self.watched.contains(label);
        }
        let change = VertexChange::Update { labels, properties: Entries::new() };
        Ok(cx.graph.transaction().change_vertex(vertex.id.clone(), change)?)
    }

    fn update(&mut self, target: &Value, properties: Entries, cx: &mut Context<'_>) -> Result<()> {
        match target {
            Value::Vertex(vertex) => {
                self.note(&mut cx.elements.vertices, &vertex.id, &properties)?;
                let change = VertexChange::Update { labels: BTreeMap::new(), properties };
                Ok(cx.graph.transaction().change_vertex(vertex.id.clone(), change)?)
            }
            Value::Edge(edge) => {
                self.note(&mut cx.elements.edges, &edge.id, &properties)?;
                Ok(cx.graph.transaction().change_edge(edge.id.clone(), EdgeChange::Update { properties })?)
            }
            other => Err(Error::wrong_type(format!(
                "SET needs a node or a relationship, not {}",
                other.type_name()
            ))),
        }
    }

    /// Counts the changes, and brings what is known of the element up to date.
    fn note<T: Element>(&mut self, table: &mut Table<T>, id: &T::Id, changes: &Entries) -> Result<()> {
        if table.is(id, State::Deleted) {
            return Err(elements::deleted());
        }
        for (name, value) in changes {
            let before = table.get_mut(id).and_then(|known| {
                let (was_known, fields) = (known.has(name), Arc::make_mut(&mut known.element).fields());
                let before = match value {
                    model::Value::Null => fields.remove(name),
                    _ => fields.insert(name.clone(), value.clone()),
                };
                widen(&mut known.properties, &Properties::Named(vec![name.clone()]));
                was_known.then(|| before.unwrap_or(model::Value::Null))
            });
            let is_same = before.as_ref() == Some(value);
            self.counters.properties_set += u64::from(!(is_same && *value == model::Value::Null));
            self.is_disturbed |= !is_same && self.watched.contains(name);
        }
        Ok(())
    }

    /// Gives the vertices. All targets are evaluated first, since a deleted element cannot be looked at.
    async fn delete(
        &mut self,
        targets: &[&Expr],
        rows: &[Row],
        cx: &mut Context<'_>,
    ) -> Result<Vec<VertexId>> {
        let (mut vertices, mut edges) = (BTreeMap::new(), BTreeMap::new());
        for rows in rows.chunks(BATCH_ROWS) {
            for target in cx.evaluate(targets, rows).await? {
                let (more_vertices, more_edges) = match &target {
                    Value::Null => continue,
                    Value::Vertex(vertex) => (std::slice::from_ref(vertex), &[][..]),
                    Value::Edge(edge) => (&[][..], std::slice::from_ref(edge)),
                    Value::Path(path) => (&path.vertices[..], &path.edges[..]),
                    other => {
                        let text = format!(
                            "DELETE takes a node, a relationship or a path, not {}",
                            other.type_name()
                        );
                        return Err(Error::wrong_type(text));
                    }
                };
                vertices.extend(more_vertices.iter().map(|it| (it.id.clone(), it.clone())));
                edges.extend(more_edges.iter().map(|it| (it.id.clone(), it.clone())));
                cx.tick(more_edges.len()).await?;
            }
        }
        self.delete_edges(edges.into_values().collect(), cx).await?;
        vertices.retain(|_, vertex| cx.elements.vertices.mark(vertex, State::Deleted));
        cx.charge(vertices.len() * row::ELEMENT_BYTES)?;
        for id in vertices.keys() {
            cx.graph.transaction().change_vertex(id.clone(), VertexChange::Delete)?;
            self.counters.nodes_deleted += 1;
            cx.tick(1).await?;
        }
        Ok(vertices.into_keys().collect())
    }

    async fn detach(&mut self, vertices: &[VertexId], cx: &mut Context<'_>) -> Result<()> {
        let step = Step { direction: Direction::Both, ..Step::default() };
        for ids in vertices.chunks(BATCH_ROWS) {
            let edges = cx.graph.edges(ids, &step).await?.into_iter().flatten().map(Arc::new).collect();
            self.delete_edges(edges, cx).await?;
        }
        Ok(())
    }

    async fn delete_edges(&mut self, edges: Vec<Arc<Edge>>, cx: &mut Context<'_>) -> Result<()> {
        cx.charge(edges.len() * row::ELEMENT_BYTES)?;
        for edge in edges {
            if cx.elements.edges.mark(&edge, State::Deleted) {
                cx.graph.transaction().change_edge(edge.id.clone(), EdgeChange::Delete)?;
                self.counters.relationships_deleted += 1;
            }
            cx.tick(1).await?;
        }
        Ok(())
    }
}

fn end(row: &Row, slot: Slot, cx: &Context<'_>) -> Result<VertexId> {
    match row::vertex_id(row, slot)? {
        Some(id) if cx.elements.vertices.is(id, State::Deleted) => Err(elements::deleted()),
        Some(id) => Ok(id.clone()),
        None => {
            let text = "an end of a new relationship is null: leave out such rows with WHERE ... IS NOT NULL";
            Err(Error::new(Kind::Semantic, "MissingNode", text))
        }
    }
}

fn want(element: &Value, properties: &Properties, wants: &mut Wants, cx: &Context<'_>) {
    match element {
        Value::Vertex(vertex) => cx.elements.vertices.want(&vertex.id, properties, &mut wants.vertices),
        Value::Edge(edge) => cx.elements.edges.want(&edge.id, properties, &mut wants.edges),
        _ => {}
    }
}

fn known_fields<'a>(element: &Value, cx: &'a Context<'_>) -> Option<&'a Fields> {
    match element {
        Value::Vertex(it) => cx
            .elements
            .vertices
            .get(&it.id)
            .filter(|it| it.state != State::Deleted)
            .map(|it| &it.element.properties),
        Value::Edge(it) => cx
            .elements
            .edges
            .get(&it.id)
            .filter(|it| it.state != State::Deleted)
            .map(|it| &it.element.properties),
        _ => None,
    }
}

/// Of a map, or the properties of an element.
async fn entries(value: &Value, cx: &mut Context<'_>) -> Result<Entries> {
    match value {
        Value::Map(map) => map.iter().map(|(name, value)| Ok((name.clone(), value.to_property()?))).collect(),
        Value::Vertex(_) | Value::Edge(_) => {
            let mut wants = Wants::default();
            want(value, &Properties::All, &mut wants, cx);
            cx.fetch(wants).await?;
            known_fields(value, cx).cloned().ok_or_else(elements::deleted)
        }
        other => Err(Error::wrong_type(format!("properties must be a map, not {}", other.type_name()))),
    }
}
