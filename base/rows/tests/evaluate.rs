//! The evaluator against a plain model, however its bounds cut it; and what it reads for that.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

use bytes::Bytes;
use undb_rows::{
    Ask, Bounds, Column, Compare, Evaluation, Fields, Filter, Layout, Outcome, Picked, Plan, Record, Records,
    Source, Value, Wanted, decode_fields, encode_fields, pack, push_int, unpack,
};

const MANY: usize = usize::MAX;
const UNBOUNDED: Bounds = Bounds { rows: MANY, bytes: MANY, examined: MANY, examined_bytes: MANY };

/// A key is one byte of hash key, one of kind, and a column.
type Table = BTreeMap<Vec<u8>, Bytes>;

/// Ranges from a key to the end of its hash key.
struct Memory<'a> {
    table: &'a Table,
    starts: Vec<Vec<u8>>,
    left: Vec<(&'a Vec<u8>, &'a Bytes)>,
    /// How many values each read had.
    reads: Vec<usize>,
    memory: usize,
}

impl<'a> Memory<'a> {
    fn new(table: &'a Table, starts: Vec<Vec<u8>>) -> Self {
        Memory { table, starts, left: Vec::new(), reads: Vec::new(), memory: MANY }
    }
}

impl Records for Memory<'_> {
    type Place = Bytes;
    type Error = Infallible;

    fn seek(&mut self, nth: usize) -> Result<(), Infallible> {
        let start = self.starts[nth].clone();
        self.left = self.table.range(start.clone()..vec![start[0] + 1]).rev().collect();
        Ok(())
    }

    fn next(&mut self) -> Result<Option<Record<Bytes>>, Infallible> {
        Ok(self.left.pop().map(|(key, value)| Record {
            key: key.clone().into(),
            sort_at: Some(1),
            version: 1,
            value_len: value.len(),
            is_live: value != "expired",
            place: value.clone(),
        }))
    }

    fn values(&mut self, records: &[&Record<Bytes>]) -> Result<Vec<Bytes>, Infallible> {
        self.reads.push(records.len());
        Ok(records.iter().map(|record| record.place.clone()).collect())
    }

    fn may_hold(&mut self, bytes: usize) -> bool {
        bytes <= self.memory
    }

    fn is_late(&self) -> bool {
        false
    }
}

struct Dice(u64);

impl Dice {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 += 1;
        xxhash_rust::xxh3::xxh3_64(&self.0.to_le_bytes()) % bound
    }

    fn of<T, const N: usize>(&mut self, choices: [T; N]) -> T {
        choices.into_iter().nth(self.below(N as u64) as usize).expect("one of them")
    }

    fn value(&mut self) -> Value {
        let int = self.below(30) as i64;
        let long = Value::Text("x".repeat(60 + int as usize).into());
        self.of([Value::Int(int), Value::Int(int), Value::Float(int as f64), long, Value::Null])
    }

    fn filter(&mut self, depth: u32) -> Filter {
        let name = self.of(["a", "b", "n", "n"]).into();
        match self.below(if depth == 0 { 3 } else { 6 }) {
            0 => Filter::IsNull(name),
            1 | 2 => Filter::Compare(
                name,
                self.of([Compare::Less, Compare::Greater, Compare::Equal]),
                self.value(),
            ),
            3 => Filter::Not(self.filter(depth - 1).into()),
            4 => Filter::All(vec![self.filter(depth - 1), self.filter(depth - 1)]),
            _ => Filter::Any(vec![self.filter(depth - 1), self.filter(depth - 1)]),
        }
    }

    fn table(&mut self) -> Table {
        let mut table = Table::new();
        for _ in 0..self.below(150) {
            let (hash, fields) =
                (self.below(4) as u8, ["a", "b", "n"].map(|name| (name.into(), self.value())));
            let (own, value) =
                (key(hash, self.below(40) as i64), encode_fields(&fields.into()).expect("small"));
            match self.below(15) {
                0 => table.insert(vec![hash, b'k'], "head".into()),
                1 => table.insert(own, "expired".into()),
                2 => table.insert(vec![hash, b'z', 0], value),
                _ => table.insert(own, value),
            };
        }
        table
    }

    fn plan(&mut self) -> Plan {
        let (filter, fields) = (self.filter(2), Wanted::Fields(vec!["b".into(), "a".into(), "b".into()]));
        Plan {
            layout: layout(),
            filter: self.of([None, Some(filter.clone()), Some(filter)]),
            wanted: self.of([Wanted::Keys, Wanted::Value, fields]),
            sample: self.of([None, Some(self.0)]),
            distinct: self.of([vec![], vec![], vec![Source::Column(0)], vec![Source::Field("a".into())]]),
        }
    }
}

