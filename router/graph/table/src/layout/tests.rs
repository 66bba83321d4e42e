//! The stored formats, byte by byte: these must never change.

use super::catalog::{
    Catalog, Protocol, backfill_key, catalog_key, ids_key, lock_key, spread_key, staged_key,
};
use super::intent::{Effect, Intent, Stale, Unit};
use super::*;

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn both(key: &Key) -> String {
    format!("{} {}", hex(&key.hash), hex(&key.sort))
}

fn index() -> Index {
    Index {
        id: 2,
        name: "n".into(),
        label: "L".into(),
        property: "p".into(),
        state: IndexState::Ready,
        is_unique: false,
    }
}

const SEVEN: VertexId = VertexId::Int(7);

#[test]
fn vertices_and_edges_are_golden() {
    let edge = EdgeId { from: SEVEN, edge_type: "K".into(), rank: 0, to: VertexId::Text("a".into()) };
    let (out, back) = (half_key(&edge, Side::Out), half_key(&edge, Side::In));
    assert_eq!(both(&labels_key(&SEVEN)), "762107 01");
    assert_eq!(both(&properties_key(&SEVEN)), "762107 02");
    assert_eq!(both(&marker_key(&SEVEN, Side::In)), "762107 04");
    assert_eq!(both(&out), "762107 03304b0020306100");
    assert_eq!(both(&back), "76306100 04304b00202107");
    assert_eq!(both(&in_part(&out)), "703a2107 03304b0020306100");
    assert_eq!(hex(&encode_labels(&["L".into()].into()).expect("small")), "01014c02");

    assert!(parts(&SEVEN).any(|part| part == in_part(&out).hash));
    for half in [in_part(&out), out, back] {
        assert_eq!(edge_of(&vertex_of(&half.hash).expect("ours"), &half.sort), Ok(edge.clone()));
    }
}

#[test]
fn entries_are_golden() {
    let (text, bytes) = (Value::Text("t".into()), Value::Bytes("b".into()));
    let every =
        Value::List(vec![Value::Null, Value::Bool(true), Value::Int(1), Value::Float(0.5), text, bytes]);
    let entries =
        [label_entry(None, &SEVEN), label_entry(Some("L"), &SEVEN), value_entry(&index(), &every, &SEVEN)];
    let golden = ["6c07 062107", "6c07304c00 062107", "78b000000002 067bb2351c6d9ae3a92107"];
    for (entry, golden) in entries.iter().zip(golden) {
        assert_eq!(both(entry), golden);
        assert_eq!(entry_vertex(entry), Ok(SEVEN));
    }
}

#[test]
fn the_catalog_is_golden_and_a_newer_one_is_refused() {
    let catalog = Catalog {
        graph: 300,
        last_index: 2,
        indexes: vec![index()],
        spread_len: 5,
        protocol: Protocol::Intents,
    };
    assert_eq!(Catalog::decode(b"undb-graph\x01\xac\x02\x02\x01\x02\x01n\x01L\x01p\x01\x05"), Ok(catalog));
    let keys = [catalog_key(), spread_key(5), ids_key(), backfill_key(&index())].map(|key| both(&key));
    assert_eq!(keys, ["67 00", "67 010000000000000005", "67 02", "67 0300000002"]);
    let refusal = Catalog::decode(b"undb-graph\x04").expect_err("newer").to_string();
    assert!(refusal.contains("has format 4") && refusal.contains("formats up to 3"), "{refusal}");
}

#[test]
fn a_catalog_with_a_constraint_is_golden() {
    let indexes = vec![Index { is_unique: true, ..index() }, Index { id: 3, ..index() }];
    let catalog = Catalog { graph: 300, last_index: 3, indexes, spread_len: 5, protocol: Protocol::Intents };
    let golden = b"undb-graph\x02\xac\x02\x03\x02\x02\x01n\x01L\x01p\x01\x03\x01n\x01L\x01p\x01\x05\x01\x02";
    assert_eq!(Catalog::decode(golden), Ok(catalog));
}

