//! The commands of transactions as bytes. They follow the action byte 4, and only entries of version 2 have them.
//!
//! ```text
//! 1 prepare      attempt | number u32 | wants_results u8 | part
//! 2 decide       attempt id | anchor | wants_results u8 | participants | has u8 [outcome] | has u8 [indexed results] | part
//! 3 finish       lock id | commit
//! 4 ask          lock id | anchor
//! 5 forget       count u32 | attempt ids
//! 6 raise clock  above u64
//! attempt id     clock u64 | nonce u64
//! attempt        attempt id | began_ms u64 | anchor | home
//! lock id        attempt id | part u32
//! commit         has u8 [stamp u64 | receipt u64]
//! participants   count u32 | (part u32, receipt u64, address)...
//! part           count u32 | checks | count u32 | indexes u32... | count u32 | mutations
//! check          shape u8 (0 range, 1 point, 2 filtered range) | start | end | count u64 | position u64 | [filter]
//! filter         offset u8 | count u32 | prefixes
//! ```

use super::outcome::{put_indexed, read_indexed};
use super::wire::{FormatError, Reader, put_bytes};
use super::{
    Attempt, AttemptId, Check, Commit, Decide, LockId, Mutation, Outcome, Part, Participant, Prepare, Record,
    TransactionCommand, put_outcome, read_outcome,
};
use bytes::{BufMut, Bytes};
use undb_types::KeyPrefixes;

const POINT: u8 = 1;
const FILTERED_RANGE: u8 = 2;

/// Returns an upper bound of the bytes of a command, apart from its mutations.
pub(super) fn transaction_len(command: &TransactionCommand) -> usize {
    const FIXED: usize = 96;
    let record = |record: &Option<Record>| {
        record.as_ref().map_or(0, |record| 29 + record.value.as_ref().map_or(0, Bytes::len))
    };
    let part = command
        .part()
        .map_or(0, |part| 4 * part.indexes.len() + part.checks.iter().map(check_len).sum::<usize>());
    let rest = match command {
        TransactionCommand::Prepare(Prepare { attempt, .. }) => attempt.anchor.len() + attempt.home.len(),
        TransactionCommand::Decide(Decide { anchor, participants, refusal, results, .. }) => {
            let refusal = match refusal {
                Some(Outcome::ConditionFailed { current, .. }) => record(current),
                Some(Outcome::Rejected { message, .. }) => message.len(),
                _ => 0,
            };
            let results = results.iter().flatten().map(|(_, result)| 21 + record(&result.previous));
            let participants = participants.iter().map(|participant| 16 + participant.address.len());
            anchor.len() + refusal + results.chain(participants).sum::<usize>()
        }
        TransactionCommand::Ask { anchor, .. } => anchor.len(),
        TransactionCommand::Forget(attempts) => 16 * attempts.len(),
        TransactionCommand::Finish { .. } | TransactionCommand::RaiseClock { .. } => 0,
    };
    FIXED + part + rest
}