fn layout() -> Layout {
    Layout { kind: "k".into(), columns: vec!["n".into()], has_head: true }
}

fn key(hash: u8, n: i64) -> Vec<u8> {
    let mut key = vec![hash, b'k'];
    push_int(&mut key, n);
    key
}

/// The keys and values of each of the four hash keys.
fn model(table: &Table, plan: &Plan, limit: Option<u32>) -> Vec<Vec<(Vec<u8>, Bytes)>> {
    let mut seen = BTreeSet::new();
    let mut of = |hash: u8| {
        let mut rows = Vec::new();
        for (key, value) in
            table.range(vec![hash, b'k', 0]..vec![hash, b'l']).filter(|(_, v)| *v != "expired")
        {
            let Ok(Column::Int(n)) = Column::take(&mut &key[2..]) else { panic!("a number") };
            let mut fields = decode_fields(value).expect("fields");
            fields.insert("n".into(), Value::Int(n));
            if plan.filter.as_ref().is_none_or(|filter| filter.passes(&fields)) {
                rows.push((key.clone(), value.clone(), fields));
            }
        }
        rows.sort_by_key(|(key, ..)| plan.sample.map(|seed| xxhash_rust::xxh3::xxh3_64_with_seed(key, seed)));
        rows.truncate(limit.map_or(MANY, |limit| limit as usize));
        rows.sort_by(|a, b| a.0.cmp(&b.0));
        rows.retain(|(.., fields)| match plan.distinct.first() {
            Some(Source::Column(_)) => seen.insert(format!("{:?}", fields["n"])),
            Some(Source::Field(name)) => seen.insert(format!("{:?}", fields.get(name))),
            None => true,
        });
        let wanted = |(key, value, mut fields): (_, _, Fields)| match plan.wanted {
            Wanted::Keys => (key, Bytes::new()),
            Wanted::Value => (key, value),
            Wanted::Fields(_) => (key, fields.remove("n").and(encode_fields(&fields).ok()).expect("small")),
        };
        let head = table.get_key_value(&vec![hash, b'k']).map(|(key, value)| (key.clone(), value.clone()));
        head.into_iter().chain(rows.into_iter().map(wanted)).collect()
    };
    (0..4).map(&mut of).collect()
}

/// The same in as many requests as the bounds need, put together as a client does.
fn evaluated(table: &Table, plan: &Plan, limit: Option<u32>, bounds: Bounds) -> Vec<Vec<(Vec<u8>, Bytes)>> {
    let mut open: Vec<_> = (0..4).map(|hash| (vec![hash], Ask { limit, ..Ask::default() })).collect();
    let mut found = vec![Vec::<Picked>::new(); 4];
    while !open.is_empty() {
        let mut records = Memory::new(table, open.iter().map(|(start, _)| start.clone()).collect());
        let mut evaluation = Evaluation::new(std::slice::from_ref(plan), bounds);
        let Ok(outcomes) = evaluation.run(&mut records, open.iter().map(|(_, ask)| *ask));
        let (spent, rows) = (evaluation.spent(), outcomes.iter().map(|outcome| outcome.rows.len()).sum());
        assert!(spent.rows == rows && rows <= bounds.rows && spent.examined <= bounds.examined, "{spent:?}");
        let later = open.split_off(outcomes.len());
        let cut = open.into_iter().zip(outcomes).filter_map(|((start, mut ask), outcome)| {
            let rows = &mut found[usize::from(start[0])];
            rows.extend(unpack(&pack(&outcome.rows)).expect("our own"));
            ask.limit = ask.limit.map(|limit| limit - outcome.passed);
            let draws: BTreeSet<_> = rows.iter().map(|row| row.draw).filter(|draw| *draw > 0).collect();
            ask.draw_below = limit.and_then(|limit| draws.into_iter().nth(limit.checked_sub(1)? as usize));
            rows.retain(|row| ask.draw_below.is_none_or(|last| row.draw <= last));
            assert_eq!(outcome.misfits, 0);
            Some((outcome.next?.to_vec(), ask))
        });
        open = cut.chain(later).collect();
    }
    let mut seen = BTreeSet::new();
    let mut distinct = |rows: Vec<Picked>| {
        let rows =
            rows.into_iter().filter(|row| row.identity.is_empty() || seen.insert(row.identity.clone()));
        rows.map(|row| ([row.hash_part, row.sort].concat(), row.value)).collect()
    };
    found.into_iter().map(&mut distinct).collect()
}

