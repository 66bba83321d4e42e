//! Encodes one value in the simplest form that Redis 7.0 loads. Redis chooses its compact encodings itself. A hash whose
//! fields expire needs Redis 7.4.

use crate::decode::{HASH, HASH_WITH_TTLS, LIST, SET, SORTED_SET, STREAM_2, STRING};
use crate::packed::END;
use crate::stream_encoding::StreamEncoding;
use crate::value::{Group, Pending, Stream, StreamEntry, StreamId, Value};

/// The default limits of a stream's node in Redis.
const NODE_ENTRIES_MAX: usize = 100;
const NODE_BYTES_MAX: usize = 4096;

/// Returns the type and the encoding of a value.
pub fn value(value: &Value, encoding: StreamEncoding) -> Vec<u8> {
    let mut out = Output(vec![type_byte(value)]);
    match value {
        Value::String(string) => out.string(string),
        _ => out.count(value, element_count(value)).elements(value, encoding),
    };
    if let Value::Stream(stream) = value {
        let first_id = stream.entries.first().map(|first| first.id).unwrap_or_default();
        out.stream_state(stream, stream.entries.len() as u64, first_id);
    }
    out.0
}

pub fn type_byte(value: &Value) -> u8 {
    match value {
        Value::String(_) => STRING,
        Value::List(_) => LIST,
        Value::Set(_) => SET,
        Value::SortedSet(_) => SORTED_SET,
        Value::Hash(_) => HASH,
        Value::ExpiringHash(_) => HASH_WITH_TTLS,
        Value::Stream(_) => STREAM_2,
    }
}

/// Returns the length that precedes the elements of a value. Those of a string are bytes, and those of a stream are nodes.
pub fn element_count(value: &Value) -> u64 {
    let count = match value {
        Value::String(string) => string.len(),
        Value::List(elements) | Value::Set(elements) => elements.len(),
        Value::SortedSet(members) => members.len(),
        Value::Hash(fields) => fields.len(),
        Value::ExpiringHash(fields) => fields.len(),
        Value::Stream(stream) => nodes(&stream.entries).len(),
    };
    count as u64
}

pub struct Output(pub Vec<u8>);

impl Output {
    pub fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.extend_from_slice(bytes);
        self
    }

    pub fn length(&mut self, length: u64) -> &mut Self {
        match length {
            0..0x40 => self.raw(&[length as u8]),
            0x40..0x4000 => self.raw(&(length as u16 | 0x4000).to_be_bytes()),
            0x4000..=0xffff_ffff => self.raw(&[0x80]).raw(&(length as u32).to_be_bytes()),
            _ => self.raw(&[0x81]).raw(&length.to_be_bytes()),
        }
    }

    /// Appends what precedes the elements of a value.
    pub fn count(&mut self, value: &Value, count: u64) -> &mut Self {
        if matches!(value, Value::ExpiringHash(_)) {
            // With this as the earliest expiry, each field has its own time as its offset.
            self.raw(&1_u64.to_le_bytes());
        }
        self.length(count)
    }

    pub fn string(&mut self, string: &[u8]) -> &mut Self {
        match canonical_integer(string) {
            Some(n @ -0x80..0x80) => self.raw(&[0xc0, n as u8]),
            Some(n @ -0x8000..0x8000) => self.raw(&[0xc1]).raw(&(n as i16).to_le_bytes()),
            Some(n @ -0x8000_0000..0x8000_0000) => self.raw(&[0xc2]).raw(&(n as i32).to_le_bytes()),
            _ => self.length(string.len() as u64).raw(string),
        }
    }

    fn sequence<T>(
        &mut self,
        elements: &[T],
        write: impl for<'a> Fn(&'a mut Self, &T) -> &'a mut Self,
    ) -> &mut Self {
        elements.iter().fold(self.length(elements.len() as u64), write)
    }

    fn id(&mut self, id: StreamId) -> &mut Self {
        self.length(id.ms).length(id.seq)
    }

    pub fn elements(&mut self, value: &Value, encoding: StreamEncoding) -> &mut Self {
        match value {
            Value::String(string) => self.raw(string),
            Value::List(elements) | Value::Set(elements) => {
                elements.iter().fold(self, |out, element| out.string(element))
            }
            Value::SortedSet(members) => {
                members.iter().fold(self, |out, (member, score)| out.string(member).raw(&score.to_le_bytes()))
            }
            Value::Hash(fields) => {
                fields.iter().fold(self, |out, (field, value)| out.string(field).string(value))
            }
            Value::ExpiringHash(fields) => fields
                .iter()
                .fold(self, |out, (field, value, at_ms)| out.length(*at_ms).string(field).string(value)),
            Value::Stream(stream) => nodes(&stream.entries).into_iter().fold(self, |out, node| {
                out.length(16).raw(&node[0].id.to_bytes()).string(&node_listpack(node, encoding))
            }),
        }
    }

    /// Appends what follows the entries of a stream.
    pub fn stream_state(&mut self, stream: &Stream, len: u64, first_id: StreamId) -> &mut Self {
        self.length(len).id(stream.last_id).id(first_id).id(stream.max_deleted_id);
        self.length(stream.entries_added).sequence(&stream.groups, Self::group)
    }

    fn group(&mut self, group: &Group) -> &mut Self {
        let mut pending: Vec<&Pending> = group.consumers.iter().flat_map(|owner| &owner.pending).collect();
        pending.sort_unstable_by_key(|one| one.id);
        self.string(&group.name).id(group.last_id).length(group.entries_read.unwrap_or(u64::MAX));
        self.sequence(&pending, |out, one| {
            out.raw(&one.id.to_bytes()).raw(&one.delivered_ms.to_le_bytes()).length(one.deliveries)
        });
        self.sequence(&group.consumers, |out, consumer| {
            out.string(&consumer.name).raw(&consumer.seen_ms.to_le_bytes());
            out.sequence(&consumer.pending, |out, one| out.raw(&one.id.to_bytes()))
        })
    }
}

