//! Summaries against a plain computation, however their requests are cut.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::convert::Infallible;

use bytes::Bytes;
use undb_rows::{
    Aggregate, Bounds, Column, Compare, Error, Evaluation, Fields, Filter, Goal, Layout, Partial, Record,
    Records, Refusal, Selection, Sibling, SortField, Summary, SummaryRecords, Top, Value, Wanted,
    decode_fields, decode_plans, decode_summary, encode_fields, encode_summary, int_to_float, push_int,
};

const MANY: usize = usize::MAX;
const HASH_LEN: usize = 2;
const SIBLING: u8 = 1;
const ROW: u8 = 2;
const EXPIRED: &str = "expired";

/// A key is two bytes of hash key, one of kind, and a column.
type Table = BTreeMap<Vec<u8>, Bytes>;

/// One range, from `next` to the end of the table.
struct Memory<'a> {
    table: &'a Table,
    hash_prefix: &'a [u8],
    next: Vec<u8>,
    values_read: usize,
}

fn record((key, value): (&Vec<u8>, &Bytes)) -> Record<Bytes> {
    let (key, is_live) = (key.clone().into(), value != EXPIRED);
    Record { key, sort_at: Some(HASH_LEN), version: 1, value_len: value.len(), is_live, place: value.clone() }
}

impl Records for Memory<'_> {
    type Place = Bytes;
    type Error = Infallible;

    fn seek(&mut self, _: usize) -> Result<(), Infallible> {
        Ok(())
    }

    fn next(&mut self) -> Result<Option<Record<Bytes>>, Infallible> {
        let found = self.table.range(self.next.clone()..).next().map(record);
        found.iter().for_each(|found| self.next = [&found.key[..], &[0]].concat());
        Ok(found)
    }

    fn values(&mut self, records: &[&Record<Bytes>]) -> Result<Vec<Bytes>, Infallible> {
        self.values_read += records.len();
        Ok(records.iter().map(|record| record.place.clone()).collect())
    }

    fn may_hold(&mut self, _: usize) -> bool {
        true
    }

    fn is_late(&self) -> bool {
        false
    }
}

impl SummaryRecords for Memory<'_> {
    fn has_hash_prefix(&self, hash_part: &[u8]) -> bool {
        hash_part.starts_with(self.hash_prefix)
    }

    fn skip_hash_key(&mut self, hash_part: &[u8]) -> Result<(), Infallible> {
        self.next = vec![hash_part[0], hash_part[1] + 1];
        Ok(())
    }

    fn find(&mut self, key: Bytes) -> Result<Option<Record<Bytes>>, Infallible> {
        Ok(self.table.get_key_value(&key[..]).map(record))
    }

    fn inline_value<'r>(&self, record: &'r Record<Bytes>) -> Option<&'r [u8]> {
        (!record.value_len.is_multiple_of(5)).then_some(&record.place)
    }
}

struct Merged {
    partial: Partial,
    misfits: u32,
    examined: usize,
    values_read: usize,
}

/// Works as a client and a store do, with as many records in each request as `examined` says.
fn summarize(table: &Table, summary: &Summary, mut examined: impl FnMut() -> usize) -> Merged {
    let sent = decode_summary(&encode_summary(summary).expect("small")).expect("valid").expect("a summary");
    let mut merged = Merged { partial: Partial::new(summary, MANY), misfits: 0, examined: 0, values_read: 0 };
    let mut next = Some(Bytes::new());
    while let Some(start) = next {
        let bounds = Bounds { rows: MANY, bytes: MANY, examined: examined(), examined_bytes: MANY };
        let mut memory =
            Memory { table, hash_prefix: sent.hash_prefix(), next: start.to_vec(), values_read: 0 };
        let mut evaluation = Evaluation::of_summary(&sent, bounds);
        let Ok(mut outcomes) = evaluation.summarize(&mut memory, 1);
        merged.partial.merge(&evaluation.partial().expect("of a summary").encode()).expect("valid");
        merged.misfits += outcomes[0].misfits;
        merged.examined += evaluation.spent().examined;
        merged.values_read += memory.values_read;
        next = outcomes.remove(0).next;
    }
    merged
}

