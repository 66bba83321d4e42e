//! Bytes to commands, and where in the bytes each value record lies. The layout is in `encode.rs`.

use super::encode::{
    FORMAT_VERSION, HAS_CONDITION, HAS_KIND_GUARD, HAS_REQUEST, IS_LOCAL, IS_MERGED,
    JOINT_POSITIONS_FORMAT_VERSION, RETURN_PREVIOUS,
};
use super::transaction_wire::read_transaction;
use super::wire::{FormatError, Reader};
use super::{Action, Command, Condition, EntryHeader, Expiry, Foreign, Mutation, NewExpiry, Op, RequestId};
use crate::record::{RECORD_HEADER_LEN, lengths, verified_lengths};
use crate::tree::Presence;
use bytes::Bytes;
use smallvec::SmallVec;
use undb_types::Replication;

const WHAT: &str = "command entry";
const COMMAND_BYTES_MIN: usize = 2;
const MUTATION_BYTES_MIN: usize = 6;

/// What a payload says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decoded {
    /// What the leader said about the whole entry.
    pub header: EntryHeader,
    /// In order of execution.
    pub commands: Vec<DecodedCommand>,
}

/// A command and the places of its value records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DecodedCommand {
    /// The command.
    pub command: Command,
    /// For each mutation, where in the payload its value record begins; none unless it is a put.
    pub records: SmallVec<Option<u32>, 2>,
}

/// Gives the key and the length of each value in a payload to `visit`, as far as it is a list of commands. Values are not read,
/// so their checksums are not verified.
pub(crate) fn puts(payload: &Bytes, mut visit: impl FnMut(&[u8], usize)) {
    let _malformed = visit_puts(payload, &mut visit);
}

/// Runs for every appended entry, so it builds no commands.
fn visit_puts(payload: &Bytes, visit: &mut impl FnMut(&[u8], usize)) -> Result<(), FormatError> {
    let Decoder { mut reader, left, .. } = Decoder::new(payload)?;
    for _ in 0..left {
        read_request(&mut reader)?;
        read_action(&mut reader, |reader, count| {
            for _ in 0..count {
                let (Mutation { key, op, .. }, _) = read_mutation(reader, lengths)?;
                if let Some(value) = op.value() {
                    visit(&key, value.len());
                }
            }
            Ok(Vec::new())
        })?;
    }
    Ok(())
}

type ReadRecord = fn(&[u8]) -> crate::error::Result<(usize, usize)>;

/// Reads a payload; values share its memory.
pub fn decode(payload: &Bytes) -> Result<Decoded, FormatError> {
    let mut decoder = Decoder::new(payload)?;
    let mut commands = Vec::with_capacity(decoder.left);
    while let Some(command) = decoder.next_command(None)? {
        commands.push(command);
    }
    Ok(Decoded { header: decoder.header, commands })
}

/// Reads a payload command by command.
pub(crate) struct Decoder<'a> {
    reader: Reader<'a>,
    pub header: EntryHeader,
    /// Commands that were not read yet.
    pub left: usize,
}

impl<'a> Decoder<'a> {
    pub(crate) fn new(payload: &'a Bytes) -> Result<Self, FormatError> {
        let mut reader = Reader::new(WHAT, payload);
        reader.version(FORMAT_VERSION)?;
        let sets_joint_positions =
            payload.first().is_some_and(|version| *version >= JOINT_POSITIONS_FORMAT_VERSION);
        let header =
            EntryHeader { now_ms: reader.u64()?, default_ttl_ms: reader.u64()?, sets_joint_positions };
        let left = reader.count("command count", COMMAND_BYTES_MIN)?;
        Ok(Decoder { reader, header, left })
    }

    /// The next command, in the memory of one that is done with. Only when there is none is the payload known to be whole.
    pub(crate) fn next_command(
        &mut self,
        done: Option<DecodedCommand>,
    ) -> Result<Option<DecodedCommand>, FormatError> {
        if self.left == 0 {
            return self.reader.end().map(|()| None);
        }
        self.left -= 1;
        read_command(&mut self.reader, done).map(Some)
    }
}

fn read_request(reader: &mut Reader<'_>) -> Result<Option<RequestId>, FormatError> {
    match reader.u8()? {
        0 => Ok(None),
        HAS_REQUEST => {
            Ok(Some(RequestId { client: reader.u64()?, seq: reader.u64()?, first_attempt_ms: reader.u64()? }))
        }
        other => Err(reader.bad("command flags", other.into(), 1)),
    }
}

/// For a write or a part of a transaction, `read_mutations` is called with the number of mutations that it must read.
fn read_action(
    reader: &mut Reader<'_>,
    read_mutations: impl FnOnce(&mut Reader<'_>, usize) -> Result<Vec<Mutation>, FormatError>,
) -> Result<Action, FormatError> {
    let read_counted = |reader: &mut Reader<'_>| {
        let count = reader.count("mutation count", MUTATION_BYTES_MIN)?;
        read_mutations(reader, count)
    };
    match reader.u8()? {
        1 => read_counted(reader).map(Action::Write),
        2 => Ok(Action::Tick),
        3 => Ok(Action::Sweep { limit: reader.u32()? }),
        4 => Ok(Action::Transaction(Box::new(read_transaction(reader, read_counted)?))),
        other => Err(reader.bad("action", other.into(), 1)),
    }
}

