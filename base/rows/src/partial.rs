//! The summary of some rows. A store adds rows to one, and the client merges those of all answers.
//!
//! ```text
//! partial   00, total* | the number of a refusal
//! total     count | i128, 00 | 01 f64 | count (order, key, version, value)*
//! ```
//! The order of additions and merges changes only the rounding of a sum of floats, and whether the limit of bytes is
//! reached on the way.

use std::collections::BinaryHeap;

use bytes::Bytes;

use crate::coding::{put_bytes, put_number, take_byte, take_bytes, take_number};
use crate::error::{Error, Result};
use crate::fields::{Room, put_value, take_value};
use crate::order::push_order;
use crate::wire::take_flag;
use crate::{Aggregate, Goal, SUMMARY_BYTES_MAX, Summary, Value};

/// The memory of a kept row, in addition to its bytes.
const RANKED_BYTES: usize = 128;
const MISMATCH: Error = Error::Malformed("a partial result does not match its summary");
/// They are numbered from 1 on the wire.
const REFUSALS: [Refusal; 4] =
    [Refusal::NotANumber, Refusal::Unordered, Refusal::Overflow, Refusal::TooLarge];

/// Why the rows have no summary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    #[error("a summed field has a value that is not a number; exclude such rows with a filter")]
    NotANumber,
    #[error("a compared field has a duration, which stores cannot order; query the rows and sort them")]
    Unordered,
    #[error("a sum of integers does not fit in 64 bits; sum fewer rows at a time")]
    Overflow,
    #[error("the summary exceeds its limit of bytes; ask for fewer rows or smaller fields")]
    TooLarge,
}

/// One of the first rows of a [`crate::Top`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopRow {
    /// The encoded key.
    pub key: Bytes,
    pub version: u64,
    /// What was wanted of the value.
    pub value: Bytes,
}

pub struct Partial {
    goal: Goal,
    /// One for each aggregate, or one ranking for the top rows.
    totals: Vec<Total>,
    bytes: usize,
    bytes_max: usize,
    refusal: Option<Refusal>,
    /// A buffer for the order of the current row.
    order: Vec<u8>,
}

enum Total {
    Count(u64),
    Sum {
        ints: i128,
        floats: Option<f64>,
    },
    /// A minimum or a maximum is a ranking of one row, whose value is the encoded field.
    Ranking(Ranking),
}

struct Ranking {
    len: usize,
    /// The rows with the bytes of their order. The last row is on top.
    rows: BinaryHeap<(Vec<u8>, TopRow)>,
}

impl Ranking {
    fn takes(&self, order: &[u8], key: &[u8]) -> bool {
        self.rows.len() < self.len
            || self.rows.peek().is_some_and(|(last, row)| (order, key) < (&last[..], &row.key[..]))
    }

    /// Copies the row, so that it keeps no larger buffer alive, and updates `bytes`.
    fn insert(&mut self, order: &[u8], key: &[u8], version: u64, value: &[u8], bytes: &mut usize) {
        let size = |order: &[u8], row: &TopRow| RANKED_BYTES + order.len() + row.key.len() + row.value.len();
        if self.rows.len() == self.len {
            *bytes -= self.rows.pop().map_or(0, |(order, row)| size(&order, &row));
        }
        let row = TopRow { key: Bytes::copy_from_slice(key), version, value: Bytes::copy_from_slice(value) };
        *bytes += size(order, &row);
        self.rows.push((order.to_vec(), row));
    }
}