fn key(hash: [u8; HASH_LEN], kind: u8, n: i64) -> Vec<u8> {
    let mut key = [&hash[..], &[kind]].concat();
    push_int(&mut key, n);
    key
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

    fn any_value(&mut self) -> Value {
        let big = 1 << 53;
        let text = self.of(["", "\0", "\0a", "\x01", "a", "a\0", "ab", "é"]);
        match self.below(8) {
            0 => Value::Int(self.of([i64::MIN, -big - 1, -1, 0, 1, big, big + 1, i64::MAX - 1, i64::MAX])),
            1 => Value::Float(self.of([-big as f64, -0.0, 0.0, 0.5, 1.0, big as f64, i64::MAX as f64])),
            2 => Value::Float(self.of([f64::NAN, -f64::NAN, f64::INFINITY, f64::NEG_INFINITY, -0.5])),
            3 => self.of([Value::Text(text.into()), Value::Bytes(text.into())]),
            4 => Value::Bool(self.below(2) == 0),
            5 => Value::Temporal([1 + self.below(5) as u8, self.below(3) as u8].into()),
            6 => Value::List((0..self.below(3)).map(|_| self.any_value()).collect()),
            _ => Value::Null,
        }
    }

    /// The field `a` has numbers whose sums are exact, and `b` has any value.
    fn stored(&mut self, has_floats: bool) -> Bytes {
        let int = self.below(9) as i64 - 4;
        let float = if has_floats { Value::Float(int as f64 / 2.0) } else { Value::Null };
        let fields = [
            ("a".into(), self.of([Value::Int(int), Value::Int(int), float])),
            ("b".into(), self.any_value()),
        ];
        match self.below(20) {
            0 => EXPIRED.into(),
            1 => "no fields".into(),
            _ => encode_fields(&fields.into()).expect("small"),
        }
    }

    fn table(&mut self) -> Table {
        let (mut table, has_floats) = (Table::new(), self.below(2) == 0);
        for hash in (0..2).flat_map(|first| (0..5).map(move |second| [first, second])) {
            if self.below(5) > 0 {
                table.insert([&hash[..], &[SIBLING]].concat(), self.stored(has_floats));
            }
            for (kind, most) in [(0, 2), (SIBLING, 2), (ROW, 16), (3, 20)] {
                for n in 0..self.below(most) {
                    table.insert(key(hash, kind, n as i64), self.stored(has_floats));
                }
            }
        }
        table
    }

    fn filter(&mut self) -> Option<Filter> {
        let name = self.of(["a", "n"]).into();
        self.of([None, Some(Filter::Compare(name, Compare::GreaterOrEqual, Value::Int(1)))])
    }
}

/// Cypher's `ORDER BY`, as its evaluator states it.
fn order(left: &Value, right: &Value) -> Ordering {
    let place = |value: &Value| match value {
        Value::List(_) => 0,
        Value::Temporal(_) => 1,
        Value::Bytes(_) => 2,
        Value::Text(_) => 3,
        Value::Bool(_) => 4,
        Value::Float(float) if float.is_nan() => 6,
        Value::Int(_) | Value::Float(_) => 5,
        Value::Null => 7,
    };
    let within_type = match (left, right) {
        (Value::Bool(left), Value::Bool(right)) => left.partial_cmp(right),
        (Value::Int(left), Value::Int(right)) => left.partial_cmp(right),
        (Value::Float(left), Value::Float(right)) => left.partial_cmp(right),
        (Value::Int(left), Value::Float(right)) => int_to_float(*left, *right),
        (Value::Float(left), Value::Int(right)) => int_to_float(*right, *left).map(Ordering::reverse),
        (Value::Text(left), Value::Text(right)) => left.partial_cmp(right),
        (Value::Bytes(left), Value::Bytes(right)) => left.partial_cmp(right),
        (Value::Temporal(left), Value::Temporal(right)) => left.partial_cmp(right),
        (Value::List(left), Value::List(right)) => {
            let deciding =
                left.iter().zip(right).map(|(left, right)| order(left, right)).find(|it| it.is_ne());
            deciding.or(Some(left.len().cmp(&right.len())))
        }
        _ => None,
    };
    within_type.unwrap_or_else(|| place(left).cmp(&place(right)))
}

