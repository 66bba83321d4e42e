//! What the fields of BEGIN, RUN, PULL and ROUTE ask for, and those of their answers. Pure.

use super::dict;
use crate::error::{Code, Result};
use crate::work::{Effect, Summary, Terms};
use boltr::BoltValue;
use boltr::types::BoltDict;
use std::time::Duration;
use tokio::time::Instant;

/// Of the keys of a transaction's metadata that are meant for us; others are the application's own.
const OURS: &str = "undb.";
/// A longer timeout is none.
const TIMEOUT_MS_MAX: u64 = 365 * 24 * 3_600_000;
const ROUTE_SECONDS: i64 = 300;
/// Of an address and a database, which a routing table repeats.
const NAME_BYTES_MAX: usize = 512;

pub fn text<'a>(fields: &'a BoltDict, name: &str) -> &'a str {
    fields.get(name).and_then(BoltValue::as_str).unwrap_or_default()
}

/// JavaScript sends its numbers as floats.
fn whole(name: &str, value: &BoltValue) -> Result<u64> {
    match value {
        BoltValue::Integer(int) if *int >= 0 => Ok(*int as u64),
        BoltValue::Float(float) if *float >= 0.0 && float.fract() == 0.0 => Ok(*float as u64),
        _ => Err(Code::ARGUMENT.says(format!("{name} must be a whole number, 0 or more"))),
    }
}

/// Of BEGIN, and of a RUN outside a transaction. Bookmarks are passed over: every read sees what was acknowledged.
pub fn of_transaction(extra: &BoltDict, mut terms: Terms, now: Instant) -> Result<Terms> {
    if !text(extra, "imp_user").is_empty() {
        return Err(Code::DENIED.says("impersonation is not supported; log in with that user's token"));
    }
    terms.is_read_only = text(extra, "mode") == "r";
    if let Some(timeout) = extra.get("tx_timeout").filter(|value| **value != BoltValue::Null) {
        let ms = Some(whole("the timeout", timeout)?).filter(|ms| (1..=TIMEOUT_MS_MAX).contains(ms));
        terms.deadline = ms.map(|ms| now + Duration::from_millis(ms));
    }
    let Some(BoltValue::Dict(metadata)) = extra.get("tx_metadata") else { return Ok(terms) };
    for (key, value) in metadata {
        match (key.strip_prefix(OURS), value) {
            (None, _) => {}
            (Some("partial"), BoltValue::Boolean(takes)) => terms.takes_partial = *takes,
            (Some("partial"), _) => return Err(Code::ARGUMENT.says("undb.partial must be true or false")),
            (Some(name), _) if Terms::BUDGETS.contains(&name) => terms.set(name, whole(key, value)?)?,
            (Some(_), _) => {
                return Err(Code::ARGUMENT.says(format!(
                    "the transaction metadata {key:?} is unknown; remove it: the prefix {OURS:?} is followed only by partial, {}",
                    Terms::BUDGETS.join(", ")
                )));
            }
        }
    }
    Ok(terms)
}

/// Of PULL and DISCARD: how many records, and of which result; none: of the last.
pub fn of_pull(extra: &BoltDict) -> Result<(u64, Option<i64>)> {
    let count = match extra.get("n").and_then(BoltValue::as_int) {
        Some(-1) => u64::MAX,
        Some(count @ 1..) => count as u64,
        _ => return Err(Code::REQUEST.says("n must be a number of records, or -1 for all")),
    };
    Ok((count, extra.get("qid").and_then(BoltValue::as_int).filter(|qid| *qid != -1)))
}

/// Every proxy serves everything, so a driver is sent where it came by: that also holds behind a load balancer.
pub fn routing_table(routing: &BoltDict, database: &str) -> Result<BoltDict> {
    let address = text(routing, "address");
    if address.is_empty() {
        return Err(Code::REQUEST
            .says("the driver did not send the address that it connected to; connect with bolt://"));
    }
    if address.len().max(database.len()) > NAME_BYTES_MAX {
        return Err(Code::REQUEST
            .says(format!("an address or database name can have at most {NAME_BYTES_MAX} bytes")));
    }
    let server = |role: &str| {
        dict([("addresses", vec![BoltValue::from(address)].into()), ("role", role.into())]).into()
    };
    let servers: Vec<BoltValue> = ["ROUTE", "READ", "WRITE"].map(server).into();
    let table = dict([("ttl", ROUTE_SECONDS.into()), ("db", database.into()), ("servers", servers.into())]);
    Ok(dict([("rt", table.into())]))
}

/// Behind the last record.
pub fn of_summary(summary: &Summary, database: &str) -> BoltDict {
    let kind = match summary.effect {
        Effect::Reads => "r",
        Effect::Writes if summary.columns.is_empty() => "w",
        Effect::Writes => "rw",
        Effect::Schema => "s",
    };
    let mut fields = dict([("type", kind.into()), ("db", database.into()), ("t_last", 0.into())]);
    fields.insert("peak_bytes".into(), (summary.statistics.bytes as i64).into());
    if !summary.counters.is_empty() {
        let mut stats: BoltDict =
            summary.counters.iter().map(|(name, count)| (name.to_string(), (*count as i64).into())).collect();
        stats.insert("contains-updates".into(), true.into());
        fields.insert("stats".into(), stats.into());
    }
    if let Some(limit) = summary.partial {
        let notification = dict([
            ("code", "Neo.ClientNotification.Statement.PartialAnswer".into()),
            ("title", "The answer is partial".into()),
            ("description", format!("The query has used up its budget of {limit}: rows are missing.").into()),
            ("severity", "WARNING".into()),
            ("category", "GENERIC".into()),
        ]);
        fields.insert("partial".into(), limit.to_string().into());
        fields.insert("notifications".into(), vec![BoltValue::from(notification)].into());
    }
    fields
}
