//! HEXPIRE and its family, with the replies of Redis 7.4.

use super::get_all;
use crate::Failure;
use crate::collection::Hash;
use crate::command::args::{integer, is, parse_integer};
use crate::command::table::command_list;
use crate::command::{Command, Context, Outcome};
use crate::resp::Reply;
use bytes::Bytes;
use std::collections::BTreeMap;

/// The latest expiry that Redis accepts for a field.
const TIME_MAX_MS: i64 = (1 << 46) - 1;
const BAD_COUNT: &str = "ERR Number of fields must be a positive integer";
const NO_FIELD: i64 = -2;
const NO_EXPIRY: i64 = -1;

pub fn commands() -> Vec<Command> {
    command_list! {
        "hexpire" -6 (1,1,1) Atomic hexpire; "hpexpire" -6 (1,1,1) Atomic hexpire;
        "hexpireat" -6 (1,1,1) Atomic hexpire; "hpexpireat" -6 (1,1,1) Atomic hexpire;
        "httl" -5 (1,1,1) Snapshot [AnySite] httl; "hpttl" -5 (1,1,1) Snapshot [AnySite] httl;
        "hexpiretime" -5 (1,1,1) Snapshot [AnySite] httl; "hpexpiretime" -5 (1,1,1) Snapshot [AnySite] httl;
        "hpersist" -5 (1,1,1) Atomic hpersist;
    }
}

/// Returns the unit of a command's times in milliseconds, and the time from which they count.
fn scale(cx: &Context, command: &[u8]) -> (i64, i64) {
    let name = command.to_ascii_lowercase();
    let is_absolute = name.ends_with(b"at") || name.ends_with(b"time");
    (if name.starts_with(b"hp") { 1 } else { 1000 }, if is_absolute { 0 } else { cx.now_ms() as i64 })
}

/// Parses `FIELDS numfields field [field ...]`. `bad_count` is the error for a number that is not positive.
fn field_names<'a>(words: &'a [Bytes], bad_count: &'static str) -> Result<&'a [Bytes], Failure> {
    let Some((count, names)) =
        words.split_first().filter(|(word, _)| is(word, "FIELDS")).and_then(|(_, rest)| rest.split_first())
    else {
        return Err(Failure::new("ERR Mandatory argument FIELDS is missing or not at the right position"));
    };
    match parse_integer(count) {
        Some(count) if count == names.len() as i64 && count > 0 => Ok(names),
        Some(1..) => Err(Failure::new("ERR The `numfields` parameter must match the number of arguments")),
        _ => Err(Failure::new(bad_count)),
    }
}

/// What a command does to a field.
enum Decision {
    /// It leaves the field alone, with this reply.
    Keep(i64),
    /// It sets the expiry, where 0 removes it.
    Expire(u64),
    Delete,
}

/// Applies `decide` to the expiry of each named field, in the order of the names.
async fn change(mut hash: Hash, names: &[Bytes], decide: impl Fn(u64) -> Decision) -> Outcome {
    let (mut changed, mut replies) =
        (BTreeMap::<&Bytes, Option<u64>>::new(), Vec::with_capacity(names.len()));
    for (name, field) in names.iter().zip(hash.get(names, false).await?) {
        let current = changed.get(name).copied().unwrap_or(field.map(|field| field.expire_at_ms));
        let (reply, new) = match current.map_or(Decision::Keep(NO_FIELD), &decide) {
            Decision::Keep(reply) => (reply, None),
            Decision::Expire(at_ms) => (1, Some(Some(at_ms))),
            Decision::Delete => (2, Some(None)),
        };
        changed.extend(new.map(|new| (name, new)));
        replies.push(Reply::Int(reply));
    }
    hash.expire_fields(changed.iter().filter_map(|(name, new)| Some(((*name).clone(), (*new)?))).collect())
        .await?;
    hash.change(
        changed.into_iter().filter(|(_, new)| new.is_none()).map(|(name, _)| (name.clone(), None)).collect(),
    )
    .await?;
    hash.save().await.map(|()| Reply::Array(replies))
}

/// HEXPIRE, HPEXPIRE, HEXPIREAT or HPEXPIREAT key time [NX | XX | GT | LT] FIELDS numfields field [field ...]
async fn hexpire(cx: Context, args: Vec<Bytes>) -> Outcome {
    let hash = Hash::open_or_new(&cx, &args[1]).await?;
    let (time, (unit, base)) = (integer(&args[2])?, scale(&cx, &args[0]));
    if time < 0 {
        return Err(Failure::new("ERR invalid expire time, must be >= 0"));
    }
    let at_ms =
        time.checked_mul(unit).and_then(|ms| ms.checked_add(base)).filter(|at_ms| *at_ms <= TIME_MAX_MS);
    let name = String::from_utf8_lossy(&args[0]).to_lowercase();
    let at_ms = at_ms.ok_or(Failure::new(format!("ERR invalid expire time in '{name}' command")))? as u64;
    let condition = ["NX", "XX", "GT", "LT"].into_iter().find(|condition| is(&args[3], condition));
    let names = field_names(
        &args[3 + usize::from(condition.is_some())..],
        "ERR Parameter `numFields` should be greater than 0",
    )?;
    let has_passed = at_ms <= cx.now_ms();
    let decide = |old: u64| match condition {
        Some("NX") if old != 0 => Decision::Keep(0),
        Some("XX") if old == 0 => Decision::Keep(0),
        Some("GT") if old == 0 || at_ms <= old => Decision::Keep(0),
        Some("LT") if old != 0 && at_ms >= old => Decision::Keep(0),
        _ if has_passed => Decision::Delete,
        _ => Decision::Expire(at_ms),
    };
    change(hash, names, decide).await
}

/// HPERSIST key FIELDS numfields field [field ...]
async fn hpersist(cx: Context, args: Vec<Bytes>) -> Outcome {
    let hash = Hash::open_or_new(&cx, &args[1]).await?;
    change(hash, field_names(&args[2..], BAD_COUNT)?, |old| {
        if old == 0 { Decision::Keep(NO_EXPIRY) } else { Decision::Expire(0) }
    })
    .await
}

/// HTTL, HPTTL, HEXPIRETIME or HPEXPIRETIME key FIELDS numfields field [field ...]
async fn httl(cx: Context, args: Vec<Bytes>) -> Outcome {
    let fields = get_all(&cx, &args[1], field_names(&args[2..], BAD_COUNT)?, false).await?;
    let (unit, base) = scale(&cx, &args[0]);
    let time = |expire_at_ms: u64| {
        if expire_at_ms == 0 { NO_EXPIRY } else { (expire_at_ms as i64 - base + unit - 1) / unit }
    };
    Ok(Reply::Array(
        fields
            .iter()
            .map(|field| Reply::Int(field.as_ref().map_or(NO_FIELD, |field| time(field.expire_at_ms))))
            .collect(),
    ))
}
