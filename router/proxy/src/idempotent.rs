//! Writes with an idempotency key, for the gateway and HTTP.
//!
//! The proxy keeps nothing. It derives the write's request id from the key, so the shard recognizes a retry through any proxy.
//!
//! ```text
//! client   xxh3_64(user | 00 | id)
//! seq      sequence: 32 bits | xxh3_64 of the mutations, and of a commit's checks: its low 32 bits
//! ```
//! The user is part of it, so that nobody gets another user's result. The mutations are part of it, so that a key that is used
//! again for a different write does not drop that write. Proxies of different versions must derive the same id.
//!
//! An idempotency key carries its creation time. A shard remembers a bounded number of requests. Only with that time can it
//! tell a new key from one that it has forgotten, and refuse the second instead of applying it twice.

use crate::Failure;
use crate::server::Shared;
use crate::users::Who;
use prost::Message;
use undb_access::Verb;
use undb_gateway::v1::{IdempotencyKey, error::NextKey};
use undb_proto::v1::RequestId;
use undb_sdk::hash_tags::{has_tag, placed};
use undb_sdk::{Batch, Error, ErrorCode, Expect, Mutation, OnceError, Partitioning, Table, WriteOutcome};
use xxhash_rust::xxh3::{Xxh3Default, xxh3_64};

const ID_BYTES_MAX: usize = 128;
/// Shards forget an idle client after this long.
const AGE_MS_MAX: u64 = 600_000;

/// Why a write failed.
pub enum WriteError {
    /// The proxy has refused it, for example because the caller lacks a right.
    Denied(Failure),
    /// The cause, and the values for a new key if this one cannot be used.
    Failed(Error, Option<NextKey>),
}

impl From<Error> for WriteError {
    fn from(error: Error) -> Self {
        Self::Failed(error, None)
    }
}

async fn allow(who: &Who, table: &Table, mutations: &[Mutation]) -> Result<(), WriteError> {
    let verb = |mutation: &Mutation| if mutation.is_check() { Verb::Read } else { Verb::Write };
    let allowed = who.allow(table.name(), Verb::Write, |pass| {
        mutations.iter().all(|one| pass.allows_hash_key(verb(one), &one.key().hash))
    });
    allowed.await.map_err(WriteError::Denied)
}

/// Applies a batch if the caller may write its keys.
pub async fn write(
    shared: &Shared,
    who: &Who,
    table: &Table,
    batch: Batch,
    key: Option<IdempotencyKey>,
) -> Result<WriteOutcome, WriteError> {
    let mutations: Vec<Mutation> = batch.into_iter().collect();
    allow(who, table, &mutations).await?;
    let once = match &key {
        Some(key) => Some((key, id_of(who, key, digest(mutations.iter().cloned().collect())?)?)),
        None => None,
    };
    let batch: Batch = mutations.into_iter().collect();
    let Some((key, id)) = once else { return Ok(table.write(batch).await?) };
    with_key(shared, table, key, table.write_once(batch, id, key.link_term)).await
}

/// Returns true if an earlier attempt of an HTTP write with this key can have stored a name under its hash tag. Such an attempt had
/// another request id, and went to another shard.
pub fn may_precede_conversion(table: &Table, key: &IdempotencyKey) -> bool {
    // The margin covers the clients' clocks, and the time until every shard has its fence.
    table.key_fence_ms().is_some_and(|fence_ms| key.created_ms < fence_ms.saturating_add(AGE_MS_MAX))
}

/// Makes a mutation fail. A request that has one changes nothing, but still gets the answer that a shard remembers for its id.
pub fn failing(mutation: Mutation) -> Mutation {
    mutation.when(Expect::Version(u64::MAX))
}

