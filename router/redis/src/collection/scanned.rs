//! A collection whose records come from a scan, and which replaces a key of a table.

use super::PageId;
use super::node::{Link, Node, take_sized};
use crate::command::{Context, Outcome, top};
use crate::resp::Reply;
use bytes::{Buf, Bytes};
use std::collections::HashMap;
use undb_sdk::{Batch, Key, Mutation, PutOptions};

/// Offsets in the top record, whose format is described in `head`.
const REGISTERED: usize = 17;

/// A top record and the pages that it refers to.
pub struct ScannedCollection {
    head: Bytes,
    generation: u64,
    pages: Vec<(u64, Bytes)>,
}

/// Returns the generation and the roots of a top record, or `None` if the value is not one.
fn decode(head: &Bytes) -> Option<(u64, Vec<Node>)> {
    let generation = head.strip_prefix(&[super::head::VERSION])?.try_get_u64().ok()?;
    let (mut rest, mut roots) = (head.get(REGISTERED + 1..)?, Vec::new());
    let _header = take_sized(&mut rest)?;
    while !rest.is_empty() || roots.is_empty() {
        roots.push(Node::decode(&head.slice_ref(take_sized(&mut rest)?))?);
    }
    Some((generation, roots))
}

impl ScannedCollection {
    /// Returns true if the value is that of a collection's top record.
    pub fn is_head(value: &Bytes) -> bool {
        decode(value).is_some()
    }

    /// Returns true if two top records describe the same content. Pages never change, and a copy keeps their numbers.
    pub fn has_same_roots(one: &[u8], other: &[u8]) -> bool {
        one.get(REGISTERED + 1..) == other.get(REGISTERED + 1..)
    }

    /// Takes the pages of the collection `key` from `parts`. Returns `None` if one is missing or corrupt.
    pub fn assemble(key: &Bytes, head: Bytes, mut parts: HashMap<Key, Bytes>) -> Option<Self> {
        let ((generation, mut unvisited), mut pages) = (decode(&head)?, Vec::new());
        while let Some(node) = unvisited.pop() {
            let Node::Branch(branch) = node else { continue };
            for child in branch.children {
                let Link::Stored(number) = child.link else { return None };
                let page = parts.remove(&PageId { generation, number }.key(key))?;
                unvisited.push(Node::decode(&page).filter(|node| node.len() == child.len)?);
                pages.push((number, page));
            }
        }
        Some(Self { head, generation, pages })
    }

    /// Replaces whatever the key holds, inside a transaction. `options` are those of the top record.
    pub async fn replace(&self, cx: &Context, key: &Bytes, options: PutOptions) -> Outcome {
        let (staged, has_pages) = (cx.transaction()?, !self.pages.is_empty());
        // The collector may be removing the pages of the original generation, so only a single new record keeps it.
        let is_absent = cx.heads(std::slice::from_ref(key)).await?.pop().flatten().is_none();
        let generation = if is_absent && !has_pages { self.generation } else { rand::random() };
        let mut head = self.head.to_vec();
        head[undb_types::redis_kind::GENERATION].copy_from_slice(&generation.to_be_bytes());
        head[REGISTERED] = has_pages.into();
        if has_pages {
            staged.replace_pages(key, generation, self.pages.clone(), Vec::new())?;
            staged.register(key, generation);
        }
        cx.remove(key).await?;
        cx.keys.write(Batch::new().and(Mutation::put_with(top(key), Bytes::from(head), options))).await?;
        Ok(Reply::OK)
    }
}
