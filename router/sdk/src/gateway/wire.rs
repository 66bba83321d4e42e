//! Conversions between the SDK's types and the gateway's messages. The client uses one direction and the proxy the other.

pub use super::check_token::CheckToken;

use crate::{
    Change, ChangeEvent, ChangeKind, CommitOutcome, Consistency, Error, ErrorCode, Expect, Expiry, Key, Kind,
    Mutation, PutOptions, Record, Result, Span, Table, WriteOutcome,
};
use prost::Message;
use std::time::Duration;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};
use undb_gateway::v1::commit_response::Outcome;
use undb_gateway::v1::watch_response::event::Type;
use undb_gateway::v1::{self as gw, condition, expiry, mutation::Operation, read_options::Staleness, span};
use undb_gateway::{ERROR_CODE_TRAILER, ERROR_TRAILER};
use undb_proto::v1::{SiteRule, mutation::Op};

/// Clients limit the size of trailers, and a message appears in two of them.
const ERROR_MESSAGE_BYTES_MAX: usize = 1024;

pub fn key_to_wire(key: &Key) -> gw::Key {
    gw::Key { key: key.hash.clone(), sort_key: key.sort.clone() }
}

pub fn key_from_wire(key: gw::Key) -> Key {
    Key::new(key.key, key.sort_key)
}

pub fn record_to_wire(record: Record) -> gw::Record {
    let Record { value, version, expire_at_ms, kind, value_len } = record;
    gw::Record { value, version, expire_at_ms, kind, value_len }
}

pub fn record_from_wire(record: gw::Record) -> Record {
    let gw::Record { value, version, expire_at_ms, kind, value_len } = record;
    Record { value, version, expire_at_ms, kind, value_len }
}

pub fn site_to_wire(table: &Table) -> gw::Site {
    match table.sites {
        SiteRule::Writable => gw::Site::Unspecified,
        SiteRule::Any => gw::Site::Local,
        SiteRule::Primary => gw::Site::Primary,
    }
}

/// Returns the table with its calls served by a site.
pub fn at_site(table: Table, site: i32) -> Result<Table> {
    let sites = match gw::Site::try_from(site) {
        Ok(gw::Site::Unspecified) => SiteRule::Writable,
        Ok(gw::Site::Local) => SiteRule::Any,
        Ok(gw::Site::Primary) => SiteRule::Primary,
        Err(_) => {
            return Err(Error::invalid(format!("site: the value {site} is unknown; upgrade the proxy")));
        }
    };
    Ok(Table { sites, ..table })
}

pub fn read_options_to_wire(table: &Table, no_value: bool) -> gw::ReadOptions {
    // The snapshot determines the site and the moment.
    if table.is_at_snapshot() {
        return gw::ReadOptions { no_value, ..Default::default() };
    }
    let staleness = match table.consistency {
        Consistency::Linearizable => None,
        Consistency::BoundedStale(bound) => {
            Some(Staleness::MaxStalenessMs(bound.as_millis().try_into().unwrap_or(u32::MAX)))
        }
        Consistency::Any => Some(Staleness::AnyStaleness(true)),
    };
    gw::ReadOptions { no_value, staleness, site: site_to_wire(table).into(), with_checks: false }
}

/// Returns the table with the consistency and site of a read.
pub fn reading(table: Table, options: gw::ReadOptions) -> Result<Table> {
    let consistency = match options.staleness {
        None | Some(Staleness::AnyStaleness(false)) => Consistency::Linearizable,
        Some(Staleness::AnyStaleness(true)) => Consistency::Any,
        Some(Staleness::MaxStalenessMs(ms)) => Consistency::BoundedStale(Duration::from_millis(ms.into())),
    };
    if options.with_checks && consistency != Consistency::Linearizable {
        return Err(Error::invalid("with_checks: a stale read has no checks; remove the staleness"));
    }
    at_site(Table { consistency, ..table }, options.site)
}

pub fn span_to_wire(span: &Span) -> gw::Span {
    let all = *span == Span::All;
    let span = match span.clone() {
        // A proxy of version 0.1.2 knows the whole table only as an empty prefix.
        Span::All => span::Span::Prefix(Default::default()),
        Span::Prefix(prefix) => span::Span::Prefix(prefix),
        Span::Between(start, end) => span::Span::Between(span::Between {
            start: Some(key_to_wire(&start)),
            end: end.as_ref().map(key_to_wire),
        }),
        Span::Within(key, sort_key_prefix) => span::Span::Within(span::Within { key, sort_key_prefix }),
        Span::SortBetween(key, start, end) => span::Span::SortBetween(span::SortBetween { key, start, end }),
    };
    gw::Span { span: Some(span), all }
}

