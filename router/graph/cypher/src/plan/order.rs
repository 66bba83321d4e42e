//! In which order a pattern is matched. There are no statistics, so rules decide: go on from what is found, closing
//! circles first; else start at the node that is cheapest to find; test each condition as soon as it can be.

use std::collections::BTreeSet;

use undb_graph_model::{Compare, Direction, Name};

use super::push::{self, Condition};
use super::start::{Start, Starts};
use super::{By, Choice, Hop, Length, Operator, PathOf, Pushed, Scan, Seek, Shortest};
use crate::Type;
use crate::expr::{Expr, Labels, Op, Slot};

/// What is still to be found, and to be tested.
#[derive(Default)]
pub struct Puzzle {
    pub nodes: Vec<Slot>,
    pub links: Vec<Link>,
    pub paths: Vec<PathOf>,
    conditions: Vec<Condition>,
    /// The slots of the pattern that no operator fills yet.
    open: BTreeSet<Slot>,
    /// The links that are placed, with their types.
    placed: Vec<(Slot, Vec<Name>)>,
}

/// A relationship of the pattern.
pub struct Link {
    pub ends: [Slot; 2],
    pub slot: Slot,
    /// The slot of the one relationship that it must be.
    pub given: Option<Slot>,
    pub is_named: bool,
    pub direction: Direction,
    pub types: Vec<Name>,
    pub length: Option<Length>,
    /// Of variable length: the properties of each relationship.
    pub each: Vec<(Name, Expr)>,
    pub shortest: Option<bool>,
}

pub fn solve(mut puzzle: Puzzle, starts: &mut Starts) -> Vec<Operator> {
    let slots = puzzle.links.iter().map(|it| it.slot).chain(puzzle.paths.iter().map(|it| it.slot));
    puzzle.open = slots.chain(puzzle.nodes.iter().copied()).collect();
    let mut operators = Vec::new();
    loop {
        puzzle.settle(&mut operators);
        let next = if let Some(link) = puzzle.next_link() {
            puzzle.hop(link)
        } else if let Some(node) = puzzle.next_node(starts) {
            puzzle.anchor(node)
        } else if !puzzle.links.is_empty() {
            puzzle.hop(0)
        } else {
            break;
        };
        operators.push(next);
    }
    operators.extend(puzzle.take(|_| true).map(Operator::Filter));
    operators
}

impl Puzzle {
    /// About what it takes to solve it.
    pub fn steps(&self) -> usize {
        let size: usize = self.conditions.iter().map(|it| it.size).sum();
        (self.nodes.len() + self.links.len()) * (size + self.nodes.len() * (1 + self.conditions.len())) / 16
    }

    pub fn require(&mut self, condition: Expr) {
        match condition.op {
            Op::And(parts) => parts.into_iter().for_each(|part| self.require(part)),
            Op::HasLabels(vertex, Labels::All(parts)) if matches!(vertex.op, Op::Slot(_)) => {
                for part in parts {
                    self.require(Expr::new(Op::HasLabels(vertex.clone(), part), Type::Bool));
                }
            }
            op => self.conditions.push(Condition::new(Expr::new(op, condition.of))),
        }
    }

    /// Makes the paths that are whole, and tests what can be tested: first what needs no subquery.
    fn settle(&mut self, operators: &mut Vec<Operator>) {
        let is_whole =
            |path: &mut PathOf| !path.edges.iter().chain([&path.start]).any(|it| self.open.contains(it));
        for path in self.paths.extract_if(.., is_whole).collect::<Vec<_>>() {
            self.open.remove(&path.slot);
            operators.push(Operator::Path(path));
        }
        let open = self.open.clone();
        let is_ready = |it: &Condition| !it.is_random && it.slots.is_disjoint(&open);
        operators.extend(self.take(|it| is_ready(it) && !it.has_subquery).map(Operator::Filter));
        operators.extend(self.take(is_ready).map(Operator::Filter));
    }