/// The selected rows in key order, with their column as the field `n`, and the number of misfits. The goal reads a field.
fn plain_rows<'a>(table: &'a Table, selection: &Selection) -> (Vec<(&'a [u8], Fields)>, u32) {
    let passes =
        |filter: &Option<Filter>, fields: &Fields| filter.as_ref().is_none_or(|it| it.passes(fields));
    let (mut rows, mut misfits) = (Vec::new(), 0);
    for (key, value) in table {
        if key[HASH_LEN] != ROW || value == EXPIRED || !key.starts_with(&selection.hash_prefix) {
            continue;
        }
        let Ok(Column::Int(n)) = Column::take(&mut &key[HASH_LEN + 1..]) else { panic!("a column") };
        let mut fields = Fields::from([("n".into(), Value::Int(n))]);
        if matches!(&selection.filter, Some(Filter::Compare(name, ..)) if &**name == "n")
            && !passes(&selection.filter, &fields)
        {
            continue;
        }
        let sibling = table.get(&[&key[..HASH_LEN], &[SIBLING]].concat()).filter(|value| *value != EXPIRED);
        let has_sibling = match (&selection.sibling, sibling) {
            (None, _) | (Some(Sibling { filter: None, .. }), Some(_)) => Ok(true),
            (Some(_), None) => Ok(false),
            (Some(Sibling { filter, .. }), Some(value)) => decode_fields(value).map(|it| passes(filter, &it)),
        };
        match (has_sibling, decode_fields(value)) {
            (Ok(false), _) => {}
            (Err(_), _) | (_, Err(_)) => misfits += 1,
            (Ok(true), Ok(stored)) => {
                fields.extend(stored);
                rows.extend(passes(&selection.filter, &fields).then_some((&key[..], fields)));
            }
        }
    }
    (rows, misfits)
}

fn plain_aggregate(rows: &[(&[u8], Fields)], aggregate: &Aggregate) -> Value {
    let values = |name: &str| {
        rows.iter().filter_map(|(_, fields)| fields.get(name).cloned()).collect::<Vec<_>>().into_iter()
    };
    let add = |sum, value| match (sum, value) {
        (Value::Int(sum), Value::Int(int)) => Value::Int(sum + int),
        (Value::Int(int), Value::Float(float)) | (Value::Float(float), Value::Int(int)) => {
            Value::Float(float + int as f64)
        }
        (Value::Float(sum), Value::Float(float)) => Value::Float(sum + float),
        other => panic!("{other:?} are not numbers"),
    };
    match aggregate {
        Aggregate::Count => Value::Int(rows.len() as i64),
        Aggregate::CountOf(name) => Value::Int(values(name).count() as i64),
        Aggregate::Sum(name) => values(name).fold(Value::Int(0), add),
        Aggregate::Min(name) => values(name).min_by(order).unwrap_or(Value::Null),
        Aggregate::Max(name) => values(name).min_by(|left, right| order(right, left)).unwrap_or(Value::Null),
        other => panic!("{other:?} is not tested"),
    }
}

fn of_rows() -> Selection {
    let layout = Layout { kind: vec![ROW].into(), columns: vec!["n".into()], has_head: false };
    Selection { layout, ..Selection::default() }
}

#[test]
fn summaries_equal_a_plain_computation_wherever_they_are_cut() {
    for seed in 0..400 {
        let dice = &mut Dice(seed << 32);
        let table = dice.table();
        let sibling = Sibling { sort: vec![SIBLING].into(), filter: dice.filter() };
        let selection = Selection {
            filter: dice.filter(),
            hash_prefix: dice.of([vec![], vec![0], vec![1]]).into(),
            sibling: dice.of([None, Some(sibling.clone()), Some(sibling)]),
            ..of_rows()
        };
        let (mut rows, misfits) = plain_rows(&table, &selection);
        let most = dice.of([1, 4, 30, 1000]);
        let run = |goal, dice: &mut Dice| {
            let summary = Summary::new(selection.clone(), goal).expect("valid");
            let merged = summarize(&table, &summary, || 1 + dice.below(most) as usize);
            assert_eq!(merged.misfits, misfits, "seed {seed}");
            merged.partial
        };

        let mut aggregates = vec![Aggregate::Count, Aggregate::Sum("a".into()), Aggregate::Sum("n".into())];
        for name in ["a", "b", "n", "absent"] {
            aggregates.extend([Aggregate::CountOf, Aggregate::Min, Aggregate::Max].map(|of| of(name.into())));
        }
        let expected: Vec<_> = aggregates.iter().map(|aggregate| plain_aggregate(&rows, aggregate)).collect();
        let values = run(Goal::Aggregates(aggregates), dice).into_values().expect("valid").expect("values");
        // NaN is not equal to itself.
        assert_eq!(format!("{values:?}"), format!("{expected:?}"), "seed {seed}");

        let field =
            |_| SortField { name: dice.of(["a", "b", "b", "n"]).into(), is_descending: dice.below(2) == 0 };
        let mut by: Vec<_> = (0..seed % 3).map(field).collect();
        by.push(SortField { name: "a".into(), is_descending: false });
        rows.sort_by(|(_, left), (_, right)| {
            let by_field = |SortField { name, is_descending }: &SortField| {
                let order =
                    order(left.get(name).unwrap_or(&Value::Null), right.get(name).unwrap_or(&Value::Null));
                if *is_descending { order.reverse() } else { order }
            };
            by.iter().map(by_field).fold(Ordering::Equal, Ordering::then)
        });
        let len = dice.of([0, 1, 5, 1000]);
        let found = run(Goal::Top(Top { by, len }, Wanted::Value), dice).into_rows().expect("rows");
        let found: Vec<_> = found.iter().map(|row| (&row.key[..], &row.value)).collect();
        let expected: Vec<_> = rows.iter().take(len as usize).map(|(key, _)| (*key, &table[*key])).collect();
        assert_eq!(found, expected, "seed {seed}");
    }
}

#[test]
fn a_result_that_stores_cannot_give_is_refused() {
    let of = |aggregate: fn(_) -> Aggregate, values: &[Value]| {
        let stored = |value: &Value| encode_fields(&[("a".into(), value.clone())].into()).expect("valid");
        let table = (0..).zip(values).map(|(n, value)| (key([0, 0], ROW, n), stored(value))).collect();
        let summary = Summary::new(of_rows(), Goal::Aggregates(vec![aggregate("a".into())])).expect("valid");
        summarize(&table, &summary, || 2).partial.into_values().expect("valid")
    };
    let (most, duration) = (Value::Int(i64::MAX), Value::Temporal([0, 1].into()));
    assert_eq!(
        of(Aggregate::Sum, &[most.clone(), most.clone(), Value::Int(-i64::MAX)]),
        Ok(vec![most.clone()])
    );
    assert_eq!(of(Aggregate::Sum, &[most.clone(), Value::Int(1)]), Err(Refusal::Overflow));
    assert_eq!(of(Aggregate::Sum, &[most.clone(), most, duration.clone()]), Err(Refusal::NotANumber));
    assert_eq!(of(Aggregate::Max, &[Value::List(vec![duration.clone()])]), Err(Refusal::Unordered));
    assert_eq!(of(Aggregate::CountOf, &[duration]), Ok(vec![Value::Int(1)]));
    assert_eq!(of(Aggregate::Min, &[Value::Bytes(vec![7; 3 << 20].into())]), Err(Refusal::TooLarge));
}

#[test]
fn a_count_reads_no_value_and_skips_the_rest_of_a_large_hash_key() {
    let hashes = || (0..3).map(|second| [0, second]);
    let others = hashes().flat_map(|hash| (0..1000).map(move |n| key(hash, 3, n)));
    let table =
        others.chain(hashes().map(|hash| key(hash, ROW, 0))).map(|key| (key, "value".into())).collect();
    let summary = Summary::new(of_rows(), Goal::Aggregates(vec![Aggregate::Count])).expect("valid");
    let merged = summarize(&table, &summary, || MANY);
    assert_eq!((merged.examined, merged.values_read), (3 * 13, 0));
    assert_eq!(merged.partial.into_values(), Ok(Ok(vec![Value::Int(3)])));
}

#[test]
fn summaries_have_format_2_and_are_checked() {
    let top = |len| {
        Goal::Top(Top { by: vec![SortField { name: "a".into(), is_descending: true }], len }, Wanted::Keys)
    };
    let with_sibling = |sort| Selection {
        sibling: Some(Sibling { sort: vec![sort].into(), filter: None }),
        hash_prefix: "v".into(),
        ..of_rows()
    };
    let summary = Summary::new(with_sibling(SIBLING), top(10)).expect("valid");
    let encoded = encode_summary(&summary).expect("small");
    assert_eq!(encoded, &b"\x02\x01\x02\x01\x01n\0\x01v\x01\x01\x01\0\x01\x01\x01a\x01\x0a\0"[..]);
    assert_eq!(decode_plans(&encoded), Err(Error::Unknown(2)), "as an older store decodes it");
    assert!((1..encoded.len()).all(|len| decode_summary(&encoded[..len]).is_err()));
    assert!(decode_summary(&[&encoded[..], &[0]].concat()).is_err());
    assert!(Partial::new(&summary, MANY).merge(b"\0\x05").is_err());

    assert!(Summary::new(with_sibling(ROW), top(10)).is_err());
    assert!(Summary::new(of_rows(), top(10_001)).is_err());
    assert!(Summary::new(of_rows(), Goal::Aggregates(vec![Aggregate::Count; 17])).is_err());
}