/// An unset span becomes an empty prefix, with which a read covers the whole table and a deletion is refused.
pub fn span_from_wire(span: Option<gw::Span>) -> Result<Span> {
    let gw::Span { span, all } = span.unwrap_or_default();
    let selected = match span {
        None => Span::Prefix(Default::default()),
        Some(span::Span::Prefix(prefix)) => Span::Prefix(prefix),
        Some(span::Span::Between(span)) => {
            Span::Between(key_from_wire(span.start.unwrap_or_default()), span.end.map(key_from_wire))
        }
        Some(span::Span::Within(span)) => Span::Within(span.key, span.sort_key_prefix),
        Some(span::Span::SortBetween(span)) => Span::SortBetween(span.key, span.start, span.end),
    };
    match all {
        false => Ok(selected),
        true if selected.lacks_bounds() => Ok(Span::All),
        true => Err(Error::invalid("span: `all` selects the whole table; remove it, or the other selection")),
    }
}

pub fn mutation_to_wire(mutation: Mutation) -> Result<gw::Mutation> {
    if mutation.unless_kinds != 0 {
        return Err(Error::invalid("a gateway does not offer kind guards; connect to the cluster directly"));
    }
    let timed = |ttl_ms, at_ms| match (ttl_ms, at_ms) {
        (0, 0) => None,
        (0, at_ms) => Some(expiry::Expiry::ExpireAtMs(at_ms)),
        (ttl_ms, _) => Some(expiry::Expiry::TtlMs(ttl_ms)),
    };
    let never = expiry::Expiry::Never(true);
    let operation = match mutation.op {
        Op::Put(put) => {
            let untimed = put.never.then_some(never).or(put.keep_ttl.then_some(expiry::Expiry::Keep(true)));
            let expiry = timed(put.ttl_ms, put.expire_at_ms)
                .or(untimed)
                .map(|expiry| gw::Expiry { expiry: Some(expiry) });
            Operation::Put(gw::mutation::Put { value: put.value, expiry, kind: put.kind })
        }
        Op::Delete(_) => Operation::Delete(Default::default()),
        Op::Increment(add) => Operation::Increment(gw::mutation::Increment {
            by: add.by,
            initial: add.initial,
            ttl_ms: add.ttl_ms,
        }),
        Op::SetExpiry(set) => {
            Operation::SetExpiry(gw::Expiry { expiry: timed(set.ttl_ms, set.expire_at_ms).or(Some(never)) })
        }
        Op::Check(_) => Operation::Check(Default::default()),
        Op::DeleteRange(_) | Op::Replicate(_) => {
            return Err(Error::invalid("a gateway does not offer this mutation"));
        }
    };
    let condition = mutation.expect.map(|expect| match expect {
        Expect::Absent => condition::Condition::Exists(false),
        Expect::Present => condition::Condition::Exists(true),
        Expect::Version(version) => condition::Condition::Version(version),
        Expect::Value(value) => condition::Condition::Value(value),
    });
    Ok(gw::Mutation {
        key: mutation.key.hash,
        sort_key: mutation.key.sort,
        condition: condition.map(|condition| gw::Condition { condition: Some(condition) }),
        return_previous: mutation.return_previous,
        local: mutation.is_local,
        operation: Some(operation),
    })
}

/// Refuses a mutation that is incomplete, instead of guessing what was meant.
pub fn mutation_from_wire(mutation: gw::Mutation) -> Result<Mutation> {
    let key = Key::new(mutation.key, mutation.sort_key);
    let expect = mutation.condition.map(condition_from_wire).transpose()?;
    let mut converted = match mutation.operation {
        Some(Operation::Put(put)) => {
            let expiry = put.expiry.map(expiry_from_wire).transpose()?.unwrap_or_default();
            Mutation::put_with(key, put.value, PutOptions::new().expiry(expiry).kind(put.kind))
        }
        Some(Operation::Delete(_)) => Mutation::delete(key),
        Some(Operation::Increment(add)) => Mutation::increment_from(
            key,
            add.by,
            add.initial,
            (add.ttl_ms > 0).then(|| Duration::from_millis(add.ttl_ms)),
        ),
        Some(Operation::SetExpiry(expiry)) => match expiry_from_wire(expiry)? {
            Expiry::Keep => {
                return Err(Error::invalid(
                    "expiry: `keep` is only for a put; give ttl_ms, expire_at_ms or never",
                ));
            }
            expiry => Mutation::set_expiry(key, expiry),
        },
        Some(Operation::Check(_)) if expect.is_none() && !mutation.return_previous => {
            return Err(Error::invalid("a check needs a condition"));
        }
        // The request's condition replaces this one below.
        Some(Operation::Check(_)) => Mutation::check(key, Expect::Present),
        None => {
            return Err(Error::invalid(
                "a mutation needs one of put, delete, increment, set_expiry and check",
            ));
        }
    };
    (converted.expect, converted.return_previous, converted.is_local) =
        (expect, mutation.return_previous, mutation.local);
    Ok(converted)
}

