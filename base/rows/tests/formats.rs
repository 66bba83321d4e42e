//! What is on disks and wires stays as it is, and no bytes do harm.

use undb_rows::{
    Column, Compare, DEPTH_MAX, Error, Fields, Filter, ITEMS_MAX, Layout, Plan, Source, Value, Wanted,
    decode_fields, decode_plans, encode_fields, encode_plans, unpack,
};

const FIELDS: &[u8] =
    b"\x01\x01b\x02\x01f\x04\0\0\0\0\0\0\xf8\x3f\x01i\x03\xd7\x04\x01l\x07\x04\x00\x01\x07\x00\
    \x01t\x05\x02hi\x01y\x06\x01\xff";
const PLANS: &[u8] = b"\x01\x01k\x01\x01c\x01\x01\x03\x02\x02\x01\x01n\x04\x01\x00\x01c\x03\x03\x02\
    \x02\x01\x01w\x01\x07\x02\x00\x00\x01\x01d\x00\x00\x00\x00\x00\x00\x00";

fn one(value: Value) -> Fields {
    [("a".into(), value)].into()
}

fn key(columns: &[Column]) -> Vec<u8> {
    let mut key = Vec::new();
    columns.iter().for_each(|column| column.push(&mut key));
    key
}

#[test]
fn fields_have_the_bytes_of_format_1() {
    let list = Value::List(vec![Value::Null, Value::Bool(false), Value::List(Vec::new())]);
    let mut fields = Fields::from([
        ("b".into(), Value::Bool(true)),
        ("f".into(), Value::Float(1.5)),
        ("i".into(), Value::Int(-300)),
        ("l".into(), list),
        ("t".into(), Value::Text("hi".into())),
        ("y".into(), Value::Bytes(vec![255].into())),
    ]);
    assert_eq!(decode_fields(FIELDS).as_ref(), Ok(&fields));
    fields.insert("null".into(), Value::Null);
    assert_eq!(encode_fields(&fields), Ok(FIELDS.into()));
    assert_eq!(encode_fields(&one(Value::Null)), Ok("".into()));
    assert_eq!(decode_fields(b"\x02"), Err(Error::Unknown(2)));
    assert!(decode_fields(b"\x01\x01a\x01\x01a\x02").is_err(), "a name twice");
    for fields in [i64::MIN, i64::MAX].map(|int| one(Value::Int(int))) {
        assert_eq!(decode_fields(&encode_fields(&fields).expect("small")), Ok(fields));
    }
}

#[test]
fn a_temporal_value_has_a_type_of_its_own_and_orders_only_within_its_kind() {
    let temporal = |bytes: &[u8]| Value::Temporal(bytes.into());
    let fields = one(Value::List(vec![temporal(b"\x03a")]));
    assert_eq!(encode_fields(&fields), Ok(b"\x01\x01a\x07\x04\x08\x02\x03a"[..].into()));
    assert_eq!(decode_fields(b"\x01\x01a\x08\x02\x03a"), Ok(one(temporal(b"\x03a"))));
    let truth = |left: &[u8], how, right: &[u8]| {
        Filter::Compare("a".into(), how, temporal(right)).truth(&|_| temporal(left))
    };
    assert_eq!(truth(b"\x03a", Compare::Less, b"\x03b"), Some(true));
    assert_eq!(truth(b"\x03a", Compare::Less, b"\x04b"), None);
    assert_eq!(truth(b"\x00a", Compare::Less, b"\x00b"), None);
    assert_eq!(truth(b"\x00a", Compare::Equal, b"\x00a"), Some(true));
}

#[test]
fn keys_have_their_bytes_order_as_their_columns_and_begin_no_other_column() {
    let golden = [0, -1, 258, -258].map(Column::Int).into_iter().chain([Column::Text("a\0\u{1}".into())]);
    assert_eq!(
        key(&golden.collect::<Vec<_>>()),
        b"\x20\x1f\x22\x01\x02\x1d\xfe\xfe\x30a\x01\x01\x01\x02\x00"
    );
    let around = |bit: u32| [-1, 0, 1].map(|by| (1_i64 << bit).wrapping_add(by));
    let ints = (0..64).flat_map(around).flat_map(|int| [int, int.wrapping_neg()]).map(Column::Int);
    let texts =
        ["", "\0", "\0\0", "\0\u{1}", "\u{1}", "\u{1}\0", "\u{2}", "a", "a\0", "ab", "é", "\u{10ffff}"];
    let columns: Vec<_> = ints.chain(texts.map(|text| Column::Text(text.into()))).collect();
    let keys: Vec<_> = columns.iter().map(|column| key(std::slice::from_ref(column))).collect();
    for (column, bytes) in columns.iter().zip(&keys) {
        let longer = [&bytes[..], b"rest"].concat();
        let mut rest = &longer[..];
        assert_eq!((Column::take(&mut rest).as_ref(), rest), (Ok(column), &b"rest"[..]));
        for (other, others) in columns.iter().zip(&keys) {
            assert_eq!(column.cmp(other), bytes.cmp(others), "{column:?} {other:?}");
            assert_eq!(column == other, others.starts_with(bytes));
        }
    }
    for wrong in [
        &b""[..],
        b"\x21\0",
        b"\x1e\xff",
        b"\x28\x80\0\0\0\0\0\0\0",
        b"\x30a",
        b"\x30\x01\x03\0",
        b"\x30\xff\0",
    ] {
        assert!(Column::take(&mut &*wrong).is_err(), "{wrong:?}");
    }
}

