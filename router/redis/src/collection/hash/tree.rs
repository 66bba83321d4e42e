//! A hash as two trees: its fields by name, and the fields that expire by their time.
//!
//! ```text
//! fields    name               ->  see `field`
//! expiries  time u64 | name    ->  nothing
//! header    the key's own expiry u64 | the last expiry of a field u64
//! ```
//! Reads skip the fields that have expired, and writes remove some of them. If all fields expire before the key does, the top
//! record expires with the last one. Only then does it have a header.
//!
//! A large value has a page of its own, so that a change of its neighbours does not rewrite it.

use super::{Field, FieldChange, FieldPage, at};
use crate::Failure;
use crate::collection::head::Head;
use crate::collection::node::{Change, Entry, PAGE_BYTES};
use crate::collection::top::Top;
use crate::collection::tree::Tree;
use crate::collection::{KIND_HASH, PageId};
use crate::command::{ANSWER_BYTES_MAX, Context, draw};
use bytes::{Buf, Bytes};
use rand::seq::IndexedRandom;
use undb_sdk::{Expiry, Record};
use undb_types::VALUE_BYTES_MAX;
use undb_types::redis_kind::FLAT_BYTES_MAX;

/// A larger value gets its own page, unless the hash is one record.
const INLINE_BYTES_MAX: usize = 1024;
/// A page of fields takes no further value once it has this many bytes.
const PAGE_VALUE_BYTES: usize = 4 << 20;
/// The most expired fields that one write removes.
const PURGED_MAX: u64 = 200;
/// What a field adds to a leaf besides its name and value, at most.
const ENTRY_BYTES: usize = 15;

pub(super) struct TreeHash {
    head: Head,
    fields: Tree,
    expiries: Tree,
    now_ms: u64,
    /// When the key itself expires, or 0.
    expire_at_ms: u64,
    /// What the top record's expiry must become, unless its fields decide that.
    expiry: Option<Expiry>,
    /// The hash stays one record up to this size.
    flat_bytes_max: usize,
    is_changed: bool,
}

/// Returns the key's own expiry if a header says that the top record has that of the last field.
fn expiry_in(mut header: &[u8], record: &Record) -> Option<u64> {
    let (own, last) = (header.try_get_u64().ok()?, header.try_get_u64().ok()?);
    (last == record.expire_at_ms).then_some(own)
}

fn top_of(record: &Record) -> Option<Top> {
    (record.kind == KIND_HASH).then(|| Top::decode(record.kind, &record.value)).flatten()
}

pub(super) fn own_expiry(record: &Record) -> Option<u64> {
    (record.expire_at_ms != 0).then(|| expiry_in(&top_of(record)?.header, record)).flatten()
}

pub(super) fn has_expiring_fields(record: &Record) -> bool {
    top_of(record).is_some_and(|top| top.trees.iter().skip(1).flatten().any(|root| root.len() > 0))
}

fn expiry_key(field: &Field) -> Option<Bytes> {
    (field.expire_at_ms != 0).then(|| [&field.expire_at_ms.to_be_bytes()[..], &field.name].concat().into())
}

fn decode(entries: Vec<Entry>) -> Result<Vec<Field>, Failure> {
    entries.into_iter().map(|entry| Field::decode(entry).ok_or(Failure::CORRUPT_COLLECTION)).collect()
}

impl TreeHash {
    fn of(cx: &Context, (head, [fields, expiries]): (Head, [Tree; 2]), flat_bytes_max: usize) -> Self {
        Self {
            head,
            fields,
            expiries,
            now_ms: cx.now_ms(),
            expire_at_ms: 0,
            expiry: None,
            flat_bytes_max,
            is_changed: false,
        }
    }

    /// Many hashes are written once, so a new one gets pages later than one that is being changed.
    pub fn new(cx: &Context, key: &Bytes) -> Result<Self, Failure> {
        Ok(Self::of(cx, Head::new(cx, key, KIND_HASH)?, FLAT_BYTES_MAX))
    }

    pub fn open(cx: &Context, key: &Bytes, record: &Record) -> Result<Self, Failure> {
        let hash = Self::of(cx, Head::of_record(cx, key, KIND_HASH, record)?, 2 * PAGE_BYTES);
        let own = expiry_in(&hash.head.header, record);
        Ok(Self { expire_at_ms: own.unwrap_or(record.expire_at_ms), expiry: own.map(at), ..hash })
    }

    pub fn generation(&self) -> u64 {
        self.head.home().generation
    }

    /// Returns the number of fields that have expired and are still stored.
    async fn expired(&mut self) -> Result<u64, Failure> {
        if self.expiries.len() == 0 {
            Ok(0)
        } else {
            self.expiries.rank(&(self.now_ms + 1).to_be_bytes()).await
        }
    }