    fn take(&mut self, wanted: impl Fn(&Condition) -> bool) -> Option<Expr> {
        let mut taken: Vec<Expr> =
            self.conditions.extract_if(.., |it| wanted(it)).map(|it| it.expr).collect();
        if taken.len() > 1 { Some(Expr::new(Op::And(taken), Type::Bool)) } else { taken.pop() }
    }

    /// Shortest paths come last: they need both ends, and all that their conditions speak of.
    fn next_link(&self) -> Option<usize> {
        let open_ends = |link: &Link| link.ends.iter().filter(|end| self.open.contains(end)).count();
        let reachable =
            self.links.iter().enumerate().filter(|(_, it)| it.shortest.is_none() && open_ends(it) < 2);
        reachable.min_by_key(|(_, link)| (open_ends(link), link.length.is_some())).map(|(at, _)| at)
    }

    fn next_node(&self, starts: &mut Starts) -> Option<Slot> {
        let open = self.nodes.iter().copied().filter(|node| self.open.contains(node));
        let mut nodes: Vec<(u8, Slot)> = open.map(|node| (self.cost(node), node)).collect();
        nodes.sort_by_key(|(cost, _)| *cost);
        let &(cost, cheapest) = nodes.first()?;
        // Without a hop, every node is looked up anyway.
        if cost == 0 || self.links.iter().all(|link| link.shortest.is_some()) {
            return Some(cheapest);
        }
        let candidates = nodes.into_iter().filter_map(|(_, node)| Some((node, self.start(node)?)));
        Some(starts.choose(candidates.collect()).unwrap_or(cheapest))
    }

    /// Returns `None` if no index can serve the conditions on `node`.
    fn start(&self, node: Slot) -> Option<Start> {
        let mut start = Start::default();
        for condition in self.conditions.iter().filter(|it| it.slots.contains(&node)) {
            start.labels.extend(condition.label(node).cloned());
            start.properties.extend(condition.equality(node, &self.open).map(|(name, _)| name.clone()));
            if let Some([first, rest @ ..]) = condition.terms(node, &self.open).as_deref()
                && rest.iter().all(|term| term.property == first.property)
            {
                start.properties.insert(first.property.clone());
            }
        }
        (!start.labels.is_empty() && !start.properties.is_empty()).then_some(start)
    }

    fn cost(&self, node: Slot) -> u8 {
        let about = || self.conditions.iter().filter(|it| it.slots.contains(&node));
        let has_label = about().any(|it| it.label(node).is_some());
        let has_value = about().any(|it| it.equality(node, &self.open).is_some());
        match (has_label, has_value) {
            _ if self.given_edge(node).is_some() => 0,
            _ if about().any(|it| it.id(node, &self.open).is_some()) => 0,
            (true, true) => 1,
            (true, false) if about().any(|it| it.terms(node, &self.open).is_some()) => 2,
            (true, false) if about().any(|it| it.label(node).is_none() && it.slots.len() == 1) => 3,
            (true, false) => 4,
            (false, true) => 5,
            (false, false) => 6,
        }
    }

    fn given_edge(&self, node: Slot) -> Option<Slot> {
        self.links.iter().filter(|link| link.ends.contains(&node)).find_map(|link| link.given)
    }

    fn anchor(&mut self, slot: Slot) -> Operator {
        let operator = self.seek(slot).map_or_else(|| Operator::Scan(self.scan(slot)), Operator::Seek);
        self.open.remove(&slot);
        operator
    }

    fn seek(&mut self, slot: Slot) -> Option<Seek> {
        let needs_edge = |link: &Link| link.ends.contains(&slot) && link.length.is_none_or(|it| it.min > 0);
        let is_checked = !self.links.iter().any(needs_edge);
        let by_id =
            self.conditions.iter().enumerate().find_map(|(at, it)| Some((at, it.id(slot, &self.open)?)));
        if let Some((at, (by, is_many, value))) = by_id {
            let seek = Seek { slot, by, value: value.clone(), is_many, is_checked };
            self.conditions.remove(at);
            return Some(seek);
        }
        let value = Expr::slot(self.given_edge(slot)?, Type::Edge);
        Some(Seek { slot, by: By::Ends, value, is_many: false, is_checked })
    }

