//! A value whose records come from a scan, and which replaces a key of a table.

use super::top::{REGISTERED, Top};
use super::{Hash, Header, KIND_HASH, PageId, Walk};
use crate::Failure;
use crate::command::{Context, Outcome, top};
use crate::resp::Reply;
use bytes::Bytes;
use std::collections::HashMap;
use undb_sdk::{Key, Mutation, PutOptions};
use undb_types::FORMAT_LEVEL;
use undb_types::redis_kind::{GENERATION, RUNS_VERSION};

/// A whole collection or paged string.
pub enum ScannedCollection {
    /// A top record and the pages that it refers to.
    Tree(Bytes, Vec<(u64, Bytes)>),
    /// The names and values of a hash in the old form.
    Fields(Vec<(Bytes, Bytes)>),
}

fn old_header(kind: u32, value: &[u8]) -> Option<Header> {
    Header::decode(value).filter(|_| kind == KIND_HASH)
}

impl ScannedCollection {
    /// Returns true if the value is that of a collection's top record.
    pub fn is_head(kind: u32, value: &Bytes) -> bool {
        old_header(kind, value).is_some() || Top::decode(kind, value).is_some()
    }

    /// Returns true if two top records of trees describe the same content. Pages never change, and a copy keeps their numbers.
    pub fn has_same_roots(one: &[u8], other: &[u8]) -> bool {
        one.get(REGISTERED + 1..)
            .is_some_and(|roots| !roots.is_empty() && Some(roots) == other.get(REGISTERED + 1..))
    }

    /// Takes the pages or fields of the collection `key` from `parts`. Returns `None` if one is missing or corrupt.
    pub fn assemble(key: &Bytes, kind: u32, head: Bytes, mut parts: HashMap<Key, Bytes>) -> Option<Self> {
        if let Some(header) = old_header(kind, &head) {
            let prefix = header.prefix();
            let own = parts.into_iter().filter(|(key, _)| key.sort.starts_with(&prefix));
            let fields: Vec<_> = own.map(|(key, value)| (key.sort.slice(prefix.len()..), value)).collect();
            return (!fields.is_empty() && fields.len() as u64 == header.len).then_some(Self::Fields(fields));
        }
        let (generation, mut walk, mut pages) =
            (Top::decode(kind, &head)?.generation, Walk::new(kind, &head)?, Vec::new());
        loop {
            walk.entries();
            let start = pages.len();
            for (number, _) in walk.next_pages(256) {
                pages.push((number, parts.remove(&PageId { generation, number }.key(key))?));
            }
            if pages.len() == start {
                return Some(Self::Tree(head, pages));
            }
            walk.supply(pages[start..].iter().map(|(_, page)| page)).ok()?;
        }
    }

    /// Replaces whatever the key holds, inside a transaction. `options` are those of the top record.
    pub async fn replace(&self, cx: &Context, key: &Bytes, options: PutOptions) -> Outcome {
        let (mut head, pages) = match self {
            Self::Tree(head, pages) => (head.to_vec(), pages),
            Self::Fields(fields) => {
                let mut hash = Hash::new(cx, key)?;
                hash.expire(options.expiry).await?;
                hash.change(
                    fields.iter().map(|(name, value)| (name.clone(), Some((value.clone(), 0)))).collect(),
                )
                .await?;
                return hash.save().await.map(|()| Reply::OK);
            }
        };
        if head[0] == RUNS_VERSION && cx.whole.format_level() < FORMAT_LEVEL {
            return Err(Failure::new(format!(
                "ERR the Redis value `{:.200}` has format level {FORMAT_LEVEL}; finalize the upgrade of this cluster and of its \
                 linked sites, or export the source as an RDB file",
                key.escape_ascii().to_string()
            )));
        }
        // The collector may be removing the pages of the original generation, so only a single new record keeps it.
        if !pages.is_empty() || cx.heads(std::slice::from_ref(key)).await?.pop().flatten().is_some() {
            let (staged, generation) = (cx.transaction()?, rand::random::<u64>());
            head[GENERATION].copy_from_slice(&generation.to_be_bytes());
            if !pages.is_empty() {
                staged.replace_pages(key, generation, pages.clone(), Vec::new())?;
                staged.register(key, generation);
            }
        }
        head[REGISTERED] = (!pages.is_empty()).into();
        cx.overwrite(vec![Mutation::put_with(top(key), Bytes::from(head), options)]).await.map(|_| Reply::OK)
    }
}
