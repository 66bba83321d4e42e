//! An evaluation that adds its rows to a summary instead of returning them.
//!
//! ## Invariants
//! - The summary has exactly the selected rows before each range's `next`.
//! - Siblings and rows are judged in key order. A range that begins after a row's sibling looks the sibling up, so a cut
//!   between the two changes nothing.
//! - A sibling that cannot be decoded makes misfits of its rows.

use bytes::Bytes;

use super::{Ask, Bounds, Evaluation, Outcome, ROW_BYTES, Range, Record, Records, Run, Waiting};
use crate::error::Error;
use crate::prepared::{Prepared, Sight};
use crate::{Partial, Summary, Value};

/// After this many records of a hash key that has no more rows, a seek is cheaper than reading on.
const SKIP_AFTER: usize = 12;
const RECORDS_PER_CLOCK_READ: usize = 64;

/// What a summary needs in addition to [`Records`]. A hash part is an encoded key up to its sort key.
pub trait SummaryRecords: Records {
    /// Returns true if the hash key begins with [`Summary::hash_prefix`].
    fn has_hash_prefix(&self, hash_part: &[u8]) -> bool;
    /// Continues the current range after the last record of this hash key.
    fn skip_hash_key(&mut self, hash_part: &[u8]) -> Result<(), Self::Error>;
    /// Looks up a record in a hash key of the current range, without moving in the range.
    fn find(&mut self, key: Bytes) -> Result<Option<Record<Self::Place>>, Self::Error>;
    /// Returns the value if it needs no read.
    fn inline_value<'r>(&self, record: &'r Record<Self::Place>) -> Option<&'r [u8]>;
}

pub(super) struct Summarizer<'a> {
    rows: Prepared<'a>,
    sibling: Option<Prepared<'a>>,
    /// The index in `named` of the input of each aggregate or sort field.
    inputs: Vec<Option<usize>>,
    /// A buffer for the decoded values of the current record.
    named: Vec<Value>,
    /// The hash part of the latest sibling, and whether that sibling passed its filter.
    sibling_hash: Vec<u8>,
    sibling_verdict: Result<bool, Error>,
    partial: Partial,
}

/// What a key means to a summary.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Row,
    Sibling,
    Misfit,
    Unwanted,
    /// Neither this record nor a later one of its hash key is wanted.
    Beyond,
}

impl Summarizer<'_> {
    /// It includes the encoded copy in the answer.
    pub fn held_bytes(&self) -> usize {
        2 * self.partial.bytes()
    }

    /// Tells whether the rows of a hash key pass the sibling condition.
    fn verdict(&self, hash_part: &[u8]) -> Result<bool, Error> {
        match self.sibling {
            None => Ok(true),
            Some(_) if self.sibling_hash == hash_part => self.sibling_verdict.clone(),
            Some(_) => Ok(false),
        }
    }

    fn needs_value(&self, role: Role) -> bool {
        match role {
            Role::Row => self.rows.needs_values(),
            Role::Sibling => self.sibling.as_ref().is_some_and(Prepared::needs_values),
            Role::Misfit | Role::Unwanted | Role::Beyond => false,
        }
    }

    /// An error means that the row is a misfit. `plan` selects what is wanted of a top row.
    fn add<P>(&mut self, plan: &Prepared, one: &Waiting<P>, value: &[u8]) -> Result<(), Error> {
        let (hash_part, sort) = one.record.key.split_at(one.sort_at);
        if let Some(sibling) = self.sibling.as_ref().filter(|_| one.is_head) {
            self.sibling_verdict = sibling.decode(sort, value, &mut self.named);
            hash_part.clone_into(&mut self.sibling_hash);
            return Ok(());
        }
        if !self.verdict(hash_part)? || !self.rows.decode(sort, value, &mut self.named)? {
            return Ok(());
        }
        let input = |nth: usize| self.inputs[nth].map_or(&Value::Null, |at| &self.named[at]);
        let wanted =
            || Ok(plan.keep(sort, Bytes::copy_from_slice(value))?.map(|kept| kept.value).unwrap_or_default());
        self.partial.add(&one.record.key, one.record.version, input, wanted)
    }
}

impl<'a> Evaluation<'a> {
    /// An evaluation for [`Self::summarize`]. The summary keeps at most `bounds.bytes`.
    pub fn of_summary(summary: &'a Summary, bounds: Bounds) -> Self {
        let names = summary.goal.names();
        let rows = Prepared::naming(&summary.rows, names.iter().flatten().copied().collect());
        let summarizer = Summarizer {
            inputs: names.iter().map(|name| rows.nth((*name)?)).collect(),
            rows,
            sibling: summary.sibling.as_ref().map(Prepared::new),
            named: Vec::new(),
            sibling_hash: Vec::new(),
            sibling_verdict: Ok(false),
            partial: Partial::new(summary, bounds.bytes),
        };
        Self { summarizer: Some(summarizer), ..Self::new(std::slice::from_ref(&summary.rows), bounds) }
    }

    /// Works like [`Self::run`] on this many ranges, but adds their rows to [`Self::partial`]. After an error, that
    /// summary must not be used.
    pub fn summarize<R: SummaryRecords>(
        &mut self,
        records: &mut R,
        ranges: usize,
    ) -> Result<Vec<Outcome>, R::Error> {
        let mut run = Run { all: self, records, ranges: Vec::new(), waiting: Vec::new(), waiting_bytes: 0 };
        while run.ranges.len() < ranges && run.may_go_on(0)? {
            run.summarize_range()?;
        }
        run.settle()?;
        Ok(run.ranges.into_iter().map(|range| range.outcome).collect())
    }

