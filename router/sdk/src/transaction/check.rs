//! Reads that return checks, and the validation of checks without a log entry.

use crate::invoke::{Anchor, Unanswered};
use crate::many::{SPLIT_ROUNDS_MAX, splitting};
use crate::own_writes::Touched;
use crate::route::ShardRoute;
use crate::table::{ValueWanted, unfit};
use crate::{Commit, Consistency, Error, Key, Record, Result, Span, Table, VIEW_KEYS_MAX};
use bytes::{Buf, BufMut, Bytes};
use futures::future::{BoxFuture, join_all};
use prost::Message;
use undb_proto::v1::{self, kv_request, kv_response, validate_response::Verdict};
use undb_types::{BATCH_LEN_MAX, KeyRange};

/// What a read has seen in one key or range. A [`Commit`](crate::Commit) with it succeeds only if that is still the same.
#[derive(Clone, Debug, PartialEq)]
pub struct Check {
    table_id: u64,
    /// The term of the table's link before the read. Another term can mean another site, whose log is unrelated.
    link_term: u64,
    wire: v1::Check,
}

/// The records of some keys with their checks, and whether they are of one moment.
type CheckedRecords = (Vec<(Option<Record>, Check)>, bool);

impl Check {
    pub(crate) fn new(table_id: u64, link_term: u64, wire: v1::Check) -> Self {
        Self { table_id, link_term, wire }
    }

    /// Returns a form that can pass through another process. It is neither secret nor trusted.
    pub fn to_bytes(&self) -> Bytes {
        let mut bytes = Vec::new();
        bytes.put_u64(self.table_id);
        bytes.put_u64(self.link_term);
        bytes.extend(self.wire.encode_to_vec());
        bytes.into()
    }

    /// Decodes the result of [`to_bytes`](Self::to_bytes).
    pub fn from_bytes(mut bytes: &[u8]) -> Result<Self> {
        let damaged = || Error::invalid("the check is damaged; send it exactly as the read returned it");
        let table_id = bytes.try_get_u64().map_err(|_| damaged())?;
        let link_term = bytes.try_get_u64().map_err(|_| damaged())?;
        Ok(Self { table_id, link_term, wire: v1::Check::decode(bytes).map_err(|_| damaged())? })
    }

    #[doc(hidden)] // For tests that stand in for a store.
    pub fn from_wire(table_id: u64, wire: v1::Check) -> Self {
        Self::new(table_id, 0, wire)
    }

    #[doc(hidden)]
    pub fn wire(&self) -> &v1::Check {
        &self.wire
    }

    #[doc(hidden)] // For proxies.
    pub fn table_id(&self) -> u64 {
        self.table_id
    }

    /// Returns the encoded keys that it covers.
    #[doc(hidden)] // For proxies.
    pub fn range(&self) -> KeyRange {
        let v1::Check { start, end, is_point, .. } = &self.wire;
        let end = if *is_point { [&start[..], &[0]].concat().into() } else { end.clone() };
        KeyRange { start: start.clone(), end }
    }

    pub(crate) fn require_table(&self, table: &Table) -> Result<()> {
        // Only the gateway knows which table has the name now, and it compares the ids itself.
        if self.table_id == table.id() || table.through_gateway().is_some() {
            return Ok(());
        }
        Err(Error::invalid(format!(
            "a check was not read from table {:?}, or the table has been created again since; read again",
            table.name()
        )))
    }
}

/// Combines the verdicts on two sets of checks, as [`Table::unchanged`] returns them.
pub(super) fn both(a: Option<bool>, b: Option<bool>) -> Option<bool> {
    if a == Some(false) || b == Some(false) { Some(false) } else { a.and(b) }
}

impl Table {
    /// Returns the handle through which a transaction reaches this table.
    pub(crate) fn for_transaction(&self) -> Self {
        Self { consistency: Consistency::Linearizable, omits_versions: false, ..self.at_primary() }
    }

    /// Returns the records at `keys`, in their order, each with its check. The read is linearizable and at the primary site,
    /// whatever this handle says.
    pub async fn get_checked<K: Into<Key>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<(Option<Record>, Check)>> {
        let keys = keys.into_iter().map(Into::into).collect();
        Ok(self.read_checked(keys, ValueWanted::Yes).await?.0)
    }

