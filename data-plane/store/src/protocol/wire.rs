//! Wire messages to the engine's words and back. Pure; whatever a client sends, the answer is a
//! command or a typed refusal.

use super::site::{not_primary, replicate_from_wire};
use bytes::Bytes;
use undb_engine::command::{
    Action, Command, Condition, Expiry, Mutation, MutationResult, NewExpiry, Op, Outcome, Record, RejectCode,
    RequestId,
};
use undb_engine::shard::ANSWER_BYTES_MAX;
use undb_engine::tree::{Row, TREE_KEY_BYTES_MAX};
use undb_proto::{v1, wire_error};
use undb_raft::RaftError;
use undb_types::{
    BATCH_BYTES_MAX, KeyRange, LARGE_BATCH_LEN_MAX, Partitioning, VALUE_BYTES_MAX, decode_key, is_encoded_key,
};
use v1::ErrorCode;

/// How far a client's clock may be ahead and still be right. A shard has few places for clients that are ahead, and
/// whoever fills them must not keep out those whose clocks are a little fast. See `engine/src/shard/clients.rs`.
pub const CLOCK_SKEW_MS: u64 = 5_000;

/// What a write request becomes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// One command.
    One(Command),
    /// A loop of commands over a range.
    DeleteRange {
        /// First key to remove.
        start: Bytes,
        /// First key that stays; empty: none.
        end: Bytes,
    },
}

fn invalid(message: impl Into<String>) -> v1::Error {
    wire_error(ErrorCode::InvalidArgument, message)
}

fn too_large(message: impl Into<String>) -> v1::Error {
    wire_error(ErrorCode::TooLarge, message)
}

/// The command of a write request, checked against the bounds and the shard's range.
pub fn write_from_wire(
    request: v1::WriteRequest,
    id: Option<v1::RequestId>,
    range: &KeyRange,
    partitioning: Partitioning,
) -> Result<Write, v1::Error> {
    let len = request.mutations.len();
    if len == 0 {
        return Err(invalid("a write needs at least one mutation"));
    }
    if len > LARGE_BATCH_LEN_MAX {
        return Err(too_large(format!(
            "a batch of {len} mutations is too large; at most {LARGE_BATCH_LEN_MAX} are allowed"
        )));
    }
    let mutations: Vec<_> =
        request.mutations.into_iter().map(|m| mutation_from_wire(m, range)).collect::<Result<_, _>>()?;
    // What was written under other bytes by an older build can still be removed.
    for mutation in
        mutations.iter().filter(|m| !matches!(m.op, Op::Delete | Op::DeleteRange { .. } | Op::Mark(_)))
    {
        check_encoding(&mutation.key, partitioning)?;
    }
    if let Some(at) = mutations.iter().position(|m| matches!(m.op, Op::DeleteRange { .. })) {
        return delete_range(mutations, at, range);
    }
    // A link sends its mark with every record, including one that is larger than a batch.
    let is_single = matches!(&mutations[..], [_] | [_, Mutation { op: Op::Mark(_), .. }]);
    let command = Command { request: id.and_then(request_id), action: Action::Write(mutations) };
    let bytes = undb_engine::command::encoded_len(&command);
    if !is_single && bytes > BATCH_BYTES_MAX {
        return Err(too_large(format!(
            "a batch of {bytes} bytes is too large; at most {BATCH_BYTES_MAX} are allowed"
        )));
    }
    Ok(Write::One(command))
}

pub(crate) fn request_id(id: v1::RequestId) -> Option<RequestId> {
    let v1::RequestId { client, seq, first_attempt_ms } = id;
    // IMPORTANT: the same for all attempts and all clients, or a write could be taken for one that was never tried.
    let first_attempt_ms = first_attempt_ms.saturating_sub(CLOCK_SKEW_MS);
    (client != 0).then_some(RequestId { client, seq, first_attempt_ms })
}

