//! A graph under a transaction answers as one to which the same writes were applied, one by one.

use std::collections::BTreeMap;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use undb_graph_model::*;

pub fn now<T>(future: impl Future<Output = Result<T>>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(answer) => answer.expect("an answer"),
        Poll::Pending => panic!("a graph in memory never waits"),
    }
}

/// Draws from so few ids, names and values that changes and reads meet all the time.
struct Dice(u64);

impl Dice {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        (self.0 >> 33) % end
    }

    fn several<T, C: FromIterator<T>>(&mut self, one: impl Fn(&mut Self) -> T) -> C {
        (0..self.below(3)).map(|_| one(self)).collect()
    }

    fn name(&mut self) -> Name {
        ["a", "b", "c"][self.below(3) as usize].into()
    }

    fn field(&mut self) -> (Name, Value) {
        let number = self.below(2) as i64;
        (self.name(), if self.below(2) == 0 { Value::Int(number) } else { Value::Float(number as f64) })
    }

    fn updates(&mut self) -> BTreeMap<Name, Value> {
        self.several(|dice| if dice.below(3) == 0 { (dice.name(), Value::Null) } else { dice.field() })
    }

    fn changes(&mut self) -> Changes {
        let vertex = match self.below(5) {
            0 => VertexChange::Delete,
            1 | 2 => VertexChange::Put {
                labels: self.several(Self::name),
                properties: self.several(Self::field),
                is_new: false,
            },
            _ => VertexChange::Update {
                labels: self.several(|dice| (dice.name(), dice.below(2) == 0)),
                properties: self.updates(),
            },
        };
        let edge = match self.below(5) {
            0 => EdgeChange::Delete,
            1 | 2 => EdgeChange::Put { properties: self.several(Self::field), is_new: false },
            _ => EdgeChange::Update { properties: self.updates() },
        };
        let [from, to, id] = [3, 3, 150].map(|end| VertexId::Int(self.below(end) as i64));
        let edge_id = EdgeId { from, edge_type: self.name(), rank: self.below(2) as i64, to };
        Changes { vertices: [(id, vertex)].into(), edges: [(edge_id, edge)].into() }
    }

    fn filter(&mut self) -> Option<Filter> {
        let (name, value) = self.field();
        match self.below(4) {
            0 => Some(Filter::IsNull(name)),
            1 => Some(Filter::Not(Box::new(Filter::Compare(name, Compare::Equal, value)))),
            _ => None,
        }
    }

    fn properties(&mut self) -> Properties {
        [Properties::None, Properties::Named(vec![self.name()]), Properties::All][self.below(3) as usize]
            .clone()
    }
}

fn found(graph: &dyn Graph, lookup: &Lookup) -> Vec<Vertex> {
    let mut page = now(graph.find(lookup, None));
    let mut all = page.vertices;
    while page.next.is_some() {
        page = now(graph.find(lookup, page.next));
        all.extend(page.vertices);
    }
    all.sort_by_key(|vertex| vertex.id.clone());
    all
}

fn assert_same_answers(dice: &mut Dice, seen: &dyn Graph, expected: &dyn Graph) {
    let ids: Vec<_> = (0..150).map(VertexId::Int).collect();
    let (properties, filter) = (dice.properties(), dice.filter());
    assert_eq!(now(seen.vertices(&ids, &properties)), now(expected.vertices(&ids, &properties)));

    let lookup =
        Lookup { labels: dice.several(Dice::name), equal: dice.several(Dice::field), filter, properties };
    assert_eq!(found(seen, &lookup), found(expected, &lookup), "{lookup:?}");

    let direction = [Direction::Out, Direction::In, Direction::Both][dice.below(3) as usize];
    let (types, filter, properties) = (dice.several(Dice::name), dice.filter(), dice.properties());
    let step = Step { direction, types, filter, properties, limit: None, sample: None };
    let all = now(expected.edges(&ids[..4], &step));
    for (limit, sample) in [(None, None), (Some(2), None), (Some(2), Some(7))] {
        let step = Step { limit, sample, ..step.clone() };
        for (mut some, all) in now(seen.edges(&ids[..4], &step)).into_iter().zip(&all) {
            assert_eq!(some.len(), all.len().min(limit.unwrap_or(u32::MAX) as usize), "{step:?}");
            some.sort_by_key(|edge| edge.id.clone());
            assert!(some.iter().all(|edge| all.contains(edge)), "{step:?}");
            assert!(some.windows(2).all(|pair| pair[0].id != pair[1].id), "{step:?}");
        }
    }
}

#[test]
fn a_transaction_sees_its_own_writes_and_commits_just_them() {
    for seed in 0..20 {
        let (mut dice, mut below) = (Dice(seed), MemoryGraph::default());
        (0..400).for_each(|_| below.apply(&dice.changes()));
        let (transaction, mut expected) = (Transaction::default(), below.clone());
        for round in 0..200 {
            let changes = dice.changes();
            expected.apply(&changes);
            changes
                .vertices
                .into_iter()
                .for_each(|(id, to)| transaction.change_vertex(id, to).expect("room"));
            changes.edges.into_iter().for_each(|(id, to)| transaction.change_edge(id, to).expect("room"));
            if round % 8 == 0 {
                assert_same_answers(&mut dice, &transaction.over(&below), &expected);
            }
        }
        below.apply(&transaction.into_changes());
        assert!(
            below.all_vertices().eq(expected.all_vertices()) && below.all_edges().eq(expected.all_edges())
        );
    }
}

fn person(number: i64) -> VertexChange {
    let properties = [("n".into(), Value::Int(number))].into();
    VertexChange::Put { labels: vec!["Person".into()], properties, is_new: true }
}

#[test]
fn a_lookup_among_many_changes_looks_at_few() {
    let (transaction, mut below) = (Transaction::default(), MemoryGraph::default());
    (0..1000).for_each(|n| transaction.change_vertex(VertexId::Int(n), person(n)).expect("room"));
    below.set_budget(2 * size_of::<Vertex>());
    let equal = vec![("n".into(), Value::Float(7.0))];
    let lookup = Lookup { labels: vec!["Person".into()], equal, ..Lookup::default() };
    assert_eq!(found(&transaction.over(&below), &lookup).len(), 1);
}

#[test]
fn what_is_made_and_deleted_leaves_nothing_and_what_is_too_much_is_refused() {
    let transaction = Transaction::new(600);
    transaction.change_vertex(VertexId::Int(1), person(1)).expect("room for one");
    let refused = transaction.change_vertex(VertexId::Int(2), person(2));
    assert!(matches!(refused, Err(Error::Invalid(_))), "{refused:?}");
    transaction.change_vertex(VertexId::Int(1), VertexChange::Delete).expect("less");
    assert!(transaction.is_empty() && transaction.bytes() == 0);
}