    pub async fn len(&mut self) -> Result<u64, Failure> {
        Ok(self.fields.len().saturating_sub(self.expired().await?))
    }

    /// Returns the entries of these names, even if they have expired.
    async fn stored(&mut self, names: &[Bytes]) -> Result<Vec<Option<Field>>, Failure> {
        let field = |(name, stored): (&Bytes, Option<Bytes>)| {
            stored
                .map(|stored| Field::decode((name.clone(), stored)).ok_or(Failure::CORRUPT_COLLECTION))
                .transpose()
        };
        names.iter().zip(self.fields.get(names).await?).map(field).collect()
    }

    async fn read_values(&self, mut fields: Vec<&mut Field>) -> Result<(), Failure> {
        if fields.iter().map(|field| field.value_len).sum::<usize>() > ANSWER_BYTES_MAX {
            return Err(Failure::too_much("one command"));
        }
        let home = self.head.home();
        fields.retain(|field| field.page.is_some());
        let ids: Vec<PageId> = fields
            .iter()
            .filter_map(|field| Some(PageId { generation: home.generation, number: field.page? }))
            .collect();
        if !ids.is_empty() {
            fields
                .into_iter()
                .zip(home.staged.read_pages(&home.key, &ids).await?)
                .for_each(|(field, page)| field.value = page);
        }
        Ok(())
    }

    pub async fn get(&mut self, names: &[Bytes], values: bool) -> Result<Vec<Option<Field>>, Failure> {
        let mut fields = self.stored(names).await?;
        fields.iter_mut().for_each(|field| drop(field.take_if(|field| !field.lives_at(self.now_ms))));
        if values {
            self.read_values(fields.iter_mut().flatten().collect()).await?;
        }
        Ok(fields)
    }

    pub async fn page(&mut self, from: &Bytes, count: u64, values: bool) -> Result<FieldPage, Failure> {
        let start = if from.is_empty() { 0 } else { self.fields.rank(from).await? };
        let mut fields = decode(self.fields.range(start..start + count + 1).await?)?;
        let mut bytes = 0;
        let has_room = |field: &&Field| {
            let before = bytes;
            bytes += if values && field.page.is_some() { field.value_len } else { 0 };
            before < PAGE_VALUE_BYTES
        };
        let len = fields.iter().take(count as usize).take_while(has_room).count();
        let next = fields.drain(len..).next().map(|field| field.name);
        fields.retain(|field| field.lives_at(self.now_ms));
        if values {
            self.read_values(fields.iter_mut().collect()).await?;
        }
        Ok((fields, next))
    }

    pub async fn draw(&mut self, count: i64) -> Result<Vec<Field>, Failure> {
        let (expired, len) = (self.expired().await?, self.fields.len());
        if expired == 0 {
            return decode(self.fields.sample(&draw(count, len)?).await?);
        }
        // However many of these have expired, enough remain.
        let positions = draw(count.unsigned_abs().saturating_add(expired).min(len) as i64, len)?;
        let mut fields = decode(self.fields.sample(&positions).await?)?;
        fields.retain(|field| field.lives_at(self.now_ms));
        if count < 0 {
            return Ok((0..count.unsigned_abs())
                .filter_map(|_| fields.choose(&mut rand::rng()).cloned())
                .collect());
        }
        fields.truncate(count as usize);
        Ok(fields)
    }

    /// The changes must name no field twice.
    pub async fn change(&mut self, changes: Vec<FieldChange>) -> Result<u64, Failure> {
        if changes.iter().any(|(_, new)| new.as_ref().is_some_and(|(value, _)| value.len() > VALUE_BYTES_MAX))
        {
            return Err(Failure::new(format!(
                "ERR the value of a field has at most {} MiB",
                VALUE_BYTES_MAX >> 20
            )));
        }
        let names: Vec<Bytes> = changes.iter().map(|(name, _)| name.clone()).collect();
        let (mut replacements, mut count) = (Vec::with_capacity(names.len()), 0);
        for ((name, new), old) in changes.into_iter().zip(self.stored(&names).await?) {
            let new = new.map(|(value, expire_at_ms)| Field::new(name, value, expire_at_ms));
            let new = new.filter(|field| field.lives_at(self.now_ms));
            count += u64::from(new.is_some() != old.as_ref().is_some_and(|old| old.lives_at(self.now_ms)));
            // WATCH must notice a write of the same value too.
            self.is_changed |= new.is_some();
            replacements.push((old, new));
        }
        self.replace(replacements).await.map(|()| count)
    }

    pub async fn expire_fields(&mut self, expiries: Vec<(Bytes, u64)>) -> Result<(), Failure> {
        let (names, times): (Vec<Bytes>, Vec<u64>) = expiries.into_iter().unzip();
        let replacement = |(old, expire_at_ms): (Option<Field>, u64)| {
            (old.clone(), old.map(|old| Field { expire_at_ms, ..old }))
        };
        let replacements = self.stored(&names).await?.into_iter().zip(times).map(replacement).collect();
        self.replace(replacements).await
    }