fn delete_range(mut mutations: Vec<Mutation>, at: usize, range: &KeyRange) -> Result<Write, v1::Error> {
    if mutations.len() != 1 {
        return Err(invalid("delete_range must be alone in its request"));
    }
    let Mutation { key, condition, unless_kinds, op, .. } = mutations.swap_remove(at);
    if condition.is_some() || unless_kinds != 0 {
        return Err(invalid("delete_range takes no condition and no kind guard"));
    }
    let Op::DeleteRange { end } = op else { return Err(invalid("delete_range expected")) };
    let asked = KeyRange { start: key, end };
    if asked.is_empty() {
        return Err(invalid("delete_range ends before it starts"));
    }
    let KeyRange { start, end } = range.intersect(&asked);
    Ok(Write::DeleteRange { start, end })
}

pub(super) fn mutation_from_wire(m: v1::Mutation, range: &KeyRange) -> Result<Mutation, v1::Error> {
    check_key(&m.key, range)?;
    let condition = m.condition.map(condition_from_wire).transpose()?;
    // An operation of a newer client arrives as none.
    let op = match m.op.ok_or_else(|| invalid("a mutation has no operation"))? {
        v1::mutation::Op::Put(put) => put_from_wire(put)?,
        v1::mutation::Op::Delete(_) => Op::Delete,
        v1::mutation::Op::Increment(i) => Op::Increment { by: i.by, initial: i.initial, ttl_ms: i.ttl_ms },
        v1::mutation::Op::SetExpiry(e) => Op::SetExpiry(match (e.ttl_ms, e.expire_at_ms) {
            (0, 0) => NewExpiry::Never,
            (ttl, 0) => NewExpiry::TtlMs(ttl),
            (0, at) => NewExpiry::AtMs(at),
            _ => return Err(invalid("set_expiry takes ttl_ms or expire_at_ms, not both")),
        }),
        v1::mutation::Op::DeleteRange(d) => {
            check_key_len(&d.end)?;
            Op::DeleteRange { end: d.end }
        }
        v1::mutation::Op::Check(_) => Op::Check,
        v1::mutation::Op::Replicate(replicate) => {
            replicate.record.iter().try_for_each(|record| check_value_len(&record.value))?;
            replicate_from_wire(replicate, range)?
        }
    };
    let unless_kinds = u16::try_from(m.unless_kinds).ok();
    let unless_kinds = unless_kinds.ok_or_else(|| invalid("unless_kinds can name only the kinds 1 to 15"))?;
    Ok(Mutation {
        key: m.key,
        condition,
        return_previous: m.return_previous,
        is_local: m.is_local,
        unless_kinds,
        is_merged: m.is_merged,
        op,
    })
}

fn condition_from_wire(condition: v1::Condition) -> Result<Condition, v1::Error> {
    match condition.want {
        Some(v1::condition::Want::Absent(_)) => Ok(Condition::Absent),
        Some(v1::condition::Want::Present(_)) => Ok(Condition::Present),
        Some(v1::condition::Want::Version(version)) => Ok(Condition::Version(version)),
        Some(v1::condition::Want::Value(value)) => {
            check_value_len(&value)?;
            Ok(Condition::Value(value))
        }
        None => Err(invalid("a condition is empty")),
    }
}

fn put_from_wire(put: v1::Put) -> Result<Op, v1::Error> {
    check_value_len(&put.value)?;
    let expiry = match (put.ttl_ms, put.expire_at_ms, put.keep_ttl) {
        (0, 0, false) if put.never => Expiry::Never,
        _ if put.never => return Err(invalid("put cannot combine `never` with another expiry")),
        (0, 0, false) => Expiry::Default,
        (0, 0, true) => Expiry::Keep,
        (ttl, 0, false) => Expiry::TtlMs(ttl),
        (0, at, false) => Expiry::AtMs(at),
        _ => return Err(invalid("put takes one of ttl_ms, expire_at_ms and keep_ttl")),
    };
    Ok(Op::Put { value: put.value, kind: put.kind, expiry })
}

fn check_value_len(value: &Bytes) -> Result<(), v1::Error> {
    match value.len() {
        0..=VALUE_BYTES_MAX => Ok(()),
        len => Err(too_large(format!(
            "a value of {len} bytes is too large; at most {VALUE_BYTES_MAX} are allowed"
        ))),
    }
}

pub(super) fn check_key_len(key: &[u8]) -> Result<(), v1::Error> {
    match key.len() {
        0..=TREE_KEY_BYTES_MAX => Ok(()),
        len => Err(too_large(format!(
            "an encoded key of {len} bytes is too large; at most {TREE_KEY_BYTES_MAX} are allowed"
        ))),
    }
}

