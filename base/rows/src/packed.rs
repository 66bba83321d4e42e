//! The rows of a range on their way back: one byte string, of which the reader takes slices.
//!
//! ```text
//! (hash part, or nothing if it is that of the row before | sort key | value | identity | version | draw)*
//! ```

use bytes::Bytes;

use crate::coding::{put_bytes, put_number, take_bytes, take_number};
use crate::error::Result;

/// A row of an answer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Picked {
    /// The encoded key up to its sort key; never empty.
    pub hash_part: Bytes,
    pub sort: Bytes,
    /// What was wanted of it.
    pub value: Bytes,
    /// Of rows with the same, only one is wanted. Empty: it is like no other.
    pub identity: Bytes,
    pub version: u64,
    /// A sample is the rows with the lowest, so samples of the parts of a range make that of the whole. 0: it was not drawn.
    pub draw: u64,
}

impl Picked {
    /// What it counts for in a bound.
    pub fn bytes(&self) -> usize {
        16 + self.hash_part.len() + self.sort.len() + self.value.len() + self.identity.len()
    }
}

pub fn pack(rows: &[Picked]) -> Bytes {
    let mut out = Vec::with_capacity(rows.iter().map(Picked::bytes).sum());
    let mut last: &[u8] = &[];
    for row in rows {
        put_bytes(&mut out, if *last == *row.hash_part { &[] } else { &row.hash_part });
        last = &row.hash_part;
        for bytes in [&row.sort, &row.value, &row.identity] {
            put_bytes(&mut out, bytes);
        }
        put_number(&mut out, row.version);
        put_number(&mut out, row.draw);
    }
    out.into()
}

pub fn unpack(packed: &Bytes) -> Result<Vec<Picked>> {
    let (mut rest, mut rows) = (&packed[..], Vec::<Picked>::new());
    while !rest.is_empty() {
        let mut take = || take_bytes(&mut rest).map(|bytes| packed.slice_ref(bytes));
        let (hash_part, sort, value, identity) = (take()?, take()?, take()?, take()?);
        let same = rows.last().filter(|_| hash_part.is_empty()).map(|last| last.hash_part.clone());
        let (version, draw) = (take_number(&mut rest)?, take_number(&mut rest)?);
        rows.push(Picked { hash_part: same.unwrap_or(hash_part), sort, value, identity, version, draw });
    }
    Ok(rows)
}