    fn scan(&mut self, slot: Slot) -> Scan {
        let (mut labels, mut equal) = (Vec::new(), Vec::<(Name, Expr)>::new());
        self.conditions.retain(|condition| {
            if let Some(label) = condition.label(slot) {
                labels.push(label.clone());
            } else if let Some((name, value)) = condition.equality(slot, &self.open)
                && equal.len() < push::CONDITIONS_MAX
                && equal.iter().all(|(other, _)| other != name)
            {
                equal.push((name.clone(), value.clone()));
            } else {
                return true;
            }
            false
        });
        let as_choice = |it: &Condition| Some((it.terms(slot, &self.open)?, it.expr.clone()));
        let most = if labels.is_empty() { 0 } else { push::CONDITIONS_MAX };
        let candidates: Vec<_> = self.conditions.iter().filter_map(as_choice).take(most).collect();
        let pushed = push::take(&mut self.conditions, slot);
        let mut choices = Vec::new();
        for (terms, expr) in candidates {
            let at = self.conditions.iter().position(|it| it.expr == expr);
            choices.push(Choice { terms, condition: at.map(|at| self.conditions.remove(at).expr) });
        }
        Scan { slot, labels, equal, choices, pushed, summary: None }
    }

    fn hop(&mut self, at: usize) -> Operator {
        let link = self.links.remove(at);
        let is_reversed = self.open.contains(&link.ends[0]);
        let [from, to] = if is_reversed { [link.ends[1], link.ends[0]] } else { link.ends };
        let direction = match (link.direction, is_reversed) {
            (Direction::Out, true) => Direction::In,
            (Direction::In, true) => Direction::Out,
            (direction, _) => direction,
        };
        let may_meet = |types: &[Name]| {
            types.is_empty()
                || link.types.is_empty()
                || types.iter().any(|it| link.types.binary_search(it).is_ok())
        };
        let others = self.placed.iter().filter(|(_, types)| may_meet(types)).map(|(slot, _)| *slot).collect();
        let is_kept = link.is_named || self.links.iter().any(|other| may_meet(&other.types));
        let mut pushed = if link.length.is_none() {
            push::take(&mut self.conditions, link.slot)
        } else {
            Pushed::default()
        };
        let mut equal = Vec::new();
        for (name, value) in link.each {
            match push::is_fixed(&value) && pushed.compares.len() < push::CONDITIONS_MAX {
                true => pushed.compares.push((name, Compare::Equal, value)),
                false => equal.push((name, value)),
            }
        }
        let is_into = !self.open.remove(&to);
        self.open.remove(&link.slot);
        self.placed.push((link.slot, link.types.clone()));
        let (edge, types) = (link.slot, link.types);
        let hop = Hop {
            from,
            edge,
            to,
            is_into,
            is_reversed,
            is_kept,
            is_pruned: false,
            direction,
            types,
            pushed,
            equal,
            others,
        };
        match (link.length, link.shortest) {
            (None, _) => Operator::Expand(hop),
            (Some(length), None) => Operator::Walk(hop, length),
            (Some(length), Some(wants_all)) => Operator::Shortest(self.shortest(hop, length, wants_all)),
        }
    }

    fn shortest(&mut self, mut hop: Hop, length: Length, wants_all: bool) -> Shortest {
        hop.is_kept = true;
        let path = self.paths.extract_if(.., |path| path.edges == [hop.edge]).next();
        if let Some(path) = &path {
            self.open.remove(&path.slot);
        }
        let open = self.open.clone();
        let condition = self.take(|it| !it.is_random && it.slots.is_disjoint(&open));
        Shortest { hop, length, wants_all, path, condition }
    }
}