/// Refuses bytes that no (hash key, sort key) is encoded as: scans would meet them and know no key for them.
pub fn check_encoding(key: &[u8], partitioning: Partitioning) -> Result<(), v1::Error> {
    if is_encoded_key(partitioning, key) {
        return Ok(());
    }
    let why = match decode_key(partitioning, key) {
        Ok(_) => "it does not begin with the hash of its hash key".into(),
        Err(error) => error.to_string(),
    };
    let table = if partitioning == Partitioning::Hash { "hash" } else { "range" };
    let message =
        format!("not a key of a {table} table: {why}; write through an SDK, the proxy or `undb kv`");
    Err(invalid(message))
}

/// Refuses a key that is too long or lies in another shard.
pub fn check_key(key: &[u8], range: &KeyRange) -> Result<(), v1::Error> {
    if key.is_empty() {
        return Err(invalid("an encoded key must not be empty"));
    }
    check_key_len(key)?;
    if !range.contains(key) {
        return Err(wire_error(ErrorCode::EpochNotMatch, "the key is outside the shard's range"));
    }
    Ok(())
}

/// Counts a change that a rule has stopped here (docs/concepts/safety-checks.md), and says so to its sender.
pub fn intercepted(rule: v1::Rule, code: ErrorCode, message: impl Into<String>) -> v1::Error {
    metrics::counter!("undb_intercepted_changes_total", "place" => "store", "rule" => rule.name())
        .increment(1);
    rule.refusal(code, message)
}

/// For a request that a split or a merge is in the way of. The next attempt learns what has come of it.
pub fn reshaping() -> v1::Error {
    v1::Error { retry_after_ms: 2, ..wire_error(ErrorCode::Splitting, "the shard is being split or merged") }
}

/// The answer to a write command.
pub fn outcome_to_wire(outcome: Outcome) -> Result<v1::WriteResponse, v1::Error> {
    match outcome {
        // Not TOO_OLD, after which clients that tried once try again under another id: it was applied.
        Outcome::Applied { results } if results.iter().any(lacks_value) => Err(wire_error(
            ErrorCode::Ambiguous,
            format!(
                "the write was applied, but the previous records exceed {ANSWER_BYTES_MAX} bytes in total; \
                 request fewer of them in one write"
            ),
        )),
        Outcome::Applied { results } => Ok(v1::WriteResponse {
            applied: true,
            failed: 0,
            results: results.into_iter().map(result_to_wire).collect(),
            position: 0,
        }),
        Outcome::ConditionFailed { failed, current } => {
            let result = v1::MutationResult {
                version: current.as_ref().map_or(0, |r| r.meta.version),
                existed: current.is_some(),
                previous: current.map(record_to_wire),
                number: 0,
            };
            Ok(v1::WriteResponse { applied: false, failed, results: vec![result], position: 0 })
        }
        Outcome::Rejected { code: RejectCode::NotPrimaryYet, message } => Err(not_primary(message, true)),
        Outcome::Rejected { code, message } => Err(wire_error(reject_code(code), message)),
        Outcome::TooOld { watermark_ms } => Err(too_old(watermark_ms)),
        Outcome::Locked(_) => Err(locked()),
        // A write and a commit may have the same request id, and each can then get the outcome of the other.
        Outcome::Committed { results, lacks_results: false, .. } => {
            outcome_to_wire(Outcome::Applied { results: results.into_iter().map(|(_, one)| one).collect() })
        }
        Outcome::Conflict => Err(wire_error(ErrorCode::Conflict, "a check of the transaction does not hold")),
        Outcome::Forgotten | Outcome::Committed { .. } => Err(wire_error(
            ErrorCode::TooOld,
            "an earlier attempt was applied, but its answer was too large to keep",
        )),
        Outcome::Done
        | Outcome::Swept { .. }
        | Outcome::Prepared { .. }
        | Outcome::AttemptFenced
        | Outcome::Decided(_) => {
            Err(wire_error(ErrorCode::Internal, "a write returned an unexpected outcome"))
        }
    }
}