    /// Like [`Table::get_checked`], without values.
    pub async fn meta_checked<K: Into<Key>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<(Option<Record>, Check)>> {
        let keys = keys.into_iter().map(Into::into).collect();
        Ok(self.read_checked(keys, ValueWanted::No).await?.0)
    }

    /// Returns the check that a span of stored keys in one shard is empty, without reading it. A commit can rely on it, but
    /// [`Table::unchanged`] cannot confirm it, because it names no moment since which it has held.
    #[doc(hidden)] // For proxies.
    pub fn empty_check(&self, span: &Span) -> Result<Check> {
        let KeyRange { start, end } = span.encode(self.partitioning())?;
        Ok(Check::new(self.id(), self.link_term(), v1::Check { start, end, ..Default::default() }))
    }

    pub(super) fn read_checked(
        &self,
        keys: Vec<Key>,
        wanted: ValueWanted,
    ) -> BoxFuture<'_, Result<CheckedRecords>> {
        Box::pin(async move {
            let table = self.for_transaction();
            table.move_keys(&keys).await?;
            let partitioning = table.partitioning();
            let encoded = keys.iter().map(|key| key.encode(partitioning)).collect::<Result<Vec<_>>>()?;
            if let Some(gateway) = table.through_gateway() {
                return Ok((gateway.get_checked(keys, wanted).await?, encoded.len() <= 1));
            }
            table.redirect_read(|| Touched::keys(&encoded)).await?;
            let (table_id, link_term) = (table.id(), table.link_term());
            let get = |group: &[usize]| {
                kv_request::Op::Get(v1::GetRequest {
                    keys: group.iter().map(|index| encoded[*index].clone()).collect(),
                    no_value: matches!(wanted, ValueWanted::No),
                    wants_checks: true,
                    ..Default::default()
                })
            };
            let answers = table.ask_shards("get", &encoded, VIEW_KEYS_MAX, &get).await?;
            let is_one_view = answers.len() <= 1;
            let mut found = Vec::with_capacity(encoded.len());
            for (group, answer) in answers {
                let kv_response::Result::Get(answer) = answer else { return Err(unfit()) };
                if answer.records.len() != group.len() {
                    return Err(unfit());
                }
                if answer.checks.len() != group.len() {
                    return Err(unfit());
                }
                for ((index, read), check) in group.into_iter().zip(answer.records).zip(answer.checks) {
                    let wire = v1::Check { start: encoded[index].clone(), is_point: true, ..check };
                    let record = read.record.map(Record::from);
                    if matches!(wanted, ValueWanted::Yes) {
                        self.refuse_redis_value(&encoded[index], record.as_ref())?;
                    }
                    found.push((index, (record, Check::new(table_id, link_term, wire))));
                }
            }
            found.sort_unstable_by_key(|(index, _)| *index);
            Ok((found.into_iter().map(|(_, checked)| checked).collect(), is_one_view))
        })
    }

    /// Repeats checks of this table without a log entry. Returns `Some(true)` if they have held at every moment since they
    /// were read, and `Some(false)` if one fails. `None` means that they hold, but a record may have come and gone.
    pub async fn unchanged(&self, checks: &[Check]) -> Result<Option<bool>> {
        self.validate(checks).await
    }

    fn validate<'a>(&'a self, checks: &'a [Check]) -> BoxFuture<'a, Result<Option<bool>>> {
        Box::pin(async move {
            checks.iter().try_for_each(|check| check.require_table(self))?;
            let table = self.for_transaction();
            if let Some(gateway) = table.through_gateway().filter(|_| !checks.is_empty()) {
                let commit =
                    checks.iter().fold(Commit::new(), |commit, check| commit.check(&table, check.clone()));
                let outcome = gateway.commit(&commit).await?;
                return Ok((!outcome.is_committed()).then_some(false));
            }
            let starts: Vec<Bytes> = checks.iter().map(|check| check.wire.start.clone()).collect();
            let validate = |group: &[usize]| {
                let checks = group.iter().map(|index| checks[*index].wire.clone()).collect();
                kv_request::Op::Validate(v1::ValidateRequest { checks, ..Default::default() })
            };
            let answers = table.ask_shards("validate", &starts, BATCH_LEN_MAX, &validate).await?;
            let link_term = table.link_term();
            let mut verdict = checks.iter().all(|check| check.link_term == link_term).then_some(true);
            for (_, answer) in answers {
                let kv_response::Result::Validate(answer) = answer else { return Err(unfit()) };
                let of_shard = match answer.verdict() {
                    Verdict::Unchanged => Some(true),
                    Verdict::Changed => Some(false),
                    Verdict::Unknown => None,
                };
                verdict = both(verdict, of_shard);
            }
            Ok(verdict)
        })
    }

    /// Reads or discards the marks of some keys. A key's mark changes when it is written, and when its leader has lost the mark.
    /// The result has 0 for a mark that was discarded, or whose store is too old to keep marks.
    #[doc(hidden)] // For proxies.
    pub async fn marks(&self, keys: &[Key], action: v1::validate_request::Marks) -> Result<Vec<u32>> {
        self.move_keys(keys).await?;
        let encode = |key: &Key| key.encode(self.partitioning());
        let encoded = keys.iter().map(encode).collect::<Result<Vec<_>>>()?;
        let ask = |group: &[usize]| {
            let check = |index: &usize| v1::Check {
                start: encoded[*index].clone(),
                is_point: true,
                ..Default::default()
            };
            let checks = group.iter().map(check).collect();
            kv_request::Op::Validate(v1::ValidateRequest { checks, marks: action.into() })
        };
        let mut marks = vec![0; keys.len()];
        for (group, answer) in
            self.for_transaction().ask_shards("validate", &encoded, BATCH_LEN_MAX, &ask).await?
        {
            let kv_response::Result::Validate(answer) = answer else { return Err(unfit()) };
            group.into_iter().zip(answer.marks).for_each(|(index, mark)| marks[index] = mark);
        }
        Ok(marks)
    }

    /// Sends a read for each group of at most `len_max` keys of one shard. Returns each answer with the indexes of its keys.
    async fn ask_shards(
        &self,
        name: &'static str,
        keys: &[Bytes],
        len_max: usize,
        build: &(dyn Fn(&[usize]) -> kv_request::Op + Sync),
    ) -> Result<Vec<(Vec<usize>, kv_response::Result)>> {
        let mut answers = Vec::new();
        let mut left: Vec<usize> = (0..keys.len()).collect();
        for _ in 0..SPLIT_ROUNDS_MAX {
            let mut calls = Vec::new();
            for group in self.by_shard(keys, &std::mem::take(&mut left), len_max) {
                calls.push(async move {
                    let op = |shard: &ShardRoute| {
                        group.iter().all(|index| shard.range.contains(&keys[*index])).then(|| build(&group))
                    };
                    let answer = self.read(name).run(&Anchor::At(keys[group[0]].clone()), &op).await;
                    (group, answer)
                });
            }
            for (group, answer) in join_all(calls).await {
                match answer {
                    Ok((answer, _)) => answers.push((group, answer)),
                    Err(Unanswered::Regroup) => left.extend(group),
                    Err(other) => return Err(other.into_error()),
                }
            }
            if left.is_empty() {
                return Ok(answers);
            }
        }
        Err(splitting())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_survives_its_encoding_and_a_truncated_one_is_refused() {
        let wire =
            v1::Check { start: "k".into(), is_point: true, count: 1, position: 7, ..Default::default() };
        let check = Check::new(3, 9, wire);
        assert_eq!(Check::from_bytes(&check.to_bytes()).expect("intact"), check);
        assert!(Check::from_bytes(&check.to_bytes()[..15]).is_err());
        assert!(check.range().contains(b"k") && !check.range().contains(b"k\0"));
    }

    #[test]
    fn a_change_outweighs_an_unknown_verdict() {
        assert_eq!([both(None, Some(false)), both(Some(false), None)], [Some(false); 2]);
        assert_eq!([both(None, Some(true)), both(Some(true), None)], [None; 2]);
        assert_eq!(both(Some(true), Some(true)), Some(true));
    }
}
