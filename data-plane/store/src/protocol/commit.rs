//! Checks a commit against its limits, and converts its parts and its outcome. Pure.

use super::wire::{check_encoding, check_key_len, mutation_from_wire, outcome_to_wire};
use crate::protocol::Answer;
use bytes::Bytes;
use foldhash::HashMap;
use undb_engine::command::{Check, Op, Outcome, Part};
use undb_proto::v1::commit_response::Outcome as WireOutcome;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_types::{
    BATCH_BYTES_MAX, KeyPrefixes, KeyRange, LARGE_BATCH_LEN_MAX, Partitioning, TRANSACTION_BYTES_MAX,
    TRANSACTION_PARTS_MAX, TRANSACTION_RECORDS_MAX,
};

/// The most stores in the address of a shard, which locks and commit records keep.
const STORES_MAX: usize = 16;

pub(crate) fn invalid(message: impl Into<String>) -> v1::Error {
    wire_error(ErrorCode::InvalidArgument, message)
}

fn check_max(what: &str, count: usize, max: usize) -> Answer {
    if count <= max {
        return Ok(());
    }
    let message = format!("the transaction has {count} {what}, but at most {max} are allowed; divide it");
    Err(wire_error(ErrorCode::TooLarge, message))
}

/// Returns the number of records that checks cover. An empty check counts as one.
pub(crate) fn checked_records(checks: &[v1::Check]) -> usize {
    let records = |check: &v1::Check| usize::try_from(check.count.max(1)).unwrap_or(usize::MAX);
    checks.iter().map(records).fold(0, usize::saturating_add)
}

pub(crate) fn check_records(records: usize) -> Answer {
    check_max("records that it writes or checks", records, TRANSACTION_RECORDS_MAX)
}

fn mutation_bytes(mutation: &v1::Mutation) -> usize {
    let value = if let Some(v1::mutation::Op::Put(put)) = &mutation.op { put.value.len() } else { 0 };
    let wanted = match mutation.condition.as_ref().and_then(|condition| condition.want.as_ref()) {
        Some(v1::condition::Want::Value(value)) => value.len(),
        _ => 0,
    };
    mutation.key.len() + value + wanted
}

fn check_limits(parts: &[v1::TransactionPart]) -> Answer {
    check_max("parts", parts.len(), TRANSACTION_PARTS_MAX)?;
    let (mut records, mut bytes) = (0_usize, 0);
    for v1::TransactionPart { checks, mutations, .. } in parts {
        check_max("mutations and checks in one part", checks.len() + mutations.len(), LARGE_BATCH_LEN_MAX)?;
        let written: usize = mutations.iter().map(mutation_bytes).sum();
        let checked: usize = checks.iter().map(v1::Check::key_bytes).sum();
        // As in a batch, a single mutation may be as large as any record.
        let counted = if mutations.len() == 1 { checked } else { checked + written };
        check_max("bytes in one part", counted, BATCH_BYTES_MAX)?;
        records = records.saturating_add(checked_records(checks)).saturating_add(mutations.len());
        bytes += written;
    }
    check_records(records)?;
    check_max("bytes of keys and values", bytes, TRANSACTION_BYTES_MAX)
}

/// Returns the table of a part, or 0 if it has no address.
pub(crate) fn table_of(part: &v1::TransactionPart) -> u64 {
    part.shard.as_ref().map_or(0, |shard| shard.table_id)
}

/// Refuses a transaction that is too large or malformed, and returns its anchor.
pub(crate) fn check_commit(header: &v1::Header, parts: &[v1::TransactionPart]) -> Answer<Bytes> {
    check_limits(parts)?;
    let mut is_taken = vec![false; parts.iter().map(|part| part.mutations.len()).sum()];
    let mut owners = HashMap::default();
    for (number, part) in parts.iter().enumerate() {
        if part.shard.as_ref().is_none_or(|shard| shard.store_ids.len() > STORES_MAX) {
            return Err(invalid(format!(
                "part {number} needs a shard address with at most {STORES_MAX} stores"
            )));
        }
        if part.mutations.is_empty() && part.checks.is_empty() {
            return Err(invalid(format!("part {number} has neither a check nor a mutation")));
        }
        let mut take =
            |index: &u32| is_taken.get_mut(*index as usize).is_some_and(|is| !std::mem::replace(is, true));
        if part.indexes.len() != part.mutations.len() || !part.indexes.iter().all(&mut take) {
            let rule = "every mutation needs an index of its own, below the number of mutations";
            return Err(invalid(format!("the indexes of part {number} are invalid: {rule}")));
        }
        let is_shared = |one: &'_ v1::Mutation| {
            *owners.entry((table_of(part), one.key.clone())).or_insert(number) != number
        };
        if parts.len() > 1 && part.mutations.iter().any(is_shared) {
            return Err(invalid(format!("a key of part {number} also has a mutation in an earlier part")));
        }
    }
    let numbered = || parts.iter().enumerate();
    let written =
        numbered().flat_map(|(n, part)| part.mutations.iter().map(move |m| (table_of(part), &m.key, n)));
    let checked =
        numbered().flat_map(|(n, part)| part.checks.iter().map(move |c| (table_of(part), &c.start, n)));
    let Some((table_id, anchor, 0)) = written.min().or_else(|| checked.min()) else {
        return Err(invalid(
            "the first part must have the smallest key that the transaction writes, or else checks",
        ));
    };
    if table_id != header.table_id
        || parts[0].shard.as_ref().is_none_or(|home| home.shard_id != header.shard_id)
    {
        return Err(invalid("a commit must be sent to the shard of its first part"));
    }
    Ok(anchor.clone())
}