/// Appends a command up to the count of its mutations, which the caller appends if it has a part.
pub(super) fn put_transaction(out: &mut Vec<u8>, command: &TransactionCommand) {
    match command {
        TransactionCommand::Prepare(prepare) => {
            out.put_u8(1);
            put_attempt(out, &prepare.attempt);
            out.put_u32_le(prepare.number);
            out.put_u8(prepare.wants_results.into());
        }
        TransactionCommand::Decide(decide) => {
            out.put_u8(2);
            put_attempt_id(out, decide.attempt);
            put_bytes(out, &decide.anchor);
            out.put_u8(decide.wants_results.into());
            put_participants(out, &decide.participants);
            out.put_u8(decide.refusal.is_some().into());
            decide.refusal.iter().for_each(|refusal| put_outcome(out, refusal));
            out.put_u8(decide.results.is_some().into());
            decide.results.iter().for_each(|results| put_indexed(out, results));
        }
        TransactionCommand::Finish { lock, commit } => {
            out.put_u8(3);
            put_lock_id(out, *lock);
            put_commit(out, *commit);
        }
        TransactionCommand::Ask { lock, anchor } => {
            out.put_u8(4);
            put_lock_id(out, *lock);
            put_bytes(out, anchor);
        }
        TransactionCommand::Forget(attempts) => {
            out.put_u8(5);
            out.put_u32_le(attempts.len() as u32);
            attempts.iter().for_each(|attempt| put_attempt_id(out, *attempt));
        }
        TransactionCommand::RaiseClock { above } => {
            out.put_u8(6);
            out.put_u64_le(*above);
        }
    }
    let Some(part) = command.part() else { return };
    out.put_u32_le(part.checks.len() as u32);
    part.checks.iter().for_each(|check| put_check(out, check));
    out.put_u32_le(part.indexes.len() as u32);
    part.indexes.iter().for_each(|index| out.put_u32_le(*index));
    out.put_u32_le(part.mutations.len() as u32);
}