    /// Replaces the stored entries of distinct fields.
    async fn replace(&mut self, replacements: Vec<(Option<Field>, Option<Field>)>) -> Result<(), Failure> {
        let size = |field: &Option<Field>| {
            field.as_ref().map_or(0, |field| field.name.len() + field.value_len + ENTRY_BYTES)
        };
        let (freed, added) =
            replacements.iter().fold((0, 0), |sums, (old, new)| (sums.0 + size(old), sums.1 + size(new)));
        let flat_bytes = self.fields.flat_bytes();
        let is_flat =
            flat_bytes.is_some_and(|bytes| bytes.saturating_sub(freed) + added <= self.flat_bytes_max);
        let (mut fields, mut expiries): (Vec<Change>, Vec<Change>) = Default::default();
        let (mut new_pages, mut old_pages) = (Vec::new(), Vec::new());
        let mut store = |mut field: Field| {
            if !is_flat && field.page.is_none() && field.value_len > INLINE_BYTES_MAX {
                new_pages.push((*field.page.insert(rand::random()), field.value.clone()));
            }
            (field.name.clone(), Some(field.encode()))
        };
        if flat_bytes.is_some() && !is_flat {
            // A later change of the same name overrides these.
            let is_replaced = |field: &Field| {
                replacements.iter().any(|(old, _)| old.as_ref().is_some_and(|old| old.name == field.name))
            };
            let all = decode(self.fields.range(0..self.fields.len()).await?)?;
            fields.extend(
                all.into_iter()
                    .filter(|field| field.value_len > INLINE_BYTES_MAX && !is_replaced(field))
                    .map(&mut store),
            );
        }
        for (old, new) in replacements.into_iter().filter(|(old, new)| old != new) {
            let [before, after] = [&old, &new].map(|field| field.as_ref().and_then(expiry_key));
            if before != after {
                expiries.extend(
                    before
                        .map(|key| (key, None))
                        .into_iter()
                        .chain(after.map(|key| (key, Some(Bytes::new())))),
                );
            }
            let kept_page = new.as_ref().and_then(|new| new.page);
            old_pages.extend(old.as_ref().and_then(|old| old.page).filter(|page| Some(*page) != kept_page));
            fields.extend(new.map(&mut store).or(old.map(|old| (old.name, None))));
            self.is_changed = true;
        }
        self.head.replace_pages(new_pages, old_pages)?;
        self.fields.apply(fields).await?;
        if expiries.is_empty() { Ok(()) } else { self.expiries.apply(expiries).await }
    }

    pub fn expire(&mut self, expiry: Expiry) {
        self.expire_at_ms = match expiry {
            Expiry::AtMs(at_ms) => at_ms,
            Expiry::After(ttl) => self.now_ms.saturating_add(ttl.as_millis() as u64),
            _ => 0,
        };
        (self.expiry, self.is_changed) = (Some(expiry), true);
    }

    /// Hands its changed pages to the transaction, so that a hash that keeps growing need not stay in memory.
    pub async fn stage_pages(&mut self) -> Result<(), Failure> {
        self.fields.stage_pages(self.flat_bytes_max).await?;
        self.expiries.stage_pages(PAGE_BYTES).await
    }

    pub fn forget_pages(&mut self) {
        self.fields.forget_pages();
    }

    pub async fn save(mut self, cx: &Context) -> Result<(), Failure> {
        if !self.is_changed {
            return Ok(());
        }
        if let expired @ 1.. = self.expired().await? {
            let entries = self.expiries.range(0..expired.min(PURGED_MAX)).await?;
            let names: Vec<Bytes> = entries.iter().map(|(key, _)| key.slice(key.len().min(8)..)).collect();
            let removals = self.stored(&names).await?.into_iter().map(|old| (old, None)).collect();
            Box::pin(self.replace(removals)).await?;
        }
        let (len, mut last) = (self.fields.len(), None);
        if len > 0 && self.expiries.len() == len {
            last = self
                .expiries
                .range(len - 1..len)
                .await?
                .pop()
                .and_then(|(mut key, _)| key.try_get_u64().ok());
        }
        let last = last.filter(|last| self.expire_at_ms == 0 || *last < self.expire_at_ms);
        let header = |last: u64| [self.expire_at_ms.to_be_bytes(), last.to_be_bytes()].concat().into();
        (self.head.header, self.head.expiry) =
            (last.map(header).unwrap_or_default(), last.map(Expiry::AtMs).or(self.expiry));
        self.head.first_root_bytes_max = self.flat_bytes_max;
        self.head.save(cx, [self.fields, self.expiries]).await
    }
}