fn condition_from_wire(condition: gw::Condition) -> Result<Expect> {
    match condition.condition {
        Some(condition::Condition::Exists(true)) => Ok(Expect::Present),
        Some(condition::Condition::Exists(false)) => Ok(Expect::Absent),
        Some(condition::Condition::Version(version)) => Ok(Expect::Version(version)),
        Some(condition::Condition::Value(value)) => Ok(Expect::Value(value)),
        None => Err(Error::invalid("condition: give one of exists, version and value")),
    }
}

fn expiry_from_wire(expiry: gw::Expiry) -> Result<Expiry> {
    match expiry.expiry {
        Some(expiry::Expiry::TtlMs(ttl_ms @ 1..)) => Ok(Expiry::After(Duration::from_millis(ttl_ms))),
        Some(expiry::Expiry::ExpireAtMs(at_ms @ 1..)) => Ok(Expiry::AtMs(at_ms)),
        Some(expiry::Expiry::Never(true)) => Ok(Expiry::Forever),
        Some(expiry::Expiry::Keep(true)) => Ok(Expiry::Keep),
        _ => {
            Err(Error::invalid("expiry: give a ttl_ms or expire_at_ms above 0, or set never or keep to true"))
        }
    }
}

fn change_to_wire(Change { version, existed, previous, number }: Change) -> gw::MutationResult {
    gw::MutationResult { version, existed, number, previous: previous.map(record_to_wire) }
}

fn change_from_wire(gw::MutationResult { version, existed, number, previous }: gw::MutationResult) -> Change {
    Change { version, existed, number, previous: previous.map(record_from_wire) }
}

pub fn outcome_to_wire(outcome: WriteOutcome) -> gw::BatchResponse {
    match outcome {
        WriteOutcome::Applied(changes) => gw::BatchResponse {
            applied: true,
            results: changes.into_iter().map(change_to_wire).collect(),
            ..Default::default()
        },
        WriteOutcome::ConditionFailed { index, current } => gw::BatchResponse {
            failed_index: index as u32,
            current: current.map(record_to_wire),
            ..Default::default()
        },
    }
}

pub fn outcome_from_wire(response: gw::BatchResponse) -> WriteOutcome {
    match response.applied {
        true => WriteOutcome::Applied(response.results.into_iter().map(change_from_wire).collect()),
        false => WriteOutcome::ConditionFailed {
            index: response.failed_index as usize,
            current: response.current.map(record_from_wire),
        },
    }
}

pub fn commit_outcome_to_wire(outcome: CommitOutcome) -> gw::CommitResponse {
    match outcome {
        CommitOutcome::Committed { version, changes } => gw::CommitResponse {
            outcome: Outcome::Committed.into(),
            version,
            results: changes.into_iter().map(change_to_wire).collect(),
            ..Default::default()
        },
        CommitOutcome::Conflict => {
            gw::CommitResponse { outcome: Outcome::Conflict.into(), ..Default::default() }
        }
        CommitOutcome::ConditionFailed { index, current } => gw::CommitResponse {
            outcome: Outcome::ConditionFailed.into(),
            failed_index: index as u32,
            current: current.map(record_to_wire),
            ..Default::default()
        },
    }
}

/// Returns `None` for an outcome that this build does not know.
pub fn commit_outcome_from_wire(response: gw::CommitResponse) -> Option<CommitOutcome> {
    match response.outcome() {
        Outcome::Committed => Some(CommitOutcome::Committed {
            version: response.version,
            changes: response.results.into_iter().map(change_from_wire).collect(),
        }),
        Outcome::Conflict => Some(CommitOutcome::Conflict),
        Outcome::ConditionFailed => Some(CommitOutcome::ConditionFailed {
            index: response.failed_index as usize,
            current: response.current.map(record_from_wire),
        }),
        Outcome::Unspecified => None,
    }
}

pub fn event_to_wire(event: ChangeEvent) -> gw::watch_response::Event {
    let kind = match event.kind {
        ChangeKind::Put => Type::Put,
        ChangeKind::Delete => Type::Delete,
        ChangeKind::Expire => Type::Expire,
        ChangeKind::SetExpiry => Type::SetExpiry,
    };
    gw::watch_response::Event {
        r#type: kind.into(),
        time_ms: event.time_ms(),
        key: event.key.hash,
        sort_key: event.key.sort,
        record: Some(record_to_wire(event.record)),
        position: event.position,
        coalesced: event.coalesced,
    }
}

