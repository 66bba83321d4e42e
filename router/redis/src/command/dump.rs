//! DUMP and RESTORE, whose payloads are those of Redis.

mod read;
mod write;

pub use write::{Existing, restore_value, single_record};

use super::args::{Unit, expire_at, expiry, integer, is};
use super::{ANSWER_BYTES_MAX, Command, Context, Outcome};
use crate::Failure;
use crate::resp::Reply;
use bytes::Bytes;
use std::sync::Arc;
use undb_rdb::{Problem, Value, decode_payload, encode_payload};
use undb_sdk::Expiry;

/// The most memory that a decoded payload may take. A small payload can expand a great deal.
const DECODED_BYTES_MAX: usize = 2 * ANSWER_BYTES_MAX;

/// The commands of this module.
pub fn commands() -> Vec<Command> {
    super::table::command_list! {
        "dump" 2 (1,1,1) Snapshot [AnySite] dump; "restore" -4 (1,1,1) Atomic restore;
        "restore-asking" -4 (1,1,1) Atomic restore;
    }
}

/// DUMP key
async fn dump(cx: Context, args: Vec<Bytes>) -> Outcome {
    read::payload(&cx, &args[1]).await
}

/// RESTORE key ttl payload [REPLACE] [ABSTTL] [IDLETIME seconds | FREQ frequency]
async fn restore(cx: Context, args: Vec<Bytes>) -> Outcome {
    let (key, (existing, is_absolute)) = (&args[1], restore_options(&args[4..])?);
    // Redis reports an existing key before it looks at the TTL and the payload.
    existing.check(&cx, key).await?;
    let expiry = match integer(&args[2])? {
        ..0 => return Err(Failure::new("ERR Invalid TTL value, must be >= 0")),
        0 => Expiry::Never,
        _ => {
            let base_ms = if is_absolute { 0 } else { cx.now_ms() };
            expiry(expire_at(&args[2], Unit::Millis, base_ms, "restore")?, base_ms)
        }
    };
    restore_value(&cx, key, Arc::new(decode(&args[3])?), expiry, existing).await?;
    Ok(Reply::OK)
}

/// Returns what happens to an existing key, and whether the TTL is absolute. Nothing is evicted here, so IDLETIME and
/// FREQ are only validated.
fn restore_options(words: &[Bytes]) -> Result<(Existing, bool), Failure> {
    let (mut existing, mut is_absolute, mut has_idle_time, mut has_frequency) =
        (Existing::Refuse, false, false, false);
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let mut number = || integer(words.next().ok_or(Failure::SYNTAX)?);
        if is(word, "REPLACE") {
            existing = Existing::Replace;
        } else if is(word, "ABSTTL") {
            is_absolute = true;
        } else if is(word, "IDLETIME") && !has_frequency {
            has_idle_time = true;
            if number()? < 0 {
                return Err(Failure::new("ERR Invalid IDLETIME value, must be >= 0"));
            }
        } else if is(word, "FREQ") && !has_idle_time {
            has_frequency = true;
            if !(0..=255).contains(&number()?) {
                return Err(Failure::new("ERR Invalid FREQ value, must be >= 0 and <= 255"));
            }
        } else {
            return Err(Failure::SYNTAX);
        }
    }
    Ok((existing, is_absolute))
}

fn decode(payload: &[u8]) -> Result<Value, Failure> {
    decode_payload(payload, DECODED_BYTES_MAX as u64).map_err(|error| match error.problem {
        Problem::Checksum | Problem::Version(_) => {
            Failure::new("ERR DUMP payload version or checksum are wrong")
        }
        Problem::Unsupported(what) => Failure::new(format!("ERR {what}")),
        Problem::TooLarge(_) => Failure::new(format!(
            "ERR RESTORE decodes at most {} MiB; use `undb import` for a larger key",
            DECODED_BYTES_MAX >> 20
        )),
        _ => Failure::new("ERR Bad data format"),
    })
}

fn encoded(value: &Value) -> Reply {
    Reply::Bulk(encode_payload(value).into())
}
