//! Rows with one field, whose aggregates and top rows must agree exactly with a plain read. The state has the ID in each row.

use super::client::{CallError, Client, Reply, require};
use super::timeline::{Timeline, Value};
use super::{State, Subject};
use crate::case::chaos::plan::Plan;
use bytes::Bytes;
use rand::RngExt;
use rand::rngs::StdRng;
use undb_rows::Value::{Int, Null};
use undb_rows::{Aggregate, Selection, SortField, Top, Wanted, decode_fields, encode_fields};
use undb_sdk::{Key, Keys, Mutation, Record, Span, SummaryQuery};

const FIELD: &str = "id";
const ROWS: usize = 16;
const ROWS_PER_WRITE: usize = 4;
const TOP_LEN: usize = 5;
/// A summary of all rows then takes several requests, between which its shard can change.
const EXAMINED_PER_REQUEST: u32 = 5;

/// The rows of one hash key.
struct Rows {
    key: String,
}

pub fn subjects(_: &Plan) -> Vec<Subject> {
    let subject = |key: String| Subject {
        has_independent_keys: true,
        has_joint_writes: true,
        ..Subject::new(&key.clone(), 600, Timeline::new(Rows { key }))
    };
    // The first letters spread them over the shards of a range table.
    ["a", "e", "m", "z"].into_iter().map(|letter| subject(format!("{letter}-summary"))).collect()
}

fn value_of(id: u64) -> Bytes {
    encode_fields(&[(FIELD.into(), Int(id.cast_signed()))].into()).expect("one number is within the limits")
}

fn id_in(record: &Record) -> Reply<u64> {
    match decode_fields(&record.value).ok().and_then(|mut fields| fields.remove(FIELD)) {
        Some(Int(id)) => Ok(id.cast_unsigned()),
        _ => Err(CallError::Wrong(format!("a row is {:?}", record.value))),
    }
}

impl Rows {
    fn row(&self, nth: usize) -> Key {
        Key::new(self.key.clone(), nth.to_string())
    }

    async fn records(&self, client: &Client) -> Reply<Vec<Option<Record>>> {
        Ok(client.primary.get_many((0..ROWS).map(|nth| self.row(nth))).await?)
    }

    /// Returns a description of the first summary that differs from `state`.
    async fn find_difference(&self, client: &Client, state: &State) -> undb_sdk::Result<Option<String>> {
        let mut rows: Vec<(u64, usize)> = state.iter().copied().zip(0..).filter(|(id, _)| *id != 0).collect();
        rows.sort_unstable();
        let number = |row: Option<&(u64, usize)>| row.map_or(Null, |(id, _)| Int(id.cast_signed()));
        let (aggregates, expected): (Vec<_>, Vec<_>) = [
            (Aggregate::Count, Int(rows.len() as i64)),
            (Aggregate::Sum(FIELD.into()), Int(state.iter().sum::<u64>().cast_signed())),
            (Aggregate::Min(FIELD.into()), number(rows.first())),
            (Aggregate::Max(FIELD.into()), number(rows.last())),
        ]
        .into_iter()
        .unzip();
        let top =
            Top { by: vec![SortField { name: FIELD.into(), is_descending: true }], len: TOP_LEN as u32 };
        let expected_top: Vec<(Key, Bytes)> =
            rows.iter().rev().take(TOP_LEN).map(|(id, nth)| (self.row(*nth), value_of(*id))).collect();

        // The first span is divided among all shards, and the second is read in small steps.
        let hash_key = Bytes::from(self.key.clone());
        let own = Span::Within(hash_key.clone(), Bytes::new());
        for (span, examined_per_request) in [(Span::All, None), (own, Some(EXAMINED_PER_REQUEST))] {
            let query = SummaryQuery {
                selection: Selection { hash_prefix: hash_key.clone(), ..Selection::default() },
                keys: vec![Keys::Span(span)],
                examined_per_request,
                ..SummaryQuery::default()
            };
            let answer = client.primary.aggregate(&query, &aggregates).await?;
            if answer.result.as_ref() != Ok(&expected) {
                return Ok(Some(format!("{aggregates:?} of {:?} are {answer:?}", query.keys)));
            }
            let answer = client.primary.top(&query, &top, Wanted::Value).await?;
            let found: Vec<(Key, Bytes)> =
                answer.result.iter().flatten().map(|row| (row.key.clone(), row.value.clone())).collect();
            if answer.result.is_err() || found != expected_top {
                return Ok(Some(format!("the top rows of {:?} are {answer:?}", query.keys)));
            }
        }
        Ok(None)
    }
}

impl Value for Rows {
    /// An ID, and the rows that get it.
    type Write = (u64, [usize; ROWS_PER_WRITE]);

    fn choose(&self, _: &State, id: u64, rng: &mut StdRng) -> Self::Write {
        let share = ROWS / ROWS_PER_WRITE;
        (id, std::array::from_fn(|part| part * share + rng.random_range(0..share)))
    }

    fn apply(&self, state: &mut State, (id, rows): &Self::Write) {
        state.resize(ROWS, 0);
        rows.iter().for_each(|nth| state[*nth] = id + *nth as u64);
    }

    async fn write(&self, client: &Client, (id, rows): &Self::Write) -> Reply {
        let put = |nth: &usize| Mutation::put(self.row(*nth), value_of(id + *nth as u64));
        Ok(client.primary.write(rows.iter().map(put).collect()).await.map(drop)?)
    }

    async fn read(&self, client: &Client) -> Reply<State> {
        let records = self.records(client).await?;
        let mut state = State::new();
        if records.iter().any(Option::is_some) {
            state =
                records.iter().map(|record| record.as_ref().map_or(Ok(0), id_in)).collect::<Reply<_>>()?;
        }
        match self.find_difference(client, &state).await {
            Ok(None) => {}
            // A summary is not atomic, and a write with an unknown outcome can take effect during it.
            Ok(Some(difference)) => {
                let has_changed = self.records(client).await? != records;
                require(has_changed, || format!("the rows are {state:?}, but {difference}"))?;
            }
            Err(error) => return Err(error.into()),
        }
        Ok(state)
    }
}