fn outside() -> v1::Error {
    invalid("a key of the request is outside the shard that it names")
}

/// Converts the filter of a check or a turn. A filter without prefixes counts as absent.
pub(crate) fn filter_from_wire(filter: Option<v1::KeyPrefixes>) -> Answer<Option<KeyPrefixes>> {
    let v1::KeyPrefixes { offset, prefixes } = filter.unwrap_or_default();
    let offset = u8::try_from(offset)
        .map_err(|_| invalid(format!("the offset of a filter is {offset}, but it must be at most 255")))?;
    Ok((!prefixes.is_empty()).then(|| KeyPrefixes::new(offset, prefixes)))
}

/// Converts a check for the shard with this range. A check that the shard's end has cut never holds.
pub(crate) fn check_from_wire(check: &v1::Check, range: &KeyRange) -> Answer<Check> {
    let v1::Check { start, end, is_point, filter, count, position, shard_id, index } = check.clone();
    // A bound may be the first key after the longest one.
    [&start, &end].into_iter().try_for_each(|bound| check_key_len(bound.get(1..).unwrap_or_default()))?;
    if !range.contains(&start) {
        return Err(outside());
    }
    let filter = filter_from_wire(filter)?.filter(|_| !is_point);
    let mut check = Check { start, end, is_point, filter, count, position, shard_id, index };
    check.restrict_to(range);
    Ok(check)
}

/// Converts a part for the shard with this range. The home does not know the partitioning of other tables.
pub(crate) fn part_from_wire(
    part: &v1::TransactionPart,
    range: &KeyRange,
    partitioning: Option<Partitioning>,
) -> Answer<Part> {
    let convert = |mutation: &v1::Mutation| {
        if matches!(mutation.op, Some(v1::mutation::Op::DeleteRange(_) | v1::mutation::Op::Replicate(_))) {
            return Err(invalid("a transaction cannot delete a range or replicate a record"));
        }
        if !range.contains(&mutation.key) {
            return Err(outside());
        }
        let mutation = mutation_from_wire(v1::Mutation { is_local: false, ..mutation.clone() }, range)?;
        if let Some(partitioning) = partitioning.filter(|_| mutation.op != Op::Delete) {
            check_encoding(&mutation.key, partitioning)?;
        }
        Ok(mutation)
    };
    Ok(Part {
        checks: part.checks.iter().map(|check| check_from_wire(check, range)).collect::<Answer<_>>()?,
        mutations: part.mutations.iter().map(convert).collect::<Answer<_>>()?,
        indexes: part.indexes.clone(),
    })
}

/// Returns the response for the home's outcome, which may be that of a plain write with the same request id.
pub fn commit_to_wire(outcome: Outcome) -> Answer<v1::CommitResponse> {
    let version = match &outcome {
        Outcome::Conflict => {
            return Ok(v1::CommitResponse { outcome: WireOutcome::Conflict.into(), ..Default::default() });
        }
        Outcome::Committed { version, .. } => *version,
        Outcome::Applied { results } => results.iter().map(|result| result.version).max().unwrap_or(0),
        _ => 0,
    };
    let v1::WriteResponse { applied, failed, results, .. } = outcome_to_wire(outcome)?;
    let outcome = if applied { WireOutcome::Committed } else { WireOutcome::ConditionFailed };
    Ok(v1::CommitResponse { outcome: outcome.into(), version, results, failed, ..Default::default() })
}