/// For a command with a part, `read_mutations` reads the count of its mutations and the mutations.
pub(super) fn read_transaction(
    reader: &mut Reader<'_>,
    read_mutations: impl FnOnce(&mut Reader<'_>) -> Result<Vec<Mutation>, FormatError>,
) -> Result<TransactionCommand, FormatError> {
    Ok(match reader.u8()? {
        1 => TransactionCommand::Prepare(Prepare {
            attempt: read_attempt(reader)?,
            number: reader.u32()?,
            wants_results: reader.flag("results flag")?,
            part: read_part(reader, read_mutations)?,
        }),
        2 => TransactionCommand::Decide(Decide {
            attempt: read_attempt_id(reader)?,
            anchor: reader.bytes()?,
            wants_results: reader.flag("results flag")?,
            participants: read_participants(reader)?,
            refusal: reader.flag("refusal flag")?.then(|| read_outcome(reader)).transpose()?,
            results: reader.flag("results flag")?.then(|| read_indexed(reader)).transpose()?,
            part: read_part(reader, read_mutations)?,
        }),
        3 => TransactionCommand::Finish { lock: read_lock_id(reader)?, commit: read_commit(reader)? },
        4 => TransactionCommand::Ask { lock: read_lock_id(reader)?, anchor: reader.bytes()? },
        5 => {
            let count = reader.count("attempt count", 16)?;
            TransactionCommand::Forget((0..count).map(|_| read_attempt_id(reader)).collect::<Result<_, _>>()?)
        }
        6 => TransactionCommand::RaiseClock { above: reader.u64()? },
        other => return Err(reader.bad("transaction command", other.into(), 1)),
    })
}

fn read_part(
    reader: &mut Reader<'_>,
    read_mutations: impl FnOnce(&mut Reader<'_>) -> Result<Vec<Mutation>, FormatError>,
) -> Result<Part, FormatError> {
    let count = reader.count("check count", 25)?;
    let checks = (0..count).map(|_| read_check(reader)).collect::<Result<_, _>>()?;
    let count = reader.count("index count", 4)?;
    let indexes = (0..count).map(|_| reader.u32()).collect::<Result<_, _>>()?;
    Ok(Part { checks, indexes, mutations: read_mutations(reader)? })
}

fn check_len(check: &Check) -> usize {
    let filter_len =
        |filter: &KeyPrefixes| 5 + filter.prefixes().iter().map(|prefix| 4 + prefix.len()).sum::<usize>();
    25 + check.start.len() + check.end.len() + check.filter.as_ref().map_or(0, filter_len)
}

fn put_check(out: &mut Vec<u8>, check: &Check) {
    out.put_u8(if check.filter.is_some() { FILTERED_RANGE } else { check.is_point.into() });
    put_bytes(out, &check.start);
    put_bytes(out, &check.end);
    out.put_u64_le(check.count);
    out.put_u64_le(check.position);
    if let Some(filter) = &check.filter {
        out.put_u8(filter.offset());
        out.put_u32_le(filter.prefixes().len() as u32);
        filter.prefixes().iter().for_each(|prefix| put_bytes(out, prefix));
    }
}

fn read_filter(reader: &mut Reader<'_>) -> Result<KeyPrefixes, FormatError> {
    let (offset, count) = (reader.u8()?, reader.count("prefix count", 4)?);
    Ok(KeyPrefixes::new(offset, (0..count).map(|_| reader.bytes()).collect::<Result<_, _>>()?))
}

fn read_check(reader: &mut Reader<'_>) -> Result<Check, FormatError> {
    let shape = reader.u8()?;
    if shape > FILTERED_RANGE {
        return Err(reader.bad("shape of a check", shape.into(), 1));
    }
    Ok(Check {
        is_point: shape == POINT,
        start: reader.bytes()?,
        end: reader.bytes()?,
        count: reader.u64()?,
        position: reader.u64()?,
        filter: (shape == FILTERED_RANGE).then(|| read_filter(reader)).transpose()?,
        ..Check::default()
    })
}

fn put_attempt_id(out: &mut Vec<u8>, id: AttemptId) {
    out.put_u64_le(id.clock);
    out.put_u64_le(id.nonce);
}

fn read_attempt_id(reader: &mut Reader<'_>) -> Result<AttemptId, FormatError> {
    Ok(AttemptId { clock: reader.u64()?, nonce: reader.u64()? })
}

pub(crate) fn put_attempt(out: &mut Vec<u8>, attempt: &Attempt) {
    put_attempt_id(out, attempt.id);
    out.put_u64_le(attempt.began_ms);
    put_bytes(out, &attempt.anchor);
    put_bytes(out, &attempt.home);
}

pub(crate) fn read_attempt(reader: &mut Reader<'_>) -> Result<Attempt, FormatError> {
    Ok(Attempt {
        id: read_attempt_id(reader)?,
        began_ms: reader.u64()?,
        anchor: reader.bytes()?,
        home: reader.bytes()?,
    })
}

pub(super) fn put_lock_id(out: &mut Vec<u8>, id: LockId) {
    put_attempt_id(out, id.attempt);
    out.put_u32_le(id.part);
}

pub(super) fn read_lock_id(reader: &mut Reader<'_>) -> Result<LockId, FormatError> {
    Ok(LockId { attempt: read_attempt_id(reader)?, part: reader.u32()? })
}

pub(super) fn put_commit(out: &mut Vec<u8>, commit: Option<Commit>) {
    out.put_u8(commit.is_some().into());
    if let Some(commit) = commit {
        out.put_u64_le(commit.stamp);
        out.put_u64_le(commit.receipt);
    }
}

pub(super) fn read_commit(reader: &mut Reader<'_>) -> Result<Option<Commit>, FormatError> {
    reader
        .flag("commit flag")?
        .then(|| Ok(Commit { stamp: reader.u64()?, receipt: reader.u64()? }))
        .transpose()
}

pub(crate) fn put_participants(out: &mut Vec<u8>, participants: &[Participant]) {
    out.put_u32_le(participants.len() as u32);
    for participant in participants {
        out.put_u32_le(participant.part);
        out.put_u64_le(participant.receipt);
        put_bytes(out, &participant.address);
    }
}

pub(crate) fn read_participants(reader: &mut Reader<'_>) -> Result<Vec<Participant>, FormatError> {
    let count = reader.count("participant count", 16)?;
    // The address is copied, so that a commit record does not keep its entry in memory.
    let mut read = || {
        let (part, receipt) = (reader.u32()?, reader.u64()?);
        Ok(Participant { part, receipt, address: Bytes::copy_from_slice(&reader.bytes()?) })
    };
    (0..count).map(|_| read()).collect()
}