pub fn event_from_wire(event: gw::watch_response::Event) -> Result<ChangeEvent> {
    let kind = match event.r#type() {
        Type::Put => ChangeKind::Put,
        Type::Delete => ChangeKind::Delete,
        Type::Expire => ChangeKind::Expire,
        Type::SetExpiry => ChangeKind::SetExpiry,
        Type::Unspecified => {
            let message =
                "the gateway sent a kind of change that this client does not know; upgrade the client".into();
            return Err(Error::Rejected { code: ErrorCode::NotSupported, message });
        }
    };
    let record = record_from_wire(event.record.unwrap_or_default());
    Ok(ChangeEvent {
        kind,
        key: Key::new(event.key, event.sort_key),
        record,
        position: event.position,
        is_transactional: false,
        joint_position: 0,
        coalesced: event.coalesced,
    })
}

pub fn error_to_wire(error: &Error) -> Box<gw::Error> {
    let kind = match error.kind() {
        Kind::Redirect | Kind::Retry => gw::error::Kind::Retry,
        Kind::Unknown => gw::error::Kind::Ambiguous,
        Kind::Reject => gw::error::Kind::Rejected,
        Kind::Fatal => gw::error::Kind::Fatal,
    };
    let (mut message, retry_after) = match error {
        Error::QuotaExceeded { retry_after, message } => (message.clone(), *retry_after),
        Error::Ambiguous { reason } => (reason.clone(), Duration::ZERO),
        other => (other.to_string(), Duration::ZERO),
    };
    message.truncate(message.floor_char_boundary(ERROR_MESSAGE_BYTES_MAX));
    let retry_after_ms = retry_after.as_millis().try_into().unwrap_or(u32::MAX);
    Box::new(gw::Error {
        code: error.code_name().into(),
        kind: kind.into(),
        message,
        retry_after_ms,
        next_key: None,
    })
}

pub fn error_from_wire(error: &gw::Error) -> Error {
    let (code, message) = (ErrorCode::from_str_name(&error.code).unwrap_or_default(), error.message.clone());
    match error.kind() {
        gw::error::Kind::Retry if code == ErrorCode::QuotaExceeded => {
            Error::QuotaExceeded { retry_after: Duration::from_millis(error.retry_after_ms.into()), message }
        }
        gw::error::Kind::Retry => Error::Unavailable { code, message },
        gw::error::Kind::Ambiguous | gw::error::Kind::Unspecified => Error::Ambiguous { reason: message },
        gw::error::Kind::Rejected if code == ErrorCode::InvalidArgument => Error::InvalidArgument { message },
        gw::error::Kind::Rejected => Error::Rejected { code, message },
        gw::error::Kind::Fatal => Error::Fatal { code, message },
    }
}

/// Returns the status of a failed call, with the error in its trailers.
pub fn status_of(error: &gw::Error) -> Status {
    let code = match (error.kind(), ErrorCode::from_str_name(&error.code).unwrap_or_default()) {
        (gw::error::Kind::Ambiguous, _) => Code::Unknown,
        (gw::error::Kind::Fatal, _) => Code::Internal,
        (_, ErrorCode::QuotaExceeded | ErrorCode::DiskFull | ErrorCode::TableFull) => Code::ResourceExhausted,
        _ if error.next_key.is_some() => Code::Aborted,
        (gw::error::Kind::Retry, _) => Code::Unavailable,
        (_, ErrorCode::Unauthenticated) => Code::Unauthenticated,
        (_, ErrorCode::PermissionDenied) => Code::PermissionDenied,
        (_, ErrorCode::TableNotFound) => Code::NotFound,
        (_, ErrorCode::InvalidArgument | ErrorCode::TooLarge) => Code::InvalidArgument,
        (_, ErrorCode::CursorExpired | ErrorCode::Overflow) => Code::OutOfRange,
        _ => Code::FailedPrecondition,
    };
    let mut status = Status::new(code, format!("{}: {}", error.code, error.message));
    if let Ok(code) = error.code.parse() {
        status.metadata_mut().insert(ERROR_CODE_TRAILER, code);
    }
    status.metadata_mut().insert_bin(ERROR_TRAILER, MetadataValue::from_bytes(&error.encode_to_vec()));
    status
}

/// Returns the error in the trailers of a status. There is none unless a gateway has sent the status.
pub fn error_in(status: &Status) -> Option<Box<gw::Error>> {
    gw::Error::decode(status.metadata().get_bin(ERROR_TRAILER)?.to_bytes().ok()?).ok().map(Box::new)
}
