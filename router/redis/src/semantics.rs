//! What a mutation does to a record. The rules are the store's (kv.proto); they are needed here for what is
//! decided before it is sent.

use crate::Failure;
use bytes::Bytes;
use undb_proto::v1::{self, condition::Want, mutation::Op};
use undb_sdk::Record;

/// True when a condition holds of the live record that is there.
pub fn holds(condition: Option<&v1::Condition>, current: Option<&Record>) -> bool {
    match condition.and_then(|c| c.want.as_ref()) {
        None => true,
        Some(Want::Absent(_)) => current.is_none(),
        Some(Want::Present(_)) => current.is_some(),
        Some(Want::Version(version)) => current.map_or(0, |r| r.version) == *version,
        Some(Want::Value(value)) => current.is_some_and(|r| r.value == *value),
    }
}

/// The record after `op`, and the number that it answers with.
pub fn changed(
    op: Op,
    old: Option<&Record>,
    version: u64,
    now_ms: u64,
) -> Result<(Option<Record>, i64), Failure> {
    let expiry = |ttl_ms: u64, at_ms: u64| if ttl_ms == 0 { at_ms } else { now_ms.saturating_add(ttl_ms) };
    let fresh = |value: Bytes, kind: u32, expire_at_ms: u64| Record {
        value_len: value.len() as u32,
        value,
        version,
        expire_at_ms,
        kind,
    };
    let (record, number) = match op {
        Op::Put(put) => {
            let kept = old.map_or(0, |r| r.expire_at_ms);
            let at = if put.keep_ttl { kept } else { expiry(put.ttl_ms, put.expire_at_ms) };
            (Some(fresh(put.value, put.kind, at)), 0)
        }
        Op::Delete(_) => (None, 0),
        Op::Check(_) => (old.cloned(), 0),
        Op::SetExpiry(set) => {
            let at = expiry(set.ttl_ms, set.expire_at_ms);
            (old.cloned().map(|r| Record { expire_at_ms: at, version, ..r }), 0)
        }
        Op::Increment(increment) => {
            let number = match old {
                None => increment.initial,
                Some(r) if r.kind != 0 => return Err(Failure::WRONG_TYPE),
                Some(r) => crate::command::parse_integer(&r.value).ok_or(Failure::NOT_AN_INTEGER)?,
            };
            let sum = number.checked_add(increment.by).ok_or(Failure::OVERFLOW)?;
            (Some(fresh(sum.to_string().into(), 0, old.map_or(0, |r| r.expire_at_ms))), sum)
        }
        Op::DeleteRange(_) | Op::Replicate(_) => return Err(Failure::SYNTAX),
    };
    // An expiry that has passed already: there is no record.
    Ok((record.filter(|r| r.expire_at_ms == 0 || r.expire_at_ms > now_ms), number))
}