/// Returns the integer whose decimal form is exactly this string.
fn canonical_integer(string: &[u8]) -> Option<i64> {
    let text = str::from_utf8(Some(string).filter(|string| string.len() <= 20)?).ok()?;
    text.parse().ok().filter(|number: &i64| number.to_string() == text)
}

/// Divides the entries of a stream into nodes, none of which is empty.
fn nodes(mut entries: &[StreamEntry]) -> Vec<&[StreamEntry]> {
    let mut nodes = Vec::new();
    while !entries.is_empty() {
        let mut bytes = 0;
        let fits = |entry: &&StreamEntry| {
            bytes += entry.fields.iter().map(|(field, value)| field.len() + value.len()).sum::<usize>();
            bytes <= NODE_BYTES_MAX
        };
        let len = entries.iter().take(NODE_ENTRIES_MAX).take_while(fits).count().max(1);
        let (node, rest) = entries.split_at(len);
        nodes.push(node);
        entries = rest;
    }
    nodes
}

/// Encodes a node as `stream.rs` describes it, with the first entry as its master.
fn node_listpack(entries: &[StreamEntry], encoding: StreamEncoding) -> Vec<u8> {
    let master = &entries[0];
    let mut listpack = Listpack { encoding, ..Listpack::default() };
    listpack.integers(&[entries.len() as i64, 0, master.fields.len() as i64]);
    master.fields.iter().for_each(|(field, _)| listpack.string(field));
    listpack.integers(&[0]);
    for StreamEntry { id, fields } in entries {
        let (ms, seq) = (id.ms.wrapping_sub(master.id.ms), id.seq.wrapping_sub(master.id.seq));
        listpack.integers(&[0, ms as i64, seq as i64, fields.len() as i64]);
        for (field, value) in fields {
            listpack.string(field);
            listpack.string(value);
        }
        listpack.integers(&[2 * fields.len() as i64 + 4]);
    }
    listpack.finish()
}

#[derive(Default)]
struct Listpack {
    elements: Vec<u8>,
    count: usize,
    encoding: StreamEncoding,
}

impl Listpack {
    fn integers(&mut self, numbers: &[i64]) {
        for &number in numbers {
            match number {
                0..0x80 => self.element(&[number as u8], &[]),
                -0x8000..0x8000 => self.element(&[0xf1], &(number as i16).to_le_bytes()),
                _ => self.element(&[0xf4], &number.to_le_bytes()),
            }
        }
    }

    fn string(&mut self, string: &[u8]) {
        match string.len() {
            len @ 0..0x40 => self.element(&[0x80 | len as u8], string),
            len @ 0x40..0x1000 => self.element(&(0xe000 | len as u16).to_be_bytes(), string),
            len => self.element(&[&[0xf0][..], &(len as u32).to_le_bytes()].concat(), string),
        }
    }

    fn element(&mut self, header: &[u8], content: &[u8]) {
        self.elements.extend_from_slice(header);
        self.elements.extend_from_slice(content);
        let len = header.len() + content.len();
        let groups = self.encoding.back_length_bytes(len);
        for group in 0..groups {
            let continues = if group == 0 { 0 } else { 0x80 };
            self.elements.push((len >> (7 * (groups - 1 - group))) as u8 & 0x7f | continues);
        }
        self.count += 1;
    }

    fn finish(self) -> Vec<u8> {
        let total = (self.elements.len() + 7) as u32;
        let count = u16::try_from(self.count).unwrap_or(u16::MAX);
        [&total.to_le_bytes()[..], &count.to_le_bytes(), &self.elements, &[END]].concat()
    }
}