#[test]
fn a_catalog_that_uses_transactions_is_golden() {
    let indexes = vec![Index {
        id: 2,
        name: "n".into(),
        label: "L".into(),
        property: "p".into(),
        state: IndexState::Ready,
        is_unique: true,
    }];
    for (protocol, last) in [(Protocol::Settling, 0), (Protocol::Transactions, 1)] {
        let catalog =
            Catalog { graph: 300, last_index: 2, indexes: indexes.clone(), spread_len: 5, protocol };
        let golden =
            [&b"undb-graph\x03\xac\x02\x02\x01\x02\x01n\x01L\x01p\x01\x05\x01\x02"[..], &[last]].concat();
        assert_eq!(catalog.encode(), golden);
        assert_eq!(Catalog::decode(&golden), Ok(catalog));
    }
    assert_eq!(
        [lock_key(), staged_key(1)].map(|key| (key.hash.to_vec(), key.sort.to_vec())),
        [(vec![b'g'], vec![5]), (vec![b'g'], vec![6, 1])]
    );
}

#[test]
fn an_intent_is_golden() {
    let vertex = Effect::PutVertex { labels: "l".into(), properties: "p".into() };
    let effects =
        [Effect::Nothing, Effect::PutHalf("e".into()), Effect::DeleteHalf, vertex, Effect::DeleteVertex];
    let units = effects.map(|effect| Unit::new(Key::new("h", "s"), effect)).to_vec();
    assert_eq!(both(&units[0].claim_key()), "68 0573");
    let intent = Intent { units, stale: vec![Stale { hash: "h".into(), sort: "s".into(), version: 9 }] };
    let golden = "05 0168017300 01680173010165 0168017302 0168017303016c0170 0168017304 01 0168017309";
    assert_eq!(hex(&intent.encode()), golden.replace(' ', ""));
    assert_eq!(Intent::decode(&intent.encode()), Ok(intent));
}

#[test]
fn values_that_are_equal_have_one_entry_of_one_length() {
    let entry = |value: Value| value_entry(&index(), &value, &SEVEN);
    assert_eq!(entry(Value::Int(1)), entry(Value::Float(1.0)));
    assert_eq!(entry(Value::Int(0)), entry(Value::Float(-0.0)));
    assert_eq!(entry(Value::Int(i64::MIN)), entry(Value::Float(i64::MIN as f64)));
    assert_eq!(entry(Value::List(vec![Value::Int(-3)])), entry(Value::List(vec![Value::Float(-3.0)])));
    assert_ne!(entry(Value::Int(1)), entry(Value::Float(1.5)));
    assert_eq!(entry(Value::Text("x".repeat(100_000).into())).sort.len(), entry(Value::Int(1)).sort.len());
}

#[test]
fn a_popular_value_or_label_lies_in_all_its_spans() {
    let hashes = |spans: Vec<Span>| -> BTreeSet<Bytes> {
        let hash = |span| if let Span::Within(hash, _) = span { Some(hash) } else { None };
        spans.into_iter().filter_map(hash).collect()
    };
    let (ids, value) = (|| (0..2000).map(VertexId::Int), Value::Bool(true));
    let of_value: BTreeSet<Bytes> = ids().map(|id| value_entry(&index(), &value, &id).hash).collect();
    let of_label: BTreeSet<Bytes> = ids().map(|id| label_entry(Some("L"), &id).hash).collect();
    assert_eq!((of_value.len(), of_label.len()), (16, 64));
    assert_eq!((of_value, of_label), (hashes(value_spans(&index(), &value)), hashes(label_spans(Some("L")))));
}

#[test]
fn what_is_cut_short_is_damaged() {
    let sort = b"\x03\x30K\x00\x20\x30a\x00";
    for len in 0..sort.len() {
        assert!(matches!(edge_of(&SEVEN, &sort[..len]), Err(Error::Damaged(_))), "{len}");
    }
    assert!(vertex_of(b"p").is_err() && vertex_of(b"v\x21\x07\x00").is_err());
    assert!(Intent::decode(&[0xff; 9]).is_err());
}
