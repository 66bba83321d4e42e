//! Changes Redis values as a whole, for tools that see their records as they are stored.

use super::{ImportError, Importer};
use crate::Failure;
use crate::collection::{PageId, REGISTRY, ScannedCollection, any_field};
use crate::command::{self, Context, Job, Work, generation_in};
use crate::layout::{Tagged, named, placed};
use crate::resp::Reply;
use bytes::Bytes;
use futures::future::BoxFuture;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use undb_sdk::{Key, PutOptions, Record};
use undb_types::redis_kind;

/// A record that is no key of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RedisPart {
    /// A field of the hash whose top record has this stored key.
    Field(Key),
    /// A page of the collection whose top record has this stored key.
    Page(Key),
    /// An entry in the registry of collections that have pages.
    Registry,
}

impl RedisPart {
    /// Classifies a record. SDK programs may use any kind, so the form of the key must fit too.
    pub fn of(stored: &Key, kind: u32) -> Option<Self> {
        if kind != redis_kind::FIELD && !redis_kind::is_internal(kind) {
            return None;
        }
        let sort = named(stored.clone()).sort;
        let top = Key::new(stored.hash.clone(), stored.sort.slice(..stored.sort.len() - sort.len()));
        match (kind, generation_in(&sort)) {
            (redis_kind::FIELD, Some(_)) if sort.starts_with(&any_field()) => Some(Self::Field(top)),
            (redis_kind::PAGE, Some(generation)) if sort.starts_with(&PageId::prefix(generation)) => {
                Some(Self::Page(top))
            }
            (redis_kind::BOOKKEEPING, _) if stored.hash == REGISTRY => Some(Self::Registry),
            _ => None,
        }
    }

    /// Returns true if `parts` has every field or page of the value with this top record. All keys are stored keys.
    pub fn are_complete(top: &Key, kind: u32, head: &Bytes, parts: Vec<(Key, Bytes)>) -> bool {
        let parts: HashMap<Key, Bytes> = parts.into_iter().map(|(key, value)| (named(key), value)).collect();
        ScannedCollection::assemble(&named(top.clone()).hash, kind, head.clone(), parts).is_some()
    }
}

/// Returns true for the top record of a hash, list, set, sorted set, stream or paged string.
pub fn is_redis_top(stored: &Key, kind: u32, value: &Bytes) -> bool {
    ScannedCollection::is_head(kind, value) && named(stored.clone()).sort.is_empty()
}

impl Importer {
    /// Returns the name of a stored top record, and a context in which that name leads to the record.
    pub(super) fn locate(&self, top: &Key) -> Option<(Context, Bytes)> {
        let name = named(top.clone());
        let cx = self.context_for(placed(name.clone()) == *top);
        name.sort.is_empty().then_some((cx, name.hash))
    }

    /// Returns a context that stores keys by their hash tags, or literally.
    pub(super) fn context_for(&self, is_tagged: bool) -> Context {
        let table = self.keys.table().map_or_else(|| self.keys.clone(), |table| Arc::new(table));
        if is_tagged {
            Context::new(&self.shared, Arc::new(Tagged::new(table)))
        } else {
            // A name with braces that is stored literally must not share a transaction with tagged keys.
            Context { collections: super::collections(), ..Context::new(&self.shared, table) }
        }
    }

    /// Sets or removes the expiry of a value, as PEXPIRE and PERSIST do. Returns false if the value does not exist.
    pub fn set_ttl<'a>(
        &'a self,
        top: &'a Key,
        ttl: Option<Duration>,
    ) -> BoxFuture<'a, Result<bool, ImportError>> {
        Box::pin(async move {
            let (cx, name) = self.locate(top).ok_or(Failure::WRONG_TYPE)?;
            let (cx, mut words) = (cx.at_primary_if(true), vec![Bytes::new(), name.clone()]);
            words.extend(ttl.map(|ttl| Bytes::from(ttl.as_millis().to_string())));
            let reply = match ttl {
                Some(_) => command::pexpire(cx.clone(), words).await?,
                None => command::persist(cx.clone(), words).await?,
            };
            Ok(matches!(reply, Reply::Int(1)) || cx.heads(&[name]).await?.pop().flatten().is_some())
        })
    }

    /// Reads a Redis string, which may be stored in pages, as if it were one record.
    pub fn read_string<'a>(&'a self, top: &'a Key) -> BoxFuture<'a, Result<Option<Record>, ImportError>> {
        Box::pin(async move {
            let (cx, name) = self.locate(top).ok_or(Failure::WRONG_TYPE)?;
            Ok(cx.text(&name).await?)
        })
    }

    /// Replaces whatever a key holds by a scanned top record and its parts. An incomplete value is refused, and parts that the
    /// top record does not refer to are left out.
    pub fn replace(
        &self,
        (top, head, options): (Key, Bytes, PutOptions),
        parts: Vec<(Key, Bytes)>,
    ) -> BoxFuture<'_, Result<(), ImportError>> {
        Box::pin(async move {
            let (cx, name) = self.locate(&top).ok_or(Failure::WRONG_TYPE)?;
            let cx = cx.at_primary_if(true);
            let parts: HashMap<Key, Bytes> =
                parts.into_iter().map(|(key, value)| (named(key), value)).collect();
            let incomplete = || {
                Failure::new(format!(
                    "ERR the records of the Redis value `{}` are incomplete; scan the key again while nobody writes it, and \
                     keep its lines together in one file",
                    name.escape_ascii()
                ))
            };
            let collection = Arc::new(
                ScannedCollection::assemble(&name, options.kind, head, parts).ok_or_else(incomplete)?,
            );
            let keys = vec![(name.clone(), false)];
            let work: Work = Box::new(move |cx| {
                let (collection, name, options) = (collection.clone(), name.clone(), options.clone());
                Box::pin(async move {
                    let staged = cx.transaction()?;
                    collection.replace(&cx, &name, options).await.map_err(|failure| staged.fail(failure))
                })
            });
            Job::new(cx, keys, work).run().await?;
            Ok(())
        })
    }
}
