//! A hash, in whichever form it is stored.
//!
//! Hashes are trees (`hash/tree.rs`). Below format level 6 they have one record for each field (`hash/old.rs`), so that the
//! previous release can read them. A new hash gets the form of its table's level, and the sweep converts the others.

mod field;
mod old;
mod tree;

pub use field::Field;
pub use old::{FIRST_GENERATION_WRITTEN_AHEAD, Header, HeaderState, any_field, is_orphaned_field};

use super::KIND_HASH;
use crate::Failure;
use crate::command::{ANSWER_BYTES_MAX, Context, top};
use bytes::Bytes;
use old::OldHash;
use tree::TreeHash;
use undb_sdk::{Expiry, Record};
use undb_types::FORMAT_LEVEL;
use undb_types::redis_kind::is_hash_header;

/// How many fields are read at once when all are needed.
const PAGE_LEN: u64 = 10_000;
/// A copy writes its new pages ahead of its commit whenever they have this size.
const UNWRITTEN_BYTES_MAX: usize = 8 << 20;

/// A field's name, with its new value and the time of its expiry, or with `None` to remove it.
pub type FieldChange = (Bytes, Option<(Bytes, u64)>);

/// Some fields in the order of their names, and the name from which the others follow.
pub type FieldPage = (Vec<Field>, Option<Bytes>);

enum Form {
    Tree(Box<TreeHash>),
    Old(OldHash),
}

/// An open hash. It shows no field that has expired.
pub struct Hash {
    cx: Context,
    key: Bytes,
    form: Form,
    /// When the key expires, or 0.
    expire_at_ms: u64,
}

/// Returns when the key with this top record expires, or 0. The record of a hash must have its value, because it expires
/// earlier if all its fields do.
pub fn key_expiry(record: &Record) -> u64 {
    tree::own_expiry(record).unwrap_or(record.expire_at_ms)
}

/// Returns true if a field of the hash with this top record has its own expiry.
pub fn has_expiring_fields(record: &Record) -> bool {
    tree::has_expiring_fields(record)
}

fn at(expire_at_ms: u64) -> Expiry {
    if expire_at_ms == 0 { Expiry::Forever } else { Expiry::AtMs(expire_at_ms) }
}

impl Hash {
    /// Begins an empty hash. Saving it replaces whatever the key holds.
    pub fn new(cx: &Context, key: &Bytes) -> Result<Self, Failure> {
        let form = match cx.whole.format_level() >= FORMAT_LEVEL {
            true => Form::Tree(Box::new(TreeHash::new(cx, key)?)),
            false => Form::Old(OldHash::new(cx, key)?),
        };
        Ok(Self { cx: cx.clone(), key: key.clone(), form, expire_at_ms: 0 })
    }

    /// Opens the hash under a key, if there is one.
    pub async fn open(cx: &Context, key: &Bytes) -> Result<Option<Self>, Failure> {
        let Some(record) = cx.keys.get(vec![top(key)], true).await?.pop().flatten() else { return Ok(None) };
        let expire_at_ms = key_expiry(&record);
        let form = match is_hash_header(record.kind, &record.value) {
            true => Form::Old(OldHash::open(cx, key, record)?),
            false => Form::Tree(Box::new(TreeHash::open(cx, key, &record)?)),
        };
        Ok(Some(Self { cx: cx.clone(), key: key.clone(), form, expire_at_ms }))
    }

    /// Opens the hash under a key, or begins an empty one.
    pub async fn open_or_new(cx: &Context, key: &Bytes) -> Result<Self, Failure> {
        Self::open(cx, key).await?.map_or_else(|| Self::new(cx, key), Ok)
    }

    /// Returns the number of fields.
    pub async fn len(&mut self) -> Result<u64, Failure> {
        match &mut self.form {
            Form::Tree(hash) => hash.len().await,
            Form::Old(hash) => Ok(hash.len()),
        }
    }

    /// Returns the named fields that exist. Without `values`, a value may be missing.
    pub async fn get(&mut self, names: &[Bytes], values: bool) -> Result<Vec<Option<Field>>, Failure> {
        match &mut self.form {
            Form::Tree(hash) => hash.get(names, values).await,
            Form::Old(hash) => Box::pin(hash.get(&self.cx, names, values)).await,
        }
    }

    /// Returns up to `count` fields from a name on. The page ends early if its values are large.
    pub async fn page(&mut self, from: &Bytes, count: u64, values: bool) -> Result<FieldPage, Failure> {
        match &mut self.form {
            Form::Tree(hash) => hash.page(from, count, values).await,
            Form::Old(hash) => Box::pin(hash.page(from, count, values)).await,
        }
    }

    /// Returns all fields in the order of their names.
    pub async fn all(&mut self, values: bool) -> Result<Vec<Field>, Failure> {
        let (mut all, mut next, mut bytes) = (Vec::new(), Some(Bytes::new()), 0);
        while let Some(from) = next {
            let page;
            (page, next) = self.page(&from, PAGE_LEN, values).await?;
            bytes += page
                .iter()
                .map(|field| field.name.len() + if values { field.value_len } else { 0 })
                .sum::<usize>();
            if bytes > ANSWER_BYTES_MAX {
                return Err(Failure::too_much("a command on a whole hash"));
            }
            self.cx.unwritten.grow_to(bytes)?;
            all.extend(page);
        }
        Ok(all)
    }