/// Says from when on a first attempt is young enough, in the client's own words: a clock that is behind is no reason to
/// keep anybody out.
fn too_old(watermark_ms: u64) -> v1::Error {
    let watermark_ms = watermark_ms.saturating_add(CLOCK_SKEW_MS);
    let message =
        format!("requests first attempted at or before {watermark_ms} ms can no longer be deduplicated");
    v1::Error { watermark_ms, ..wire_error(ErrorCode::TooOld, message) }
}

/// It was asked for and not read, see `ANSWER_BYTES_MAX`.
fn lacks_value(result: &MutationResult) -> bool {
    result.previous.as_ref().is_some_and(|record| record.value.is_none())
}

fn reject_code(code: RejectCode) -> ErrorCode {
    match code {
        RejectCode::NotAnInteger => ErrorCode::NotAnInteger,
        RejectCode::Overflow => ErrorCode::Overflow,
        RejectCode::WrongKind => ErrorCode::WrongKind,
        RejectCode::TooLarge => ErrorCode::TooLarge,
        RejectCode::Reshaped => ErrorCode::Splitting,
        RejectCode::NotPrimary | RejectCode::NotPrimaryYet => ErrorCode::NotPrimary,
        RejectCode::Fenced => ErrorCode::Conflict,
        RejectCode::Invalid => ErrorCode::InvalidArgument,
        // The same call under an id with the right time succeeds, and only a leader says what time it is.
        RejectCode::ClockAhead => ErrorCode::TooOld,
    }
}

fn result_to_wire(result: MutationResult) -> v1::MutationResult {
    v1::MutationResult {
        version: result.version,
        existed: result.existed,
        previous: result.previous.map(record_to_wire),
        number: result.number,
    }
}

fn record_to_wire(record: Record) -> v1::Record {
    v1::Record {
        key: Bytes::new(),
        value: record.value.unwrap_or_default(),
        version: record.meta.version,
        expire_at_ms: record.meta.expire_at_ms,
        kind: record.meta.kind,
        value_len: record.meta.value_len,
    }
}

/// A row as a record; scans carry the key, gets do not.
pub fn row_to_wire(row: Row, key: Bytes) -> v1::Record {
    v1::Record {
        key,
        value: row.value.unwrap_or_default(),
        version: row.meta.version,
        expire_at_ms: row.meta.expire_at_ms,
        kind: row.meta.kind,
        value_len: row.meta.value_len,
    }
}

/// A group's refusal. `Ambiguous` and `Deadline` of a proposal are unknown outcomes.
pub fn raft_error(error: RaftError) -> v1::Error {
    let message = error.to_string();
    match error {
        RaftError::NotLeader { leader, term } => {
            let (leader_replica_id, leader_store_id) = leader.unwrap_or_default();
            let error = wire_error(ErrorCode::NotLeader, message);
            v1::Error { leader_replica_id, leader_store_id, term, ..error }
        }
        RaftError::Busy => v1::Error { retry_after_ms: 20, ..wire_error(ErrorCode::ServerBusy, message) },
        RaftError::DiskFull => wire_error(ErrorCode::DiskFull, message),
        RaftError::Ambiguous => wire_error(ErrorCode::Ambiguous, message),
        RaftError::Deadline(_) => wire_error(ErrorCode::DeadlineExceeded, message),
        RaftError::Refused(_) => wire_error(ErrorCode::Conflict, message),
        RaftError::Closed | RaftError::Fatal(_) => wire_error(ErrorCode::Unavailable, message),
        other => wire_error(ErrorCode::Internal, other.to_string()),
    }
}

/// The answer to a request that has waited for too long, and has done nothing.
pub fn locked() -> v1::Error {
    busy("a transaction holds a lock on the keys of this request; if that lasts, see `undb explain table`", 1)
}

/// A refusal that names the time after which another attempt makes sense.
pub fn busy(why: &str, retry_after_ms: u32) -> v1::Error {
    v1::Error { retry_after_ms, ..wire_error(ErrorCode::ServerBusy, why) }
}