    /// The summary of all runs so far, if this is the evaluation of a summary.
    pub fn partial(&self) -> Option<&Partial> {
        self.summarizer.as_ref().map(|summarizer| &summarizer.partial)
    }
}

impl<R: SummaryRecords> Run<'_, '_, R> {
    fn summarize_range(&mut self) -> Result<(), R::Error> {
        let nth = self.ranges.len();
        self.ranges.push(Range {
            ask: Ask::default(),
            draws: None,
            waiting: 0,
            waited: 0,
            outcome: Outcome::default(),
        });
        self.records.seek(nth)?;
        let (mut may_lack_sibling, mut beyond_hash, mut beyond) = (true, Vec::new(), 0);
        while let Some(record) = self.records.next()? {
            let (role, sort_at) = self.role(&record);
            let sibling = match role {
                Role::Row if may_lack_sibling => self.find_sibling(&record.key[..sort_at])?,
                _ => None,
            };
            may_lack_sibling &= !matches!(role, Role::Row | Role::Sibling);
            let bytes = self.bytes_of(&record, role)
                + sibling.as_ref().map_or(0, |it| self.bytes_of(it, Role::Sibling));
            // A record that is not live may stand for many deleted keys.
            let reads_clock =
                !record.is_live || self.all.spent.examined.is_multiple_of(RECORDS_PER_CLOCK_READ);
            if !self.is_within_bounds(bytes, reads_clock)? {
                self.ranges[nth].outcome.next = Some(record.key);
                return Ok(());
            }
            if role == Role::Beyond {
                let hash_part = &record.key[..sort_at];
                if beyond_hash != hash_part {
                    hash_part.clone_into(&mut beyond_hash);
                    beyond = 0;
                }
                beyond += 1;
                if beyond == SKIP_AFTER {
                    self.records.skip_hash_key(hash_part)?;
                }
            }
            if let Some(sibling) = sibling {
                self.examine(nth, sibling, Role::Sibling, sort_at);
            }
            self.examine(nth, record, role, sort_at);
        }
        self.all.has_got_on = true;
        Ok(())
    }

    fn summarizer(&self) -> &Summarizer<'_> {
        self.all.summarizer.as_ref().expect("the evaluation is that of a summary")
    }

    /// Also returns where the sort key begins.
    fn role(&self, record: &Record<R::Place>) -> (Role, usize) {
        let if_live = |role| if record.is_live { role } else { Role::Unwanted };
        let Some((hash_part, sort)) = record.sort_at.and_then(|at| record.key.split_at_checked(at)) else {
            return (if_live(Role::Misfit), 0);
        };
        let Summarizer { rows, sibling, .. } = self.summarizer();
        let kind = &rows.plan.layout.kind[..];
        let role = if !self.records.has_hash_prefix(hash_part) {
            Role::Beyond
        } else if sort.starts_with(kind) {
            if_live(match self.all.plans[0].sight(sort) {
                Ok(Sight::Row) => Role::Row,
                Ok(Sight::Head | Sight::Unwanted) => Role::Unwanted,
                Err(_) => Role::Misfit,
            })
        } else if sort > kind {
            Role::Beyond
        } else if sibling.as_ref().is_some_and(|sibling| sibling.plan.layout.kind == sort) {
            if_live(Role::Sibling)
        } else {
            Role::Unwanted
        };
        (role, hash_part.len())
    }

    fn find_sibling(&mut self, hash_part: &[u8]) -> Result<Option<Record<R::Place>>, R::Error> {
        let Some(sibling) = &self.summarizer().sibling else { return Ok(None) };
        let key = [hash_part, &sibling.plan.layout.kind].concat();
        Ok(self.records.find(key.into())?.filter(|record| record.is_live))
    }

    fn bytes_of(&self, record: &Record<R::Place>, role: Role) -> usize {
        record.key.len() + if self.summarizer().needs_value(role) { record.value_len } else { 0 }
    }

    /// Adds a record at once if it needs no read and nothing waits before it. Otherwise the record waits.
    fn examine(&mut self, range: usize, record: Record<R::Place>, role: Role, sort_at: usize) {
        self.all.has_got_on = true;
        self.all.spent.examined += 1;
        self.all.spent.examined_bytes += record.key.len();
        match role {
            Role::Row | Role::Sibling => {}
            Role::Misfit => return self.ranges[range].misfit(record.key, &mut self.all.spent),
            Role::Unwanted | Role::Beyond => return,
        }
        let (is_head, needs_value) = (role == Role::Sibling, self.summarizer().needs_value(role));
        let one = Waiting { range, record, sort_at, is_head, needs_value, draw: 0 };
        if self.waiting.is_empty() {
            if !is_head && self.summarizer().verdict(&one.record.key[..sort_at]) == Ok(false) {
                return;
            }
            if let Some(value) =
                if needs_value { self.records.inline_value(&one.record) } else { Some(&[][..]) }
            {
                self.all.spent.examined_bytes += value.len();
                return self.fold(&one, value);
            }
        }
        self.waiting_bytes += ROW_BYTES + one.record.key.len() + one.record.value_len;
        self.waiting.push(one);
    }
}

impl<R: Records> Run<'_, '_, R> {
    pub(super) fn fold(&mut self, one: &Waiting<R::Place>, value: &[u8]) {
        let all = &mut *self.all;
        let Some(summarizer) = &mut all.summarizer else { return };
        if summarizer.add(&all.plans[0], one, value).is_err() {
            self.ranges[one.range].misfit(one.record.key.clone(), &mut all.spent);
        }
        all.has_stopped |= summarizer.partial.refusal().is_some();
    }
}