impl Partial {
    /// The summary of no rows. It keeps at most `bytes_max`, and never more than [`SUMMARY_BYTES_MAX`].
    pub fn new(summary: &Summary, bytes_max: usize) -> Self {
        let ranking = |len| Total::Ranking(Ranking { len, rows: BinaryHeap::new() });
        let total = |aggregate: &Aggregate| match aggregate {
            Aggregate::Count | Aggregate::CountOf(_) => Total::Count(0),
            Aggregate::Sum(_) => Total::Sum { ints: 0, floats: None },
            Aggregate::Min(_) | Aggregate::Max(_) => ranking(1),
        };
        let totals = match &summary.goal {
            Goal::Aggregates(aggregates) => aggregates.iter().map(total).collect(),
            Goal::Top(top, _) => vec![ranking(top.len as usize)],
        };
        let (goal, bytes_max) = (summary.goal.clone(), bytes_max.min(SUMMARY_BYTES_MAX));
        Self { goal, totals, bytes: 0, bytes_max, refusal: None, order: Vec::new() }
    }

    /// Once there is a refusal, no further row changes the result.
    pub fn refusal(&self) -> Option<Refusal> {
        self.refusal
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// `input` gives the value for the aggregate or sort field at an index. `wanted` is called only if the row is among
    /// the top rows so far. After an error, the row has not been added.
    pub(crate) fn add<'v>(
        &mut self,
        key: &[u8],
        version: u64,
        input: impl Fn(usize) -> &'v Value,
        wanted: impl FnOnce() -> Result<Bytes>,
    ) -> Result<()> {
        if self.refusal.is_some() {
            return Ok(());
        }
        let added = match self.goal {
            Goal::Aggregates(_) => self.aggregate(key, input),
            Goal::Top(..) => self.order_by(input),
        };
        if let (Ok(()), Goal::Top(..), [Total::Ranking(ranking)]) = (added, &self.goal, &mut self.totals[..])
            && ranking.takes(&self.order, key)
        {
            ranking.insert(&self.order, key, version, &wanted()?, &mut self.bytes);
        }
        self.refusal = added.err().or(self.excess());
        Ok(())
    }

    fn excess(&self) -> Option<Refusal> {
        (self.bytes > self.bytes_max).then_some(Refusal::TooLarge)
    }