/// The answer to a snapshot read that could return data of another moment.
pub fn snapshot_expired(why: &str) -> v1::Error {
    wire_error(ErrorCode::SnapshotExpired, format!("{why}; repeat the reads in a new snapshot"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_types::encode_key;

    #[test]
    fn a_proposal_that_a_full_log_refuses_is_no_internal_error() {
        assert_eq!(raft_error(RaftError::DiskFull).code(), ErrorCode::DiskFull);
    }

    const NOW: u64 = 1_700_000_000_000;

    fn range() -> KeyRange {
        KeyRange { start: Bytes::from_static(b"b"), end: Bytes::from_static(b"m") }
    }

    fn mutation(key: &'static [u8], op: v1::mutation::Op) -> v1::Mutation {
        let is_range = matches!(op, v1::mutation::Op::DeleteRange(_));
        let key = if is_range { key.into() } else { encode_key(Partitioning::Range, key, b"") };
        v1::Mutation { key, op: Some(op), ..Default::default() }
    }

    fn code(result: Result<Write, v1::Error>) -> ErrorCode {
        result.expect_err("refused").code()
    }

    fn write(mutations: Vec<v1::Mutation>) -> Result<Write, v1::Error> {
        write_from_wire(v1::WriteRequest { mutations }, None, &range(), Partitioning::Range)
    }

    fn put(ttl_ms: u64, keep_ttl: bool, expire_at_ms: u64) -> v1::mutation::Op {
        v1::mutation::Op::Put(v1::Put { ttl_ms, keep_ttl, expire_at_ms, ..Default::default() })
    }

    #[test]
    fn keys_outside_of_the_shard_are_an_epoch_error() {
        let op = || v1::mutation::Op::Delete(v1::Delete {});
        assert_eq!(code(write(vec![mutation(b"a", op())])), ErrorCode::EpochNotMatch);
        assert_eq!(code(write(vec![mutation(b"c", op()), mutation(b"m", op())])), ErrorCode::EpochNotMatch);
        assert!(write(vec![mutation(b"b", op())]).is_ok());
    }

    #[test]
    fn what_makes_no_sense_is_refused() {
        assert_eq!(code(write(vec![])), ErrorCode::InvalidArgument);
        assert_eq!(code(write(vec![mutation(b"c", put(1, true, 0))])), ErrorCode::InvalidArgument);
        assert_eq!(code(write(vec![mutation(b"c", put(1, false, 1))])), ErrorCode::InvalidArgument);
        let never = v1::Put { never: true, ttl_ms: 1, ..Default::default() };
        assert_eq!(
            code(write(vec![mutation(b"c", v1::mutation::Op::Put(never))])),
            ErrorCode::InvalidArgument
        );
        let silent = v1::Mutation { key: Bytes::from_static(b"c"), ..Default::default() };
        assert_eq!(code(write(vec![silent])), ErrorCode::InvalidArgument);
    }

    #[test]
    fn batches_are_bounded_by_count_and_bytes_and_one_large_value_is_not() {
        let op = || v1::mutation::Op::Delete(v1::Delete {});
        let many = (0..=LARGE_BATCH_LEN_MAX).map(|_| mutation(b"c", op())).collect();
        assert_eq!(code(write(many)), ErrorCode::TooLarge);
        let large =
            |len: usize| v1::mutation::Op::Put(v1::Put { value: vec![0; len].into(), ..Default::default() });
        assert!(write(vec![mutation(b"c", large(VALUE_BYTES_MAX))]).is_ok());
        assert_eq!(code(write(vec![mutation(b"c", large(VALUE_BYTES_MAX + 1))])), ErrorCode::TooLarge);
        let two = vec![mutation(b"c", large(BATCH_BYTES_MAX)), mutation(b"d", op())];
        assert_eq!(code(write(two)), ErrorCode::TooLarge);
    }

    #[test]
    fn a_delete_range_is_cut_to_the_shard() {
        let op = v1::mutation::Op::DeleteRange(v1::DeleteRange { end: Bytes::new() });
        let Ok(Write::DeleteRange { start, end }) = write(vec![mutation(b"c", op)]) else {
            panic!("a delete range")
        };
        assert_eq!((&start[..], &end[..]), (&b"c"[..], &b"m"[..]));
    }

    #[test]
    fn a_request_id_of_client_zero_is_none_and_a_clock_a_little_ahead_is_right() {
        let request = || v1::WriteRequest { mutations: vec![mutation(b"c", put(0, false, 0))] };
        let first_attempt_ms = NOW + CLOCK_SKEW_MS;
        let id = |client| Some(v1::RequestId { client, seq: 1, first_attempt_ms });
        let request_of = |id| match write_from_wire(request(), id, &range(), Partitioning::Range) {
            Ok(Write::One(command)) => command.request,
            other => panic!("not one command: {other:?}"),
        };
        assert_eq!(request_of(id(0)), None);
        assert_eq!(request_of(id(9)), Some(RequestId { client: 9, seq: 1, first_attempt_ms: NOW }));
    }

    #[test]
    fn bytes_that_no_key_is_encoded_as_are_not_written_but_can_be_removed() {
        let write = |key: Bytes, op, partitioning| {
            let mutations = vec![v1::Mutation { key, op: Some(op), ..Default::default() }];
            write_from_wire(v1::WriteRequest { mutations }, None, &KeyRange::all(), partitioning)
        };
        let raw = || Bytes::from_static(b"a key of more than eight bytes");
        let range_key = encode_key(Partitioning::Range, b"a hash key", b"sort");
        for (key, partitioning) in [
            (raw(), Partitioning::Range),
            (raw(), Partitioning::Hash),
            (Bytes::from_static(b"a\0\x07"), Partitioning::Range),
            (range_key, Partitioning::Hash),
        ] {
            let count = v1::mutation::Op::Increment(v1::Increment::default());
            for op in [put(0, false, 0), count] {
                let error = write(key.clone(), op, partitioning).expect_err("refused");
                assert_eq!(error.code(), ErrorCode::InvalidArgument);
                assert!(error.message.contains("not a key of a"), "{}", error.message);
            }
            assert!(write(key, v1::mutation::Op::Delete(v1::Delete {}), partitioning).is_ok());
        }
        let hashed = encode_key(Partitioning::Hash, b"a", b"b");
        assert!(write(hashed, put(0, false, 0), Partitioning::Hash).is_ok());
    }

    #[test]
    fn conditions_and_ends_of_ranges_are_no_larger_than_values_and_keys() {
        let when = |len: usize| {
            let want = Some(v1::condition::Want::Value(vec![0; len].into()));
            let check = mutation(b"c", v1::mutation::Op::Check(v1::Empty {}));
            write(vec![v1::Mutation { condition: Some(v1::Condition { want }), ..check }])
        };
        assert!(when(VALUE_BYTES_MAX).is_ok());
        assert_eq!(code(when(VALUE_BYTES_MAX + 1)), ErrorCode::TooLarge);
        let until = |len: usize| {
            let end = vec![b'd'; len].into();
            write(vec![mutation(b"c", v1::mutation::Op::DeleteRange(v1::DeleteRange { end }))])
        };
        assert!(until(TREE_KEY_BYTES_MAX).is_ok());
        assert_eq!(code(until(TREE_KEY_BYTES_MAX + 1)), ErrorCode::TooLarge);
    }

    #[test]
    fn the_largest_write_fits_a_message_between_replicas() {
        let largest = 2 * (VALUE_BYTES_MAX + TREE_KEY_BYTES_MAX) + 1000;
        assert!(largest.max(BATCH_BYTES_MAX) < undb_raft::COMMAND_BYTES_MAX);
    }

    #[test]
    fn an_answer_without_the_values_that_it_was_asked_for_says_that_the_write_was_applied() {
        let previous = Some(Record { meta: Default::default(), value: None });
        let results = vec![MutationResult { previous, ..Default::default() }];
        let error = outcome_to_wire(Outcome::Applied { results }).expect_err("no empty values");
        assert_eq!(error.code(), ErrorCode::Ambiguous);
        assert!(error.message.starts_with("the write was applied"), "{}", error.message);
    }

    #[test]
    fn a_failed_condition_answers_the_record_that_failed_it() {
        let meta = undb_engine::tree::RecordMeta { version: 8, ..Default::default() };
        let current = Some(Record { meta, value: None });
        let response = outcome_to_wire(Outcome::ConditionFailed { failed: 2, current }).expect("a response");
        assert!(!response.applied);
        assert_eq!(response.failed, 2);
        assert_eq!(response.results[0].previous.as_ref().map(|r| r.version), Some(8));
    }
}
