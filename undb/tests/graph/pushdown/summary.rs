//! Aggregates and top rows on real stores.

use super::{OWNERS, ROWS, fill, key, owner};
use crate::graph::world;
use undb_rows::{
    Aggregate, Compare, Filter, Layout, Refusal, Selection, Sibling, SortField, Top, Value, Wanted,
    decode_fields, encode_fields,
};
use undb_sdk::{Cut, ErrorCode, Key, Keys, NoSummary, Span, SummaryQuery};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn summaries_count_each_row_once_however_requests_are_cut() {
    let table = world::table("pushdown-summaries", 4).await;
    fill(&table).await;
    let fields = |name: &str, value| encode_fields(&[(name.into(), value)].into()).expect("small");
    // Each owner has a sibling before its rows, and the first one has enough later records to be skipped.
    for nth in 0..OWNERS {
        table
            .put(Key::new(owner(nth), "\x01"), fields("is_even", Value::Bool(nth % 2 == 0)))
            .await
            .expect("written");
    }
    for nth in 0..20 {
        table.put(Key::new(owner(0), format!("z{nth}")), "no fields").await.expect("written");
    }
    // The rows from 1 to 19 have keys that begin with "!", and the owners from 0 to 9 begin with "o0".
    let is_even = Filter::Compare("is_even".into(), Compare::Equal, Value::Bool(true));
    let selection = Selection {
        layout: Layout { kind: "!".into(), ..Layout::default() },
        filter: None,
        hash_prefix: "o0".into(),
        sibling: Some(Sibling { sort: "\x01".into(), filter: Some(is_even) }),
    };
    let whole = SummaryQuery { selection, keys: vec![Keys::Span(Span::All)], ..SummaryQuery::default() };
    let third = || "third".into();
    let aggregates =
        [Aggregate::Count, Aggregate::Sum(third()), Aggregate::Max(third()), Aggregate::Min("absent".into())];
    let sum: i64 = (1..ROWS).map(|n| n % 3).sum();
    let expected = Ok(vec![Value::Int(5 * (ROWS - 1)), Value::Int(5 * sum), Value::Int(2), Value::Null]);
    let top = Top { by: vec![SortField { name: third(), is_descending: true }], len: 2 };

    let snapshot = world::client().await.snapshot(&[&table]).await.expect("a snapshot");
    table.put(key(4, 1), fields("third", Value::Text("many".into()))).await.expect("written");
    table.put(key(6, 1), fields("third", Value::Int(9))).await.expect("written");
    let before = snapshot.table(&table).expect("in the snapshot");
    for examined_per_request in [None, Some(7)] {
        let query = SummaryQuery { examined_per_request, ..whole.clone() };
        let answer = before.aggregate(&query, &aggregates).await.expect("an answer");
        assert_eq!((&answer.result, answer.misfits), (&expected, 0), "{examined_per_request:?}");
        assert!(examined_per_request.is_none() || answer.requests > 20, "{} requests", answer.requests);

        let rows = table.top(&query, &top, Wanted::Value).await.expect("an answer").result.expect("rows");
        assert_eq!(rows[0].key, key(6, 1), "numbers come after text");
        assert_eq!(decode_fields(&rows[1].value).expect("fields")["third"], Value::Int(2));
    }
    snapshot.close().await.expect("closed");

    // The first row of each owner has a large value, which is stored outside the index.
    let selection =
        Selection { layout: Layout { kind: " ".into(), ..Layout::default() }, ..whole.selection.clone() };
    let large = SummaryQuery { selection, ..whole.clone() };
    let answer = table.aggregate(&large, &[Aggregate::CountOf("bulk".into())]).await.expect("an answer");
    assert_eq!(answer.result, Ok(vec![Value::Int(5)]));
    let small = SummaryQuery { bytes_max: Some(1000), ..large };
    let answer = table.top(&small, &top, Wanted::Value).await.expect("an answer");
    assert_eq!(answer.result, Err(NoSummary::Refused(Refusal::TooLarge)));

    let answer = table.aggregate(&whole, &aggregates).await.expect("an answer");
    assert_eq!(answer.result, Err(NoSummary::Refused(Refusal::NotANumber)));
    let bounded = SummaryQuery { examined_max: Some(10), ..whole.clone() };
    let answer = table.aggregate(&bounded, &[Aggregate::Count]).await.expect("an answer");
    assert_eq!(answer.result, Err(NoSummary::Cut(Cut::Examined)));

    table.put(key(4, 1), "no fields").await.expect("written");
    let refusals = [
        table.aggregate(&whole, &aggregates).await.map(drop),
        table.top(&whole, &top, Wanted::Keys).await.map(drop),
    ];
    assert_eq!(refusals.map(|result| result.map_err(|error| error.code())), [Err(ErrorCode::WrongKind); 2]);
    let accepting = SummaryQuery { accepts_misfits: true, ..whole.clone() };
    let answer = table.aggregate(&accepting, &aggregates).await.expect("an answer");
    assert_eq!((answer.result.is_ok(), answer.misfits, answer.first_misfit), (true, 1, Some(key(4, 1))));

    let error =
        table.top(&whole, &Top { len: 10_001, ..top }, Wanted::Keys).await.expect_err("too many rows");
    assert_eq!(error.code(), ErrorCode::InvalidArgument);
}