    /// Returns random fields, which are distinct unless the count is negative.
    pub async fn draw(&mut self, count: i64, values: bool) -> Result<Vec<Field>, Failure> {
        let mut fields = match &mut self.form {
            Form::Tree(hash) => hash.draw(count).await?,
            Form::Old(_) => {
                let all = self.all(false).await?;
                let positions = crate::command::draw(count, all.len() as u64)?;
                positions.into_iter().map(|position| all[position as usize].clone()).collect()
            }
        };
        let size =
            |field: &Field| field.name.len() + size_of::<Field>() + if values { field.value_len } else { 0 };
        if fields.iter().map(size).sum::<usize>() > ANSWER_BYTES_MAX {
            return Err(Failure::too_much("HRANDFIELD"));
        } else if values {
            let names: Vec<Bytes> = fields.into_iter().map(|field| field.name).collect();
            fields = self.get(&names, true).await?.into_iter().flatten().collect();
        }
        Ok(fields)
    }

    /// Sets and removes fields, and returns how many have come or gone. Of several changes of one field, the last one counts.
    pub async fn change(&mut self, mut changes: Vec<FieldChange>) -> Result<u64, Failure> {
        changes.reverse();
        changes.sort_by(|(a, _), (b, _)| a.cmp(b));
        changes.dedup_by(|(a, _), (b, _)| a == b);
        if changes.iter().any(|(_, new)| new.as_ref().is_some_and(|(_, expire_at_ms)| *expire_at_ms != 0)) {
            self.tree().await?;
        }
        match &mut self.form {
            Form::Tree(hash) => hash.change(changes).await,
            Form::Old(hash) => Box::pin(hash.change(&self.cx, changes)).await,
        }
    }

    /// Sets the expiry of distinct fields that exist, where 0 removes it.
    pub async fn expire_fields(&mut self, expiries: Vec<(Bytes, u64)>) -> Result<(), Failure> {
        if expiries.is_empty() { Ok(()) } else { self.tree().await?.expire_fields(expiries).await }
    }

    /// Returns the tree, to which it converts an old hash.
    async fn tree(&mut self) -> Result<&mut TreeHash, Failure> {
        if matches!(self.form, Form::Old(_)) && self.cx.whole.format_level() >= FORMAT_LEVEL {
            let (key, expire_at_ms) = (self.key.clone(), self.expire_at_ms);
            *self = Self { expire_at_ms, ..Box::pin(self.copy_to(&key)).await? };
        }
        match &mut self.form {
            Form::Tree(hash) => Ok(hash),
            Form::Old(_) => Err(Failure::new(
                "ERR fields of a hash cannot expire until the upgrade of the cluster is finalized, and that of every site to which \
                 the table is linked",
            )),
        }
    }

    /// Returns a hash under `to` with the same fields and expiry, which must be saved. It can have any size.
    pub async fn copy_to(&mut self, to: &Bytes) -> Result<Self, Failure> {
        let (cx, staged) = (self.cx.clone(), self.cx.transaction()?);
        let (mut copy, mut next) = (Self::new(&cx, to)?, Some(Bytes::new()));
        if let Form::Old(hash) = &mut self.form {
            hash.rely_on_header();
        }
        while let Some(from) = next {
            let page;
            (page, next) = self.page(&from, PAGE_LEN, true).await?;
            copy.change(
                page.into_iter().map(|field| (field.name, Some((field.value, field.expire_at_ms)))).collect(),
            )
            .await?;
            if let Form::Tree(hash) = &mut copy.form
                && next.is_some()
            {
                hash.stage_pages().await?;
                if staged.new_page_bytes() > UNWRITTEN_BYTES_MAX {
                    staged.write_pages_ahead(to, hash.generation()).await?;
                }
                if let Form::Tree(source) = &mut self.form {
                    source.forget_pages();
                }
            }
        }
        copy.expire(at(self.expire_at_ms)).await?;
        Ok(copy)
    }

    /// Sets the expiry of the key.
    pub async fn expire(&mut self, expiry: Expiry) -> Result<(), Failure> {
        match &mut self.form {
            Form::Tree(hash) => hash.expire(expiry),
            Form::Old(hash) => Box::pin(hash.expire(&self.cx, expiry)).await?,
        }
        Ok(())
    }

    /// Stages the changes. An empty hash is deleted.
    pub async fn save(self) -> Result<(), Failure> {
        match self.form {
            Form::Tree(hash) => hash.save(&self.cx).await,
            Form::Old(hash) => Box::pin(hash.save(&self.cx)).await,
        }
    }
}

/// Returns true for the top record of a hash that is not a tree yet.
pub fn is_old_hash(record: &Record) -> bool {
    record.kind == KIND_HASH && is_hash_header(record.kind, &record.value)
}