#[test]
fn plans_have_the_bytes_of_format_1() {
    let greater = Filter::Compare("c".into(), Compare::Greater, Value::Int(1));
    let plan = Plan {
        layout: Layout { kind: "k".into(), columns: vec!["c".into()], has_head: true },
        filter: Some(Filter::All(vec![
            Filter::Not(Filter::IsNull("n".into()).into()),
            Filter::Any(vec![greater]),
        ])),
        wanted: Wanted::Fields(vec!["w".into()]),
        sample: Some(7),
        distinct: vec![Source::Column(0), Source::Field("d".into())],
    };
    let plans = vec![plan, Plan::default()];
    assert_eq!(encode_plans(&plans), Ok(PLANS.into()));
    assert_eq!(decode_plans(PLANS), Ok(plans));
}

#[test]
fn what_is_too_deep_or_too_many_is_refused_in_both_directions() {
    let is_too_large = |error: Option<Error>| matches!(error, Some(Error::TooLarge(_)));
    let nested = |depth| one((0..depth).fold(Value::Int(0), |inner, _| Value::List(vec![inner])));
    assert_eq!(
        decode_fields(&encode_fields(&nested(DEPTH_MAX)).expect("not too deep")),
        Ok(nested(DEPTH_MAX))
    );
    assert!(is_too_large(encode_fields(&nested(DEPTH_MAX + 1)).err()));
    let lists = (0..40).fold(vec![0], |inner, _| [vec![7, inner.len() as u8], inner].concat());
    assert!(is_too_large(decode_fields(&[b"\x01\x01a", &lists[..]].concat()).err()));
    assert!(is_too_large(encode_fields(&one(Value::List(vec![Value::Null; ITEMS_MAX]))).err()));
    assert!(is_too_large(
        decode_fields(&[&b"\x01\x01a\x07\x80\x80\x10"[..], &vec![0; ITEMS_MAX]].concat()).err()
    ));

    let filtered = |filter: &[u8]| decode_plans(&[b"\x01\0\0\0\x01", filter].concat()).err();
    assert!(is_too_large(filtered(&[2; 500_000])), "not, not, not");
    assert!(is_too_large(filtered(
        &[&b"\x03\xff\xff\xff\xff\xff\x7f"[..], &[1, 0].repeat(100_000)].concat()
    )));
    assert!(is_too_large(decode_plans(&[&[1][..], &[0; 7 * 17]].concat()).err()), "17 plans");
    let wide = Some(Filter::Any(vec![Filter::IsNull("a".into()); 10_000]));
    assert!(is_too_large(encode_plans(&[Plan { filter: wide, ..Plan::default() }]).err()));
    assert!(encode_plans(&[Plan { distinct: vec![Source::Column(0)], ..Plan::default() }]).is_err());
    assert!(decode_plans(b"\x01\0\0\0\0\0\0\x01\0\0").is_err(), "a column that is not there");
}

#[test]
fn damaged_bytes_are_refused_or_are_something_that_can_be_written() {
    for good in [FIELDS, PLANS] {
        for (at, byte) in (0..good.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
            let mut bytes = good.to_vec();
            bytes[at] = byte;
            for bytes in [&bytes[..], &bytes[..=at]] {
                assert!(decode_fields(bytes).ok().is_none_or(|fields| encode_fields(&fields).is_ok()));
                assert!(decode_plans(bytes).ok().is_none_or(|plans| encode_plans(&plans).is_ok()));
                assert!(
                    Column::take(&mut &bytes[at..])
                        .ok()
                        .is_none_or(|one| bytes[at..].starts_with(&key(&[one])))
                );
                assert!(unpack(&bytes.to_vec().into()).ok().is_none_or(|rows| rows.len() < bytes.len()));
            }
        }
    }
}
