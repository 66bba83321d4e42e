//! Readings of sensors: a data model of its own, of which the stores know nothing (docs/develop/pushdown.md).
//!
//! ```text
//! hash key   sort key      value
//! sensor     r             where it stands: the head
//! sensor     r, second     celsius, state, trace (large, so it is kept apart from the keys)
//! ```

use std::error::Error;
use std::ops::Range;
use undb_rows::{
    Column, Compare, Fields, Filter, Layout, Plan, Source, Value, Wanted, decode_fields, encode_fields,
    push_int,
};
use undb_sdk::{Key, Keys, PutOptions, Query, QueryRange, Row, Span, Table};

pub type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const READING: &[u8] = b"r";
const SENSORS: i64 = 8;
const SECONDS: i64 = 120;

/// Fills the table, asks three questions, and tells the answers.
pub async fn tour(table: &Table) -> Result<String> {
    fill(table).await?;
    let mut told = String::new();

    let filter = Some(Filter::Compare("celsius".into(), Compare::Greater, Value::Int(35)));
    let hot = Plan { filter, wanted: Wanted::Fields(vec!["celsius".into()]), ..plan() };
    for rows in ask(table, hot, None, Some(1)).await? {
        let [head, first] = &rows[..] else { continue };
        let (place, second) = (String::from_utf8_lossy(&head.value), second(first)?);
        told +=
            &format!("{place} was first too hot at second {second}: {:?}\n", decode_fields(&first.value)?);
    }

    let states = Plan { distinct: vec![Source::Field("state".into())], ..plan() };
    let states = ask(table, states, Some(60..SECONDS), None).await?.concat().len();
    told += &format!("the second minute saw {states} different states\n");

    // Keys only: no value is read.
    let sample = ask(table, Plan { sample: Some(7), ..plan() }, Some(0..60), Some(3)).await?.remove(0);
    let seconds = sample.iter().map(second).collect::<Result<Vec<_>>>()?;
    Ok(told + &format!("three readings of the first sensor to check by hand: seconds {seconds:?}\n"))
}

fn plan() -> Plan {
    let layout = Layout { kind: READING.into(), columns: vec!["second".into()], has_head: true };
    Plan { layout, ..Plan::default() }
}

fn sort_key(second: i64) -> Vec<u8> {
    let mut key = READING.to_vec();
    push_int(&mut key, second);
    key
}

fn second(row: &Row) -> Result<i64> {
    match Column::take(&mut &row.key.sort[READING.len()..])? {
        Column::Int(second) => Ok(second),
        Column::Text(text) => Err(format!("{text:?} is no second").into()),
    }
}

async fn fill(table: &Table) -> Result<()> {
    let mut records = Vec::new();
    for sensor in 0..SENSORS {
        let name = format!("sensor-{sensor}");
        records.push((Key::new(name.clone(), READING), format!("room {sensor}").into(), PutOptions::new()));
        for second in 0..SECONDS {
            let celsius = 20.0 + (sensor * second) as f64 / 40.0;
            let fields = Fields::from([
                ("celsius".into(), Value::Float(celsius)),
                ("state".into(), Value::Text(if celsius < 30.0 { "idle" } else { "cooling" }.into())),
                ("trace".into(), Value::Bytes(vec![second as u8; 4096].into())),
            ]);
            records.push((
                Key::new(name.clone(), sort_key(second)),
                encode_fields(&fields)?,
                PutOptions::new(),
            ));
        }
    }
    table.put_many(records).await.into_iter().try_for_each(|put| put.map(drop))?;
    Ok(())
}

/// The rows of each sensor, in one request to each store. Without a window of seconds its head comes first.
async fn ask(
    table: &Table,
    plan: Plan,
    window: Option<Range<i64>>,
    limit: Option<u32>,
) -> Result<Vec<Vec<Row>>> {
    let range = |sensor| {
        let name = format!("sensor-{sensor}").into();
        let span = match &window {
            Some(Range { start, end }) => {
                Span::SortBetween(name, sort_key(*start).into(), Some(sort_key(*end).into()))
            }
            None => Span::Within(name, READING.into()),
        };
        QueryRange::new(0, Keys::Span(span)).limit(limit)
    };
    let query = Query { plans: vec![plan], ranges: (0..SENSORS).map(range).collect(), ..Query::default() };
    let answer = table.query(&query).await?;
    Ok(answer.ranges.into_iter().map(|found| found.rows).collect())
}
