//! A chunk as its difference from an earlier one. Pure.
//!
//! Without patches, scattered writes would have nearly every chunk written anew: one record in a thousand changes most chunks of a
//! thousand records. A record that was deleted, or has expired, is one that no step copies.

use crate::chunk::records;
use crate::format::BODY_BYTES_MAX;
use bytes::Bytes;
use prost::Message;

/// Its steps, one after the other, give the chunk.
#[derive(Clone, PartialEq, Message)]
pub struct Patch {
    #[prost(message, repeated, tag = "1")]
    steps: Vec<Step>,
}

/// Bytes of the base, then new ones.
#[derive(Clone, PartialEq, Message)]
struct Step {
    #[prost(uint32, tag = "1")]
    from: u32,
    #[prost(uint32, tag = "2")]
    len: u32,
    #[prost(bytes = "vec", tag = "3")]
    fresh: Vec<u8>,
}

impl Patch {
    /// What makes `chunk` of `base`; none: one of them is no chunk.
    pub fn between(base: &Bytes, chunk: &Bytes) -> Option<Patch> {
        let (mut old, mut steps) = (records(base)?.into_iter().peekable(), Vec::<Step>::new());
        for (record, at) in records(chunk)? {
            while old.next_if(|(earlier, _)| earlier.key < record.key).is_some() {}
            let same = old.next_if(|(earlier, _)| *earlier == record);
            let copied = same.map(|(_, at)| (at.start as u32, at.len() as u32));
            match (copied, steps.last_mut()) {
                (Some((from, len)), Some(last)) if last.fresh.is_empty() && last.from + last.len == from => {
                    last.len += len;
                }
                (Some((from, len)), _) => steps.push(Step { from, len, fresh: Vec::new() }),
                (None, Some(last)) => last.fresh.extend_from_slice(&chunk[at]),
                (None, None) => steps.push(Step { from: 0, len: 0, fresh: chunk[at].to_vec() }),
            }
        }
        Some(Patch { steps })
    }

    /// The chunk; none: it is not for this base.
    pub fn apply(&self, base: &[u8]) -> Option<Vec<u8>> {
        let mut chunk = Vec::with_capacity(base.len());
        for step in &self.steps {
            chunk.extend_from_slice(base.get(step.from as usize..)?.get(..step.len as usize)?);
            chunk.extend_from_slice(&step.fresh);
            if chunk.len() > BODY_BYTES_MAX {
                return None;
            }
        }
        Some(chunk)
    }
}
