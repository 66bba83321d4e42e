//! Decodes a stream and its consumer groups.
//!
//! The entries are stored in nodes. A node has a master ID and a listpack:
//!
//! ```text
//! live entries, deleted entries, N, N master fields, 0
//! flags, ms - master ms, seq - master seq, M, M fields and values, element count    (an entry)
//! flags, ms - master ms, seq - master seq, N values, element count                  (with SAME_FIELDS)
//! ```

use crate::decode::sort_distinct;
use crate::error::Error;
use crate::input::Input;
use crate::packed::{self, Container, Element};
use crate::value::{Consumer, Group, Pending, Stream, StreamEntry, StreamId};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::io::Read;

const DELETED: i64 = 1;
const SAME_FIELDS: i64 = 2;
const MISMATCH: &str = "the pending entries of a group differ from those of its consumers";

/// Reads a stream. `revision` is 1 for Redis 5, 2 for Redis 7.0, 3 for 7.2, 4 for 8.6 and 5 for 8.8.
pub fn read(input: &mut Input<impl Read>, revision: u8) -> Result<Stream, Error> {
    let mut entries = Vec::new();
    for _ in 0..input.length()? {
        let master = <[u8; 16]>::try_from(&input.string()?[..]).map(StreamId::from_bytes);
        let master = master.map_err(|_| input.corrupt("the ID of a stream node does not have 16 bytes"))?;
        let elements = packed::read(input, Container::Listpack)?;
        // An entry with the master's fields holds a name for each value, in addition to the elements.
        input.charge((elements.len() * size_of::<Bytes>()) as u64)?;
        let node = Node(elements.into_iter()).entries(master);
        entries.extend(node.ok_or_else(|| input.corrupt("a node of a stream is malformed"))?);
    }
    // Redis 7.0 could store a wrong length, and keeps it in every later snapshot. The nodes have checked their own counts.
    let (_stored_len, len) = (input.length()?, entries.len() as u64);
    let mut stream = Stream { entries, last_id: id(input)?, entries_added: len, ..Stream::default() };
    if revision >= 2 {
        let _first_id = id(input)?;
        stream.max_deleted_id = id(input)?;
        stream.entries_added = input.length()?.max(len);
    }
    let is_ascending = stream.entries.is_sorted_by(|a, b| a.id < b.id);
    if !is_ascending || stream.entries.last().is_some_and(|last| last.id > stream.last_id) {
        return Err(input.corrupt("the IDs of a stream are out of order"));
    }
    stream.groups = input.sequence(|input| group(input, revision))?;
    if !sort_distinct(&mut stream.groups, |group| &group.name) {
        return Err(input.corrupt("a consumer group occurs twice"));
    }
    if revision == 1 {
        for group in &mut stream.groups {
            group.entries_read = estimate_entries_read(&stream.entries, stream.last_id, group.last_id);
        }
    }
    if revision >= 4 {
        skip_idempotency_state(input)?;
    }
    Ok(stream)
}

/// The first revision does not count what a group has read. Like Redis, this infers it at the two ends of the stream.
fn estimate_entries_read(entries: &[StreamEntry], last_id: StreamId, delivered: StreamId) -> Option<u64> {
    match entries.first() {
        None => Some(0),
        Some(_) if delivered == last_id => Some(entries.len() as u64),
        Some(first) => (delivered <= first.id).then_some(u64::from(delivered == first.id)),
    }
}

fn id(input: &mut Input<impl Read>) -> Result<StreamId, Error> {
    Ok(StreamId { ms: input.length()?, seq: input.length()? })
}