fn read_command(
    reader: &mut Reader<'_>,
    done: Option<DecodedCommand>,
) -> Result<DecodedCommand, FormatError> {
    let request = read_request(reader)?;
    let (mut mutations, mut records) = match done {
        Some(DecodedCommand { command: Command { action: Action::Write(mutations), .. }, records }) => {
            (mutations, records)
        }
        _ => Default::default(),
    };
    mutations.clear();
    records.clear();
    let action = read_action(reader, |reader, count| {
        mutations.reserve_exact(count);
        records.reserve_exact(count);
        for _ in 0..count {
            let (mutation, record) = read_mutation(reader, verified_lengths)?;
            mutations.push(mutation);
            records.push(record);
        }
        Ok(mutations)
    })?;
    Ok(DecodedCommand { command: Command { request, action }, records })
}

fn read_mutation(reader: &mut Reader<'_>, read: ReadRecord) -> Result<(Mutation, Option<u32>), FormatError> {
    let op = reader.u8()?;
    let flags = reader.u8()?;
    if flags & !(RETURN_PREVIOUS | HAS_CONDITION | IS_LOCAL | HAS_KIND_GUARD | IS_MERGED) != 0 {
        return Err(reader.bad("mutation flags", flags.into(), 1));
    }
    let unless_kinds = if flags & HAS_KIND_GUARD != 0 { u16::from_le_bytes(reader.array()?) } else { 0 };
    let condition = if flags & HAS_CONDITION != 0 { Some(read_condition(reader)?) } else { None };
    let return_previous = flags & RETURN_PREVIOUS != 0;
    let mut place = None;
    let (key, op) = match op {
        1 => {
            let expiry = read_expiry(reader)?;
            let kind = reader.u32()?;
            let at = reader.at();
            let (key, value) = read_record(reader, read)?;
            place = Some(at as u32);
            (key, Op::Put { value, kind, expiry })
        }
        2 => (reader.bytes()?, Op::Delete),
        3 => {
            let key = reader.bytes()?;
            (key, Op::Increment { by: reader.i64()?, initial: reader.i64()?, ttl_ms: reader.u64()? })
        }
        4 => {
            let key = reader.bytes()?;
            let expiry = match read_expiry(reader)? {
                Expiry::Default => NewExpiry::Never,
                Expiry::TtlMs(ms) => NewExpiry::TtlMs(ms),
                Expiry::AtMs(ms) => NewExpiry::AtMs(ms),
                Expiry::Keep => return Err(reader.bad("new expiry", 2, 1)),
                Expiry::Never => return Err(reader.bad("new expiry", 4, 1)),
            };
            (key, Op::SetExpiry(expiry))
        }
        5 => {
            let key = reader.bytes()?;
            (key, Op::DeleteRange { end: reader.bytes()? })
        }
        6 => (reader.bytes()?, Op::Check),
        7 => {
            let mut foreign = read_foreign(reader)?;
            let key;
            if foreign.presence == Presence::Live {
                place = Some(reader.at() as u32);
                (key, foreign.value) = read_record(reader, read)?;
            } else {
                key = reader.bytes()?;
            }
            (key, Op::Replicate(Box::new(foreign)))
        }
        8 => {
            let (key, update) = (reader.bytes()?, reader.bytes()?);
            let decoded = undb_types::MarkUpdate::decode(&update);
            (key, Op::Mark(Box::new(decoded.ok_or_else(|| reader.bad("mark update", 0, update.len()))?)))
        }
        other => return Err(reader.bad("operation", other.into(), 1)),
    };
    Ok((
        Mutation {
            key,
            condition,
            return_previous,
            is_local: flags & IS_LOCAL != 0,
            unless_kinds,
            is_merged: flags & IS_MERGED != 0,
            op,
        },
        place,
    ))
}

fn read_foreign(reader: &mut Reader<'_>) -> Result<Foreign, FormatError> {
    let code = reader.u8()?;
    let rule = Replication::from_code(code).ok_or_else(|| reader.bad("replication rule", code.into(), 1))?;
    let code = reader.u8()?;
    let presence = Presence::from_code(code).ok_or_else(|| reader.bad("presence", code.into(), 1))?;
    let (fence, version, expire_at_ms, kind) = (reader.u64()?, reader.u64()?, reader.u64()?, reader.u32()?);
    Ok(Foreign { value: Bytes::new(), version, expire_at_ms, kind, presence, rule, fence })
}

fn read_condition(reader: &mut Reader<'_>) -> Result<Condition, FormatError> {
    match reader.u8()? {
        1 => Ok(Condition::Absent),
        2 => Ok(Condition::Present),
        3 => Ok(Condition::Version(reader.u64()?)),
        4 => Ok(Condition::Value(reader.bytes()?)),
        other => Err(reader.bad("condition", other.into(), 1)),
    }
}

fn read_expiry(reader: &mut Reader<'_>) -> Result<Expiry, FormatError> {
    match reader.u8()? {
        0 => Ok(Expiry::Default),
        1 => Ok(Expiry::TtlMs(reader.u64()?)),
        2 => Ok(Expiry::Keep),
        3 => Ok(Expiry::AtMs(reader.u64()?)),
        4 => Ok(Expiry::Never),
        other => Err(reader.bad("expiry", other.into(), 1)),
    }
}

fn read_record(reader: &mut Reader<'_>, read: ReadRecord) -> Result<(Bytes, Bytes), FormatError> {
    let at = reader.at();
    let (key_len, value_len) = read(reader.unread()).map_err(|_| reader.bad_record(at))?;
    reader.array::<RECORD_HEADER_LEN>()?;
    Ok((reader.take(key_len)?, reader.take(value_len)?))
}
