//! Mending: values that cannot be read any more are written anew, as another replica has them.

use super::codec::Codec;
use super::output::Output;
use crate::engine::{Engine, Handle};
use crate::error::Result;
use crate::tree::Origin;
use crate::tree::separated::Move;
use bytes::Bytes;
use undb_types::GroupId;

/// A value as another replica has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mended {
    /// Whose.
    pub key: Bytes,
    /// Of the record there. Equal versions have equal values.
    pub version: u64,
    /// The value.
    pub value: Bytes,
}

impl Engine {
    /// Puts values where the unreadable ones were, and returns how many. A record that has another version here
    /// by now is left alone. After a crash the old pointers may be back: then the values are missed again.
    pub fn mend(&self, group: GroupId, values: &[Mended], now_ms: u64) -> Result<usize> {
        let Some(Handle::Index(tree, _)) = self.handle(group) else { return Ok(0) };
        let mut output = Output::new(&self.shared, 0, now_ms, Codec::Raw);
        let mut moves = Vec::with_capacity(values.len());
        for Mended { key, version, value } in values {
            let Some(entry) = tree.entry(key)? else { continue };
            let Some(old) = entry.pointer().filter(|_| entry.meta.version == *version) else { continue };
            if entry.meta.value_len as usize == value.len() {
                let new = output.append(group, key, value)?;
                moves.push(Move { key: key.clone(), old, new });
            }
        }
        self.shared.commit_data(output.sync()?, |_| {})?;
        let mended = tree.swap(&moves)?;
        // Snapshots show what is durable, which has the old pointers.
        self.shared.index.want_flush();
        // Their files may be collected again; what else cannot be read in them is met anew.
        let mut state = self.gc.lock();
        for segment in moves.iter().map(|step| step.old.segment) {
            state.unreadable.remove(&segment);
            // Its checksum is wrong for as long as it is there.
            if segment.origin == Origin::Data {
                state.mended.insert(segment);
            }
        }
        Ok(mended)
    }
}