fn group(input: &mut Input<impl Read>, revision: u8) -> Result<Group, Error> {
    let (name, last_id) = (input.string()?, id(input)?);
    // An unknown number is stored as -1.
    let entries_read = if revision >= 2 { Some(input.length()?) } else { None };
    let entries_read = entries_read.filter(|read| i64::try_from(*read).is_ok());
    let pending = input.sequence(|input| {
        let id = StreamId::from_bytes(input.array()?);
        Ok(Pending { id, delivered_ms: input.time_ms()?, deliveries: input.length()? })
    })?;
    let mut unowned: BTreeMap<StreamId, Pending> = pending.iter().map(|one| (one.id, *one)).collect();
    if unowned.len() != pending.len() {
        return Err(input.corrupt("a pending entry occurs twice"));
    }
    let mut consumers = input.sequence(|input| {
        let (name, seen_ms) = (input.string()?, input.time_ms()?);
        if revision >= 3 {
            let _active_ms = input.time_ms()?;
        }
        Ok(Consumer { name, seen_ms, pending: claim(input, &mut unowned)? })
    })?;
    // Entries that XNACK has released have no owner. XPENDING shows them under an empty name, so they get that owner.
    let released = if revision >= 5 { claim(input, &mut unowned)? } else { Vec::new() };
    match consumers.iter_mut().find(|consumer| consumer.name.is_empty()) {
        Some(owner) => {
            owner.pending.extend(released);
            owner.pending.sort_unstable_by_key(|one| one.id);
        }
        None if released.is_empty() => {}
        None => consumers.push(Consumer { name: Bytes::new(), seen_ms: 0, pending: released }),
    }
    if !unowned.is_empty() {
        return Err(input.corrupt(MISMATCH));
    }
    if !sort_distinct(&mut consumers, |consumer| &consumer.name) {
        return Err(input.corrupt("a consumer occurs twice"));
    }
    Ok(Group { name, last_id, entries_read, consumers })
}

/// Reads a sequence of IDs, and takes their deliveries out of `unowned`.
fn claim(
    input: &mut Input<impl Read>,
    unowned: &mut BTreeMap<StreamId, Pending>,
) -> Result<Vec<Pending>, Error> {
    let mut claimed = input.sequence(|input| {
        unowned.remove(&StreamId::from_bytes(input.array()?)).ok_or_else(|| input.corrupt(MISMATCH))
    })?;
    claimed.sort_unstable_by_key(|one| one.id);
    Ok(claimed)
}

/// Skips the recent message IDs by which `XADD IDMP` detects duplicates.
fn skip_idempotency_state(input: &mut Input<impl Read>) -> Result<(), Error> {
    input.skip_lengths(2)?;
    for _ in 0..input.length()? {
        let _producer = input.string()?;
        for _ in 0..input.length()? {
            let (_message, _entry) = (input.string()?, id(input)?);
        }
    }
    input.skip_lengths(2)
}

/// The unread elements of a node. Each method returns `None` if the node is malformed.
struct Node(std::vec::IntoIter<Element>);

impl Node {
    fn integer(&mut self) -> Option<i64> {
        match self.0.next()? {
            Element::Integer(number) => Some(number),
            Element::Text(text) => str::from_utf8(&text).ok()?.parse().ok(),
        }
    }

    fn count(&mut self) -> Option<usize> {
        usize::try_from(self.integer()?).ok().filter(|count| *count <= self.0.len())
    }

    fn string(&mut self) -> Option<Bytes> {
        self.0.next().map(Element::into_bytes)
    }

    fn entries(mut self, master: StreamId) -> Option<Vec<StreamEntry>> {
        let (live, _deleted) = (self.count()?, self.count()?);
        let names: Vec<Bytes> = (0..self.count()?).map(|_| self.string()).collect::<Option<_>>()?;
        self.integer().filter(|end| *end == 0)?;
        let mut entries = Vec::new();
        while self.0.len() > 0 {
            let before = self.0.len();
            let flags = self.integer()?;
            let ms = master.ms.wrapping_add_signed(self.integer()?);
            let seq = master.seq.wrapping_add_signed(self.integer()?);
            let fields: Vec<(Bytes, Bytes)> = if flags & SAME_FIELDS == 0 {
                (0..self.count()?).map(|_| Some((self.string()?, self.string()?))).collect::<Option<_>>()?
            } else {
                names.iter().map(|name| Some((name.clone(), self.string()?))).collect::<Option<_>>()?
            };
            let elements = before - self.0.len();
            self.integer().filter(|count| *count == elements as i64 && !fields.is_empty())?;
            if flags & DELETED == 0 {
                entries.push(StreamEntry { id: StreamId { ms, seq }, fields });
            }
        }
        (entries.len() == live).then_some(entries)
    }
}