#[test]
fn random_plans_give_what_the_model_gives_wherever_they_are_cut() {
    let (mut dice, mut rows) = (Dice(0), 0);
    for case in 0..1000 {
        let (table, plan) = (dice.table(), dice.plan());
        let limit = dice.of([None, Some(0), Some(1), Some(3), Some(10)]);
        let (few, some) = (1 + dice.below(9) as usize, 1 + dice.below(500) as usize);
        let cut = dice.of([
            Bounds { rows: few, ..UNBOUNDED },
            Bounds { examined: few, ..UNBOUNDED },
            Bounds { bytes: some, ..UNBOUNDED },
            Bounds { examined_bytes: some, ..UNBOUNDED },
        ]);
        let wanted = model(&table, &plan, limit);
        for bounds in [UNBOUNDED, cut] {
            assert_eq!(
                evaluated(&table, &plan, limit, bounds),
                wanted,
                "{case}: {plan:?} {limit:?} {bounds:?}"
            );
        }
        rows += wanted.iter().flatten().count();
    }
    assert!(rows > 5000, "{rows}");
}

/// So many hash keys with so many rows each; field `a` is the column again.
fn even(hashes: u8, rows: i64) -> Table {
    let value = |n| encode_fields(&[("a".into(), Value::Int(n))].into()).expect("small");
    (0..hashes).flat_map(|hash| (0..rows).map(move |n| (key(hash, n), value(n)))).collect()
}

fn run(table: &Table, plan: Plan, limit: Option<u32>) -> (Vec<Outcome>, Vec<usize>) {
    let starts: BTreeSet<_> = table.keys().map(|key| vec![key[0]]).collect();
    let (asks, plans) =
        (vec![Ask { limit, ..Ask::default() }; starts.len()], [Plan { layout: layout(), ..plan }]);
    let mut records = Memory::new(table, starts.into_iter().collect());
    let Ok(outcomes) = Evaluation::new(&plans, UNBOUNDED).run(&mut records, asks);
    (outcomes, records.reads)
}

fn from(name: &str, least: i64) -> Option<Filter> {
    Some(Filter::Compare(name.into(), Compare::GreaterOrEqual, Value::Int(least)))
}

#[test]
fn only_values_that_are_needed_are_read_and_those_together() {
    let (large, whole) = (even(1, 2000), Plan { wanted: Wanted::Value, ..Plan::default() });
    let by_key = Plan { filter: from("n", 5), distinct: vec![Source::Column(0)], ..Plan::default() };
    assert_eq!(run(&large, by_key, None).1, []);
    assert_eq!(run(&large, Plan { filter: from("n", 1000), ..whole.clone() }, Some(7)).1, [7]);
    assert_eq!(run(&large, Plan { sample: Some(1), ..whole.clone() }, Some(7)).1, [7]);
    assert_eq!(run(&even(200, 1), whole, None).1, [200], "across ranges");
    assert_eq!(run(&large, Plan { filter: from("a", 0), ..Plan::default() }, Some(7)).1, [7]);
    let reads = run(&large, Plan { filter: from("a", 100), ..Plan::default() }, Some(1)).1;
    assert!(reads.len() < 10 && reads.iter().sum::<usize>() < 202, "{reads:?}");
}

#[test]
fn twins_are_left_out_beside_the_data_and_use_up_the_limit() {
    let (outcomes, _) =
        run(&even(2, 5), Plan { distinct: vec![Source::Column(0)], ..Plan::default() }, Some(3));
    assert_eq!(outcomes.iter().map(|one| (one.rows.len(), one.passed)).collect::<Vec<_>>(), [(3, 3), (0, 3)]);
}

#[test]
fn records_that_do_not_fit_are_counted_and_hide_no_others() {
    let mut table = even(1, 3);
    table.extend([(key(0, 1), "no fields".into()), (b"\0k\xff".to_vec(), Bytes::new())]);
    for (plan, wanted) in
        [(Plan::default(), (3, 1)), (Plan { filter: from("a", 0), ..Plan::default() }, (2, 2))]
    {
        let outcome = run(&table, plan, None).0.remove(0);
        assert_eq!((outcome.rows.len(), outcome.misfits), wanted);
        assert_eq!(outcome.first_misfit, Some(b"\0k\xff"[..].into()));
    }
}

#[test]
fn without_memory_it_stops_and_says_whether_it_got_on() {
    let (table, plans) = (even(1, 100), [Plan::default()]);
    for (memory, has_got_on) in [(0, false), (5000, true)] {
        let mut records = Memory { memory, ..Memory::new(&table, vec![vec![0]]) };
        let mut evaluation = Evaluation::new(&plans, UNBOUNDED);
        let Ok(outcomes) = evaluation.run(&mut records, [Ask::default()]);
        assert_eq!((evaluation.has_stopped(), evaluation.has_got_on()), (true, has_got_on));
        assert_eq!(outcomes[0].next, Some(key(0, outcomes[0].rows.len() as i64).into()));
    }
}
