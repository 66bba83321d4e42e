//! The form of a hash below format level 6. This release writes it only so that the previous one can take over again.
//!
//! ```text
//! header  (key, "")                            kind 1: 01 | generation u64 | length u64
//!                                                  or: 02 | generation u64 | length u64 | state u8
//! field   (key, 01 | generation u64 | name)    kind 2: the value
//! ```
//! **Invariant.** No field expires before its hash. The fields of a small hash have its expiry, and the store removes them when the
//! header is replaced. A hash that outgrows that is entered in the collector's registry, and its fields lose their expiry.
//!
//! Every command runs in one transaction, and so changes at most as many fields as one commit holds.

use super::{Field, FieldChange, FieldPage, at};
use crate::Failure;
use crate::collection::{KIND_HASH, len_of};
use crate::command::{Context, top};
use crate::keyspace::{Fields, Found, Keyspace};
use crate::staged::Staged;
use bytes::{Buf, Bytes};
use std::sync::Arc;
use undb_sdk::{Batch, Expiry, Key, Mutation, PutOptions, Record};
use undb_types::redis_kind::{self, GENERATION};

const FIELD_TAG: u8 = 1;
const SMALL_LEN_MAX: u64 = 64;
const PAGE_LEN_MAX: usize = 1000;
/// Earlier releases wrote the fields of these generations before their header, so only the collector may take them for garbage.
pub const FIRST_GENERATION_WRITTEN_AHEAD: u64 = 0xffff << 48;

/// How the fields of a hash expire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeaderState {
    /// Each field has the expiry of the hash.
    ExpiringFields,
    /// The generation is in the collector's registry, and the fields never expire.
    Registered,
    /// It is registered, but older fields may still have its expiry.
    Converting,
    /// It is registered, and every write of a field also rewrites the header, whose version therefore covers all fields.
    Copying,
}

/// The top record of a hash in the old form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The keys of its fields have it.
    pub generation: u64,
    /// The number of fields.
    pub len: u64,
    /// How its fields expire.
    pub state: HeaderState,
}

/// Returns what the sort keys of the fields of all generations begin with.
pub fn any_field() -> Bytes {
    Bytes::from_static(&[FIELD_TAG])
}

/// Returns true if a record is a field, and the top record of its key is not the header that it belongs to.
pub fn is_orphaned_field(key: &Key, record: &Record, top: Option<&Record>) -> bool {
    let header = top.filter(|top| top.kind == KIND_HASH).and_then(|top| Header::decode(&top.value));
    record.kind == redis_kind::FIELD
        && key.sort.starts_with(&[FIELD_TAG])
        && header.is_none_or(|header| !key.sort.starts_with(&header.prefix()))
}

impl Header {
    /// Returns `None` unless the value is a header.
    pub fn decode(value: &[u8]) -> Option<Self> {
        let state = match (value.first()?, value.get(17..)?) {
            (1, []) => HeaderState::ExpiringFields,
            (2, [0]) => HeaderState::Registered,
            (2, [1]) => HeaderState::Converting,
            (2, [2]) => HeaderState::Copying,
            _ => return None,
        };
        let mut numbers = &value[GENERATION.start..];
        Some(Self { generation: numbers.get_u64(), len: numbers.get_u64(), state })
    }

    /// Returns the value of its record.
    pub fn encode(self) -> Bytes {
        let (version, end): (u8, &[u8]) = match self.state {
            HeaderState::ExpiringFields => (1, &[]),
            HeaderState::Registered => (2, &[0]),
            HeaderState::Converting => (2, &[1]),
            HeaderState::Copying => (2, &[2]),
        };
        [&[version][..], &self.generation.to_be_bytes(), &self.len.to_be_bytes(), end].concat().into()
    }

    /// Returns the put of its record.
    pub fn put(self, key: &Bytes, expiry: Expiry) -> Mutation {
        Mutation::put_with(top(key), self.encode(), PutOptions::new().kind(KIND_HASH).expiry(expiry))
    }

    /// Returns what the sort keys of a generation's fields begin with.
    pub fn prefix_of(generation: u64) -> Bytes {
        [&[FIELD_TAG][..], &generation.to_be_bytes()].concat().into()
    }

    /// Returns what the sort keys of its fields begin with.
    pub fn prefix(self) -> Bytes {
        Self::prefix_of(self.generation)
    }

    /// Returns the key of a field.
    pub fn field(self, key: &Bytes, name: &[u8]) -> Key {
        Key::new(key.clone(), [&self.prefix()[..], name].concat())
    }
}