/// Returns the outcome of an earlier attempt that has applied these mutations under their hash tags, if there was one.
pub async fn applied_under_tags(
    shared: &Shared,
    who: &Who,
    table: &Table,
    mutations: &[Mutation],
    key: &IdempotencyKey,
) -> Result<Option<WriteOutcome>, WriteError> {
    if !may_precede_conversion(table, key) || !mutations.iter().any(|mutation| has_tag(&mutation.key().hash))
    {
        return Ok(None);
    }
    allow(who, table, mutations).await?;
    let tagged = || mutations.iter().map(|mutation| mutation.clone().map_key(placed));
    let (id, table) =
        (id_of(who, key, digest(tagged().collect())?)?, table.for_converter().for_application());
    let lookup = table.write_once(tagged().map(failing).collect(), id, key.link_term);
    Ok(Some(with_key(shared, &table, key, lookup).await?).filter(WriteOutcome::is_applied))
}

/// Runs a write unless its key is too old.
pub async fn with_key<T>(
    shared: &Shared,
    table: &Table,
    key: &IdempotencyKey,
    write: impl Future<Output = Result<T, OnceError>>,
) -> Result<T, WriteError> {
    let written = match shared.now_ms(table).saturating_sub(key.created_ms) {
        0..=AGE_MS_MAX => write.await,
        age_ms => {
            let message = format!(
                "the idempotency key is {} s old, but is valid for {} s; its creation time must be in milliseconds since 1970",
                age_ms / 1000,
                AGE_MS_MAX / 1000
            );
            Err(OnceError {
                error: Error::Rejected { code: ErrorCode::TooOld, message },
                next_id_ms: Some(0),
            })
        }
    };
    written.map_err(|OnceError { error, next_id_ms }| {
        let next = |earliest_ms: u64| NextKey {
            created_ms: earliest_ms.max(shared.now_ms(table)),
            link_term: table.link_term(),
        };
        WriteError::Failed(error, next_id_ms.map(next))
    })
}

fn digest(batch: Batch) -> Result<u64, Error> {
    let mut contents = Xxh3Default::new();
    for mutation in batch.encode(Partitioning::Range)? {
        contents.update(&mutation.encode_length_delimited_to_vec());
    }
    Ok(contents.digest())
}

/// Returns the request id of a client's write whose contents have the hash `contents`.
pub fn id_of(who: &Who, key: &IdempotencyKey, contents: u64) -> Result<RequestId, Error> {
    request_id(who.user.as_ref().map_or("", |user| &user.name), key, contents)
}

fn request_id(user: &str, key: &IdempotencyKey, contents: u64) -> Result<RequestId, Error> {
    let invalid = |message: &str| Error::InvalidArgument { message: message.into() };
    if !(1..=ID_BYTES_MAX).contains(&key.id.len()) {
        return Err(invalid(
            "the id of an idempotency key must have 1 to 128 bytes; a UUID is a good choice",
        ));
    }
    if key.created_ms == 0 {
        return Err(invalid(
            "an idempotency key needs the time of the write's first attempt, in milliseconds since 1970",
        ));
    }
    Ok(RequestId {
        // The client 0 is not deduplicated.
        client: xxh3_64(format!("{user}\0{}", key.id).as_bytes()).max(1),
        seq: u64::from(key.sequence) << 32 | u64::from(contents as u32),
        first_attempt_ms: key.created_ms,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(user: &str, id: &str, sequence: u32, by: i64) -> (u64, u64) {
        let key = IdempotencyKey { id: id.into(), created_ms: 1, sequence, link_term: None };
        let contents = digest(Batch::new().and(Mutation::increment("visits", by))).expect("a valid batch");
        let id = request_id(user, &key, contents).expect("a valid key");
        (id.client, id.seq)
    }

    #[test]
    fn the_request_id_of_a_key_never_changes() {
        assert_eq!(id("ada", "order-1", 7, 1), (16_878_528_886_228_512_231, 33_877_714_868));
    }

    #[test]
    fn another_user_key_or_write_has_another_request_id() {
        let ids = [
            id("ada", "a", 0, 1),
            id("bob", "a", 0, 1),
            id("ada", "b", 0, 1),
            id("ada", "a", 1, 1),
            id("ada", "a", 0, 2),
        ];
        assert_eq!(ids.iter().collect::<std::collections::HashSet<_>>().len(), ids.len());
    }
}
