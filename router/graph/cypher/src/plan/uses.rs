//! What a statement reads of the element in each slot, so that it is asked for once, and nothing else is.
//!
//! This only saves round trips and bytes. What it misses is fetched when an expression needs it.

use undb_graph_model::{Name, Properties};

use super::{Assignment, Change, Make, Operator, PathOf, Plan, Write};
use crate::expr::{Binary, Expr, Op, Slot};

/// `None`: nothing but the id. Labels come with any read.
pub type Use = Option<Properties>;

/// Functions that look at no label or property of their argument.
const BLIND: [&str; 8] = ["id", "elementid", "type", "startnode", "endnode", "length", "nodes", "size"];

/// Makes `properties` take in `more`.
pub fn widen(properties: &mut Properties, more: &Properties) {
    match (&mut *properties, more) {
        (Properties::All, _) | (_, Properties::None) => {}
        (_, Properties::Named(more)) => more.iter().for_each(|name| widen_by(properties, name)),
        (_, Properties::All) => *properties = Properties::All,
    }
}

/// Adds one name to `properties`, and keeps their names sorted.
pub fn widen_by(properties: &mut Properties, name: &Name) {
    match properties {
        Properties::None => *properties = Properties::Named(vec![name.clone()]),
        Properties::Named(names) => {
            if let Err(at) = names.binary_search(name) {
                names.insert(at, name.clone());
            }
        }
        Properties::All => {}
    }
}

pub fn of(plan: &Plan) -> Vec<Use> {
    let mut uses = Uses { slots: vec![None; plan.names.len()], paths: Vec::new(), copies: Vec::new() };
    for branch in &plan.branches {
        uses.operators(&branch.operators);
        branch.columns.iter().for_each(|slot| uses.add(*slot, &Properties::All));
    }
    plan.subqueries.iter().for_each(|subquery| uses.operators(&subquery.operators));
    // A copy is listed after the copies that it is made from.
    for (from, to) in std::mem::take(&mut uses.copies).into_iter().rev() {
        if let Some(properties) = uses.slots[to].clone() {
            uses.add(from, &properties);
        }
    }
    for path in std::mem::take(&mut uses.paths) {
        if uses.slots[path.slot].is_some() {
            path.edges.iter().for_each(|slot| uses.add(*slot, &Properties::All));
        }
    }
    uses.slots
}

struct Uses<'p> {
    slots: Vec<Use>,
    paths: Vec<&'p PathOf>,
    /// The columns of `CALL { }`, each with the slot that it is copied to.
    copies: Vec<(Slot, Slot)>,
}

impl<'p> Uses<'p> {
    fn add(&mut self, slot: Slot, more: &Properties) {
        widen(self.slots[slot].get_or_insert_default(), more);
    }

    fn operators(&mut self, operators: &'p [Operator]) {
        for operator in operators {
            match operator {
                Operator::Seek(seek) => self.blind(&seek.value),
                Operator::Scan(scan) => {
                    self.entries(&scan.equal);
                    scan.choices.iter().flat_map(|it| &it.condition).for_each(|it| self.expr(it));
                }
                Operator::Expand(hop) | Operator::Walk(hop, _) => self.entries(&hop.equal),
                Operator::Shortest(shortest) => {
                    self.entries(&shortest.hop.equal);
                    shortest.condition.iter().for_each(|it| self.expr(it));
                }
                Operator::Path(path) => self.paths.push(path),
                Operator::Filter(expr) | Operator::Unwind(_, expr) => self.expr(expr),
                Operator::Optional(inner) => self.operators(&inner.operators),
                Operator::Project(values) => values.iter().for_each(|(_, value)| self.expr(value)),
                Operator::Call(call) => call.arguments.iter().for_each(|it| self.expr(it)),
                Operator::Group(group) => {
                    for it in &group.aggregates {
                        let visit = if it.is_count { Self::blind } else { Self::expr };
                        it.aggregate.arguments.iter().for_each(|argument| visit(self, argument));
                    }
                }
                // It reads by itself, unless the statement reads more of the vertex anyway.
                Operator::Test(_) => {}
                Operator::FarEnds(_) | Operator::Distinct(_) | Operator::Sort(_) | Operator::Slice(_) => {}
                Operator::Write(write) => self.write(write),
                Operator::Nested(nested) => {
                    for branch in &nested.branches {
                        self.operators(&branch.operators);
                        self.copies
                            .extend(branch.columns.iter().copied().zip(nested.outputs.iter().copied()));
                    }
                }
            }
        }
    }

    fn write(&mut self, write: &'p Write) {
        match write {
            Write::Create(makes) => makes.iter().filter_map(Make::properties).for_each(|it| self.expr(it)),
            Write::Merge(merge) => {
                self.operators(&merge.find.operators);
                merge.on_create.iter().chain(&merge.on_match).for_each(|it| self.assignment(it));
            }
            Write::Set(assignments) => assignments.iter().for_each(|it| self.assignment(it)),
            Write::Delete { targets, .. } => targets.iter().for_each(|it| self.blind(it)),
        }
    }

    fn assignment(&mut self, Assignment { target, change }: &Assignment) {
        change.value().iter().for_each(|value| self.expr(value));
        // At least that it is there, which a scan then need not be asked again.
        self.element(target, &change.reads().unwrap_or(Properties::None));
    }

    fn entries(&mut self, entries: &[(Name, Expr)]) {
        entries.iter().for_each(|(_, value)| self.expr(value));
    }

    fn expr(&mut self, expr: &Expr) {
        match &expr.op {
            Op::Slot(slot) => self.add(*slot, &Properties::All),
            Op::Property(element, name) => self.element(element, &Properties::Named(vec![name.clone()])),
            Op::HasLabels(element, _) => self.element(element, &Properties::None),
            Op::Call(function, arguments) if function.name == "labels" => {
                arguments.iter().for_each(|it| self.element(it, &Properties::None));
            }
            Op::Call(function, arguments) if BLIND.contains(&function.name) => {
                arguments.iter().for_each(|it| self.blind(it));
            }
            Op::IsNull(_) | Op::Binary(Binary::Equal | Binary::NotEqual | Binary::In, ..) => {
                expr.children().into_iter().for_each(|it| self.blind(it));
            }
            _ => expr.children().into_iter().for_each(|it| self.expr(it)),
        }
    }

    fn element(&mut self, expr: &Expr, properties: &Properties) {
        match expr.op {
            Op::Slot(slot) => self.add(slot, properties),
            _ => self.expr(expr),
        }
    }

    /// Of an element, only the id is looked at.
    fn blind(&mut self, expr: &Expr) {
        if !matches!(expr.op, Op::Slot(_)) {
            self.expr(expr);
        }
    }
}

impl Change {
    /// What must be known of the target, to make the change or to count it.
    pub fn reads(&self) -> Use {
        match self {
            Change::Replace(_) => Some(Properties::All),
            Change::Labels(..) => Some(Properties::None),
            Change::Property(name, Expr { op: Op::Constant(value), .. }) if value.is_null() => {
                Some(Properties::Named(vec![name.clone()]))
            }
            Change::Property(..) | Change::Add(_) => None,
        }
    }
}