pub(super) struct OldHash {
    staged: Arc<Staged>,
    /// Where pages of fields are read. The commit checks only those that are read through the transaction.
    source: Arc<dyn Keyspace>,
    key: Bytes,
    header: Header,
    /// The top record as it was opened.
    record: Option<Record>,
    new_expiry: Option<Expiry>,
    has_written: bool,
}

fn field(name: Bytes, record: Record) -> Field {
    Field { name, value_len: record.value_len as usize, value: record.value, expire_at_ms: 0, page: None }
}

impl OldHash {
    fn of(cx: &Context, key: &Bytes, header: Header, record: Option<Record>) -> Result<Self, Failure> {
        let (staged, source) = (cx.transaction()?, cx.keys.clone());
        Ok(Self { staged, source, key: key.clone(), header, record, new_expiry: None, has_written: false })
    }

    pub fn new(cx: &Context, key: &Bytes) -> Result<Self, Failure> {
        let generation = rand::random_range(0..FIRST_GENERATION_WRITTEN_AHEAD);
        Self::of(cx, key, Header { generation, len: 0, state: HeaderState::ExpiringFields }, None)
    }

    pub fn open(cx: &Context, key: &Bytes, record: Record) -> Result<Self, Failure> {
        Self::of(cx, key, Header::decode(&record.value).ok_or(Failure::CORRUPT_COLLECTION)?, Some(record))
    }

    pub fn len(&self) -> u64 {
        self.header.len
    }

    /// Lets a transaction that is going to write read any number of fields, if the header's version covers them.
    pub fn rely_on_header(&mut self) {
        if self.header.state == HeaderState::Copying
            && !self.has_written
            && !self.staged.has_written(&top(&self.key))
        {
            self.source = self.staged.outside();
        }
    }

    pub async fn get(
        &self,
        cx: &Context,
        names: &[Bytes],
        values: bool,
    ) -> Result<Vec<Option<Field>>, Failure> {
        if self.header.len == 0 {
            return Ok(vec![None; names.len()]);
        }
        let records = cx.records(names, |name| self.header.field(&self.key, name), values).await?;
        Ok(names.iter().zip(records).map(|(name, record)| Some(field(name.clone(), record?))).collect())
    }

    async fn list(
        &self,
        source: &dyn Keyspace,
        from: Option<Bytes>,
        len: usize,
        values: bool,
    ) -> Result<(Vec<Found>, Option<Bytes>), Failure> {
        source
            .fields(Fields { hash: self.key.clone(), prefix: self.header.prefix(), from, values }, len)
            .await
    }

    pub async fn page(&self, from: &Bytes, count: u64, values: bool) -> Result<FieldPage, Failure> {
        if self.header.len == 0 {
            return Ok((Vec::new(), None));
        }
        let (from, name) = (self.header.field(&self.key, from).sort, |sort: Bytes| {
            sort.slice(GENERATION.end.min(sort.len())..)
        });
        let (page, next) =
            self.list(&*self.source, Some(from), PAGE_LEN_MAX.min(count as usize), values).await?;
        Ok((
            page.into_iter().map(|found| field(name(found.key.sort), found.record)).collect(),
            next.map(name),
        ))
    }

    /// Returns the expiry of the hash, as a field must be given it. Only the store can tell when a relative one ends.
    fn expiry(&self) -> Expiry {
        let stored = self
            .record
            .as_ref()
            .map(|record| self.staged.undecided_expiry(&self.key).unwrap_or(at(record.expire_at_ms)));
        self.new_expiry.or(stored).unwrap_or(Expiry::Never)
    }

    pub async fn change(&mut self, cx: &Context, changes: Vec<FieldChange>) -> Result<u64, Failure> {
        if self.record.is_none() {
            self.staged.assume_empty(&self.key, self.header.prefix());
        }
        let (names, staged): (Vec<Bytes>, _) =
            (changes.iter().map(|(name, _)| name.clone()).collect(), self.staged.clone());
        let found = staged.probe(self.get(cx, &names, false)).await?;
        let changes: Vec<_> =
            changes.into_iter().zip(found).filter(|((_, new), old)| new.is_some() || old.is_some()).collect();
        let added = changes.iter().filter(|(_, old)| old.is_none()).count() as u64;
        let removed = changes.iter().filter(|((_, new), _)| new.is_none()).count() as u64;
        if changes.is_empty() {
            return Ok(0);
        } else if self.header.state == HeaderState::ExpiringFields && self.header.len + added > SMALL_LEN_MAX
        {
            self.register(cx).await?;
        }
        let expiry =
            if self.header.state == HeaderState::ExpiringFields { self.expiry() } else { Expiry::Forever };
        let mutation = |((name, new), _): (FieldChange, _)| match (self.header.field(&self.key, &name), new) {
            (key, Some((value, _))) => {
                Mutation::put_with(key, value, PutOptions::new().kind(redis_kind::FIELD).expiry(expiry))
            }
            (key, None) => Mutation::delete(key),
        };
        staged.probe(cx.keys.write(changes.into_iter().map(mutation).collect())).await?;
        (self.header.len, self.has_written) = ((self.header.len + added).saturating_sub(removed), true);
        Ok(added + removed)
    }

