//! Lets `undb import` and `undb kv` write Redis keys with the proxy's own code, without a running proxy.

mod stored;
mod swap;

pub use stored::{RedisPart, is_redis_top};
pub use swap::{StoredValue, Swap};

use crate::Failure;
use crate::command::{Collections, Context, Existing, Resources, restore_value, single_record, top};
use crate::keyspace::Keyspace;
use crate::layout::keyspace_of;
use crate::room::Room;
use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use std::collections::HashMap;
use std::sync::Arc;
use undb_rdb::Value;
use undb_sdk::{ErrorCode, Expiry, Mutation, PutOptions, Table};
use undb_types::BATCH_LEN_MAX;

/// How many keys of one call are written concurrently, apart from those of one record, which share their requests.
const CONCURRENT_KEYS_MAX: usize = 64;

/// A key of Redis.
#[derive(Clone, Debug)]
pub struct ImportedKey {
    /// Its name.
    pub key: Bytes,
    /// Its value.
    pub value: Arc<Value>,
    /// When it expires, in milliseconds since 1970. `None` stands for the table's default, as with SET.
    pub expire_at_ms: Option<u64>,
}

/// Why a key was not written, or not completely. Writing it again is always safe.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct ImportError {
    /// The class of the error.
    pub code: ErrorCode,
    /// The reason.
    pub message: String,
}

/// Writes keys to one table, as `RESTORE ... REPLACE` does.
#[derive(Clone)]
pub struct Importer {
    shared: Arc<Resources>,
    keys: Arc<dyn Keyspace>,
}

impl ImportedKey {
    fn expiry(&self) -> Expiry {
        self.expire_at_ms.map_or(Expiry::Never, |at_ms| Expiry::AtMs(at_ms.max(1)))
    }
}

impl From<Failure> for ImportError {
    fn from(failure: Failure) -> Self {
        Self { code: failure.1, message: failure.message().to_owned() }
    }
}

fn collections() -> Arc<Collections> {
    let mut collections = Collections::default();
    collections.is_import = true;
    Arc::new(collections)
}

impl Importer {
    /// Creates an importer for a table.
    pub fn new(table: Table) -> Self {
        let keys = keyspace_of(table.reading_raw());
        let shared = Resources { collections: collections(), ..Resources::new(Room::new(u64::MAX)) };
        Self { shared: Arc::new(shared), keys }
    }

    /// Writes keys, each independently of the others, and returns a result for each.
    pub fn write<'a>(&'a self, keys: &'a [ImportedKey]) -> BoxFuture<'a, Vec<Result<(), ImportError>>> {
        Box::pin(async move {
            let (cx, mut puts) = (self.context(), Vec::with_capacity(keys.len()));
            for key in keys {
                puts.push(match &*key.value {
                    Value::String(string) => Some(Mutation::put_with(
                        top(&key.key),
                        string.clone(),
                        PutOptions::new().expiry(key.expiry()),
                    )),
                    value => single_record(&cx, &key.key, value, key.expiry()).await,
                });
            }
            let shared = match self.write_records(puts.iter().flatten()).await {
                // One of the records is at fault. Writing them separately shows which.
                Err(Failure(_, ErrorCode::TooLarge | ErrorCode::InvalidArgument, _)) => None,
                written => Some(written),
            };
            let mut writes = Vec::with_capacity(keys.len());
            for (index, key) in keys.iter().enumerate() {
                let known = shared.clone().filter(|_| puts[index].is_some());
                writes.push(async move {
                    match known {
                        Some(written) => (index, written),
                        None => (index, self.write_one(key).await),
                    }
                });
            }
            let mut results: Vec<_> =
                futures::stream::iter(writes).buffer_unordered(CONCURRENT_KEYS_MAX).collect().await;
            results.sort_unstable_by_key(|(index, _)| *index);
            results.into_iter().map(|(_, written)| written.map_err(ImportError::from)).collect()
        })
    }

    fn context(&self) -> Context {
        Context::new(&self.shared, self.keys.clone())
    }

    async fn write_one(&self, key: &ImportedKey) -> Result<(), Failure> {
        let cx = self.context().at_primary_if(true);
        restore_value(&cx, &key.key, key.value.clone(), key.expiry(), Existing::Replace).await
    }

    async fn write_records(&self, puts: impl Iterator<Item = &Mutation>) -> Result<(), Failure> {
        // A batch names a key once.
        let puts: HashMap<&Bytes, &Mutation> = puts.map(|put| (&put.key().hash, put)).collect();
        let (cx, puts) =
            (self.context().at_primary_if(true), puts.into_values().cloned().collect::<Vec<Mutation>>());
        for part in puts.chunks(BATCH_LEN_MAX) {
            cx.overwrite_each(part.to_vec()).await?;
        }
        Ok(())
    }
}