    fn order_by<'v>(&mut self, input: impl Fn(usize) -> &'v Value) -> std::result::Result<(), Refusal> {
        let Goal::Top(top, _) = &self.goal else { return Ok(()) };
        self.order.clear();
        for (nth, field) in top.by.iter().enumerate() {
            push_order(&mut self.order, input(nth), field.is_descending)?;
            if self.order.len() > self.bytes_max {
                return Err(Refusal::TooLarge);
            }
        }
        Ok(())
    }

    fn aggregate<'v>(
        &mut self,
        key: &[u8],
        input: impl Fn(usize) -> &'v Value,
    ) -> std::result::Result<(), Refusal> {
        let Goal::Aggregates(aggregates) = &self.goal else { return Ok(()) };
        for (nth, (aggregate, total)) in aggregates.iter().zip(&mut self.totals).enumerate() {
            match (total, input(nth)) {
                (_, Value::Null) if !matches!(aggregate, Aggregate::Count) => {}
                (Total::Count(count), _) => *count += 1,
                (Total::Sum { ints, .. }, Value::Int(int)) => *ints += i128::from(*int),
                (Total::Sum { floats, .. }, Value::Float(float)) => *floats.get_or_insert(0.0) += float,
                (Total::Sum { .. }, _) => return Err(Refusal::NotANumber),
                (Total::Ranking(ranking), value) => {
                    self.order.clear();
                    push_order(&mut self.order, value, matches!(aggregate, Aggregate::Max(_)))?;
                    if ranking.takes(&self.order, key) {
                        let mut encoded = Vec::new();
                        put_value(&mut encoded, value, &mut Room::of_value(), 0)
                            .map_err(|_| Refusal::TooLarge)?;
                        ranking.insert(&self.order, key, 0, &encoded, &mut self.bytes);
                    }
                    if self.bytes > self.bytes_max {
                        return Err(Refusal::TooLarge);
                    }
                }
            }
        }
        Ok(())
    }

    /// The result is never empty.
    pub fn encode(&self) -> Bytes {
        if let Some(nth) = REFUSALS.iter().position(|known| Some(*known) == self.refusal) {
            return vec![nth as u8 + 1].into();
        }
        let mut out = vec![0];
        for total in &self.totals {
            match total {
                Total::Count(count) => put_number(&mut out, *count),
                Total::Sum { ints, floats } => {
                    out.extend(ints.to_le_bytes());
                    out.push(floats.is_some().into());
                    out.extend(floats.iter().flat_map(|sum| sum.to_le_bytes()));
                }
                Total::Ranking(ranking) => {
                    put_number(&mut out, ranking.rows.len() as u64);
                    for (order, row) in &ranking.rows {
                        put_bytes(&mut out, order);
                        put_bytes(&mut out, &row.key);
                        put_number(&mut out, row.version);
                        put_bytes(&mut out, &row.value);
                    }
                }
            }
        }
        out.into()
    }

    /// Adds the encoded summary of other rows. After an error, this summary must not be used.
    pub fn merge(&mut self, mut encoded: &[u8]) -> Result<()> {
        let rest = &mut encoded;
        if let Some(nth) = take_byte(rest)?.checked_sub(1) {
            self.refusal.get_or_insert(*REFUSALS.get(usize::from(nth)).ok_or(MISMATCH)?);
        }
        if self.refusal.is_some() {
            return Ok(());
        }
        for total in &mut self.totals {
            match total {
                Total::Count(count) => *count = count.checked_add(take_number(rest)?).ok_or(MISMATCH)?,
                Total::Sum { ints, floats } => {
                    *ints = ints.checked_add(i128::from_le_bytes(take_array(rest)?)).ok_or(MISMATCH)?;
                    if take_flag(rest)? {
                        *floats.get_or_insert(0.0) += f64::from_le_bytes(take_array(rest)?);
                    }
                }
                Total::Ranking(ranking) => {
                    for _ in 0..take_number(rest)? {
                        let (order, key) = (take_bytes(rest)?, take_bytes(rest)?);
                        let (version, value) = (take_number(rest)?, take_bytes(rest)?);
                        if ranking.takes(order, key) {
                            ranking.insert(order, key, version, value, &mut self.bytes);
                        }
                    }
                }
            }
        }
        self.refusal = self.excess();
        if rest.is_empty() { Ok(()) } else { Err(MISMATCH) }
    }

    /// One value for each aggregate. The sum of no values is 0, and their minimum and maximum are null.
    pub fn into_values(self) -> Result<std::result::Result<Vec<Value>, Refusal>> {
        let mut values = Vec::with_capacity(self.totals.len());
        if let Some(refusal) = self.refusal {
            return Ok(Err(refusal));
        }
        for total in self.totals {
            let value = match total {
                Total::Count(count) => i64::try_from(count).ok().map(Value::Int),
                Total::Sum { ints, floats: None } => i64::try_from(ints).ok().map(Value::Int),
                Total::Sum { ints, floats: Some(floats) } => Some(Value::Float(ints as f64 + floats)),
                Total::Ranking(ranking) => Some(match ranking.rows.peek() {
                    Some((_, row)) => take_value(&mut &row.value[..], &mut Room::of_value(), 0)?,
                    None => Value::Null,
                }),
            };
            let Some(value) = value else { return Ok(Err(Refusal::Overflow)) };
            values.push(value);
        }
        Ok(Ok(values))
    }

    /// The top rows, in their order.
    pub fn into_rows(mut self) -> std::result::Result<Vec<TopRow>, Refusal> {
        match (self.refusal, self.totals.pop()) {
            (Some(refusal), _) => Err(refusal),
            (None, Some(Total::Ranking(ranking))) => {
                Ok(ranking.rows.into_sorted_vec().into_iter().map(|(_, row)| row).collect())
            }
            (None, _) => Ok(Vec::new()),
        }
    }
}

fn take_array<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N]> {
    let (array, after) = rest.split_first_chunk().ok_or(MISMATCH)?;
    *rest = after;
    Ok(*array)
}