    /// Enters a hash with expiring fields in the registry. A large one leaves the expiry of its fields to the next EXPIRE.
    async fn register(&mut self, cx: &Context) -> Result<(), Failure> {
        self.staged.register(&self.key, self.header.generation);
        self.header.state = match self.expiry() {
            Expiry::Forever => HeaderState::Registered,
            _ if self.header.len > SMALL_LEN_MAX => HeaderState::Converting,
            _ => {
                self.expire_fields(cx, &*cx.keys, Expiry::Forever).await.map(|()| HeaderState::Registered)?
            }
        };
        Ok(())
    }

    /// Stages the expiry of the fields that `source` lists.
    async fn expire_fields(
        &self,
        cx: &Context,
        source: &dyn Keyspace,
        expiry: Expiry,
    ) -> Result<(), Failure> {
        let change = async {
            let mut next = (self.header.len > 0).then(|| self.header.prefix());
            while next.is_some() {
                let page;
                (page, next) = self.list(source, next, PAGE_LEN_MAX, false).await?;
                let may_differ = |found: &Found| {
                    expiry != Expiry::Forever
                        || found.record.expire_at_ms != 0
                        || self.staged.has_written(&found.key)
                };
                let changes =
                    page.into_iter().filter(may_differ).map(|found| Mutation::set_expiry(found.key, expiry));
                cx.keys.write(changes.collect()).await?;
            }
            Ok(())
        };
        self.staged.probe(change).await
    }

    pub async fn expire(&mut self, cx: &Context, expiry: Expiry) -> Result<(), Failure> {
        if self.header.state == HeaderState::ExpiringFields && self.header.len > SMALL_LEN_MAX {
            self.register(cx).await?;
        }
        // No field of a registered hash gets an expiry, so the commit need not check those that have none.
        let outside = self.staged.outside();
        let has_expiry = self.record.as_ref().is_some_and(|record| record.expire_at_ms != 0);
        let must_persist = match self.header.state {
            HeaderState::ExpiringFields => self.expire_fields(cx, &*cx.keys, expiry).await.map(|()| false)?,
            HeaderState::Converting | HeaderState::Copying => has_expiry,
            // A proxy of level 3 gave all fields an expiry in any state.
            HeaderState::Registered => {
                let has_expiring =
                    |(page, _): (Vec<Found>, _)| page.iter().any(|found| found.record.expire_at_ms != 0);
                has_expiry && has_expiring(self.list(&*outside, None, SMALL_LEN_MAX as usize, false).await?)
            }
        };
        if must_persist {
            self.expire_fields(cx, &*outside, Expiry::Forever).await?;
        }
        if self.header.state == HeaderState::Converting {
            self.header.state = HeaderState::Registered;
        }
        self.new_expiry = Some(expiry);
        Ok(())
    }

    pub async fn save(self, cx: &Context) -> Result<(), Failure> {
        let is_same = self.record.as_ref().is_some_and(|record| record.value == self.header.encode());
        let mutation = match (self.header.len, self.new_expiry) {
            (0, _) if self.record.as_ref().and_then(len_of).is_none() => return Ok(()),
            (0, _) => Mutation::delete(top(&self.key)),
            _ if self.record.is_none() => {
                return cx.overwrite(vec![self.header.put(&self.key, self.expiry())]).await.map(drop);
            }
            (_, None) if is_same && !(self.has_written && self.header.state == HeaderState::Copying) => {
                return Ok(());
            }
            (_, Some(expiry)) if is_same => Mutation::set_expiry(top(&self.key), expiry),
            (_, expiry) => self.header.put(&self.key, expiry.unwrap_or(Expiry::Keep)),
        };
        cx.keys.write(Batch::new().and(mutation)).await.map(drop)
    }
}
