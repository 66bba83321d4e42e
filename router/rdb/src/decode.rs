//! Decodes one value from any of its encodings.

use crate::error::{Error, Problem, Unsupported};
use crate::input::Input;
use crate::packed::{self, Container, Element};
use crate::stream;
use crate::value::Value;
use bytes::Bytes;
use std::io::Read;

pub const STRING: u8 = 0;
pub const LIST: u8 = 1;
pub const SET: u8 = 2;
const SORTED_SET_TEXT: u8 = 3;
pub const HASH: u8 = 4;
pub const SORTED_SET: u8 = 5;
const MODULE_OPAQUE: u8 = 6;
const MODULE: u8 = 7;
const HASH_ZIPMAP: u8 = 9;
const LIST_ZIPLIST: u8 = 10;
const SET_INTSET: u8 = 11;
const SORTED_SET_ZIPLIST: u8 = 12;
const HASH_ZIPLIST: u8 = 13;
const LIST_OF_ZIPLISTS: u8 = 14;
const STREAM_1: u8 = 15;
const HASH_LISTPACK: u8 = 16;
const SORTED_SET_LISTPACK: u8 = 17;
const LIST_OF_LISTPACKS: u8 = 18;
pub const STREAM_2: u8 = 19;
const SET_LISTPACK: u8 = 20;
const STREAM_3: u8 = 21;
/// Redis and Valkey give different meanings to the types from this one on.
const FIRST_DIVERGING: u8 = 22;
const VALKEY_HASH_WITH_TTLS: u8 = 22;
pub const HASH_WITH_TTLS: u8 = 24;
const HASH_LISTPACK_WITH_TTLS: u8 = 25;
const STREAM_4: u8 = 26;
const STREAM_5: u8 = 27;
/// Precedes the type of a key to which a module has attached metadata.
const KEY_METADATA: u8 = 243;

const REDIS_VERSION_MAX: u16 = 15;
const VALKEY_VERSION: u16 = 80;
/// The header of Valkey's files has three digits for the version.
const VALKEY_VERSION_LIMIT: u16 = 1000;

/// The value, or the reason why it was skipped. In both cases the input is positioned after it.
pub type Decoded = Result<Value, Unsupported>;

/// The family of servers that wrote the input.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// Redis, and Valkey before version 9.
    Redis,
    Valkey,
}

impl Dialect {
    pub fn of(version: u16) -> Result<Self, Problem> {
        match version {
            1..=REDIS_VERSION_MAX => Ok(Self::Redis),
            VALKEY_VERSION => Ok(Self::Valkey),
            _ => Err(Problem::Version(version)),
        }
    }

    /// Accepts newer versions too. A payload is only a value, and servers give a new encoding a new type.
    pub fn of_payload(version: u16) -> Result<Self, Problem> {
        match version {
            1..VALKEY_VERSION => Ok(Self::Redis),
            VALKEY_VERSION..VALKEY_VERSION_LIMIT => Ok(Self::Valkey),
            _ => Err(Problem::Version(version)),
        }
    }
}

/// Returns the type of a value, given its first byte. The metadata of modules is skipped.
pub fn value_type(input: &mut Input<impl Read>, first: u8, dialect: Dialect) -> Result<u8, Error> {
    let mut kind = first;
    if (first, dialect) == (KEY_METADATA, Dialect::Redis) {
        for _ in 0..input.length()? {
            let _class = input.array::<4>()?;
            skip_module_data(input)?;
        }
        kind = input.byte()?;
    }
    let is_known = match (kind, dialect) {
        (0..=MODULE | HASH_ZIPMAP..FIRST_DIVERGING, _) => true,
        (_, Dialect::Redis) => matches!(kind, HASH_WITH_TTLS..=STREAM_5),
        (_, Dialect::Valkey) => kind == VALKEY_HASH_WITH_TTLS,
    };
    if is_known { Ok(kind) } else { Err(input.error(Problem::UnknownType(kind))) }
}

/// Reads a value of a type that [`value_type`] has returned.
pub fn value<R: Read>(input: &mut Input<R>, kind: u8) -> Result<Decoded, Error> {
    let value = match kind {
        STRING => Value::String(input.string()?),
        LIST => Value::List(input.sequence(Input::string)?),
        LIST_ZIPLIST => Value::List(strings(input, Container::Ziplist)?),
        LIST_OF_ZIPLISTS | LIST_OF_LISTPACKS => Value::List(quicklist(input, kind)?),
        SET => Value::Set(input.sequence(Input::string)?),
        SET_INTSET => Value::Set(strings(input, Container::Intset)?),
        SET_LISTPACK => Value::Set(strings(input, Container::Listpack)?),
        SORTED_SET => {
            Value::SortedSet(input.sequence(|i| Ok((i.string()?, f64::from_le_bytes(i.array()?))))?)
        }
        SORTED_SET_TEXT => Value::SortedSet(input.sequence(|i| Ok((i.string()?, text_score(i)?)))?),
        SORTED_SET_ZIPLIST => packed_sorted_set(input, Container::Ziplist)?,
        SORTED_SET_LISTPACK => packed_sorted_set(input, Container::Listpack)?,
        HASH => Value::Hash(input.sequence(|i| Ok((i.string()?, i.string()?)))?),
        HASH_ZIPMAP => Value::Hash(pairs(input, Container::Zipmap)?),
        HASH_ZIPLIST => Value::Hash(pairs(input, Container::Ziplist)?),
        HASH_LISTPACK => Value::Hash(pairs(input, Container::Listpack)?),
        VALKEY_HASH_WITH_TTLS | HASH_WITH_TTLS | HASH_LISTPACK_WITH_TTLS => hash_with_ttls(input, kind)?,
        STREAM_1 => Value::Stream(stream::read(input, 1)?),
        STREAM_2 => Value::Stream(stream::read(input, 2)?),
        STREAM_3 => Value::Stream(stream::read(input, 3)?),
        STREAM_4 => Value::Stream(stream::read(input, 4)?),
        STREAM_5 => Value::Stream(stream::read(input, 5)?),
        MODULE => return Ok(Err(skip_module(input)?)),
        MODULE_OPAQUE => {
            // Only the module itself could find the end of this value.
            let module = module_name(input.length()?);
            return Err(input.error(Problem::Unsupported(module)));
        }
        _ => return Err(input.error(Problem::UnknownType(kind))),
    };
    normalize(value).map(Ok).map_err(|what| input.corrupt(what))
}

/// Skips a module's ID and the data that follows it.
pub fn skip_module(input: &mut Input<impl Read>) -> Result<Unsupported, Error> {
    let module = module_name(input.length()?);
    skip_module_data(input)?;
    Ok(module)
}

fn skip_module_data(input: &mut Input<impl Read>) -> Result<(), Error> {
    loop {
        match input.length()? {
            0 => return Ok(()),
            1 | 2 => input.skip_lengths(1)?,
            3 => _ = input.array::<4>()?,
            4 => _ = input.array::<8>()?,
            5 => _ = input.string()?,
            _ => return Err(input.corrupt("the data of a module has an unknown opcode")),
        }
    }
}

/// A module's ID consists of nine characters of 6 bits, and a version of 10 bits.
fn module_name(id: u64) -> Unsupported {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    Unsupported::Module((0..9).map(|n| char::from(ALPHABET[(id >> (58 - 6 * n)) as usize & 63])).collect())
}

/// Sorts the elements of an unordered collection, and checks that they are distinct.
fn normalize(mut value: Value) -> Result<Value, &'static str> {
    let is_distinct = match &mut value {
        Value::String(_) | Value::List(_) | Value::Stream(_) => true,
        Value::Set(members) => sort_distinct(members, |member| member),
        Value::Hash(fields) => sort_distinct(fields, |(field, _)| field),
        Value::ExpiringHash(fields) => sort_distinct(fields, |(field, ..)| field),
        Value::SortedSet(members) => {
            if members.iter().any(|(_, score)| score.is_nan()) {
                return Err("a score is not a number");
            }
            let is_distinct = sort_distinct(members, |(member, _)| member);
            // The sort is stable, and adding zero makes -0 equal to 0.
            members.sort_by(|(_, a), (_, b)| (a + 0.0).total_cmp(&(b + 0.0)));
            is_distinct
        }
    };
    if is_distinct { Ok(value) } else { Err("a member or a field occurs twice") }
}

/// Sorts by name, and returns false if a name occurs twice.
pub fn sort_distinct<T>(elements: &mut [T], name: impl Fn(&T) -> &Bytes) -> bool {
    elements.sort_unstable_by(|a, b| name(a).cmp(name(b)));
    elements.windows(2).all(|pair| name(&pair[0]) != name(&pair[1]))
}

fn strings(input: &mut Input<impl Read>, container: Container) -> Result<Vec<Bytes>, Error> {
    Ok(packed::read(input, container)?.into_iter().map(Element::into_bytes).collect())
}

fn pairs(input: &mut Input<impl Read>, container: Container) -> Result<Vec<(Bytes, Bytes)>, Error> {
    let strings = strings(input, container)?;
    let (pairs, []) = strings.as_chunks::<2>() else {
        return Err(input.corrupt("a container of pairs has an odd number of elements"));
    };
    Ok(pairs.iter().map(|[first, second]| (first.clone(), second.clone())).collect())
}

fn quicklist(input: &mut Input<impl Read>, kind: u8) -> Result<Vec<Bytes>, Error> {
    let mut elements = Vec::new();
    for _ in 0..input.length()? {
        if kind == LIST_OF_ZIPLISTS {
            elements.extend(strings(input, Container::Ziplist)?);
            continue;
        }
        match input.length()? {
            1 => {
                let element = input.string()?;
                input.push(&mut elements, element)?;
            }
            2 => elements.extend(strings(input, Container::Listpack)?),
            _ => return Err(input.corrupt("a node of a list has an unknown container")),
        }
    }
    Ok(elements)
}

/// Returns NaN, which is rejected later, if the text is not a number.
fn parse_score(text: &[u8]) -> f64 {
    str::from_utf8(text).ok().and_then(|text| text.parse().ok()).unwrap_or(f64::NAN)
}

fn text_score(input: &mut Input<impl Read>) -> Result<f64, Error> {
    Ok(match input.byte()? {
        253 => f64::NAN,
        254 => f64::INFINITY,
        255 => f64::NEG_INFINITY,
        len => parse_score(&input.bytes(len.into())?),
    })
}

fn packed_sorted_set(input: &mut Input<impl Read>, container: Container) -> Result<Value, Error> {
    let members = pairs(input, container)?.into_iter().map(|(member, score)| (member, parse_score(&score)));
    Ok(Value::SortedSet(members.collect()))
}

/// Reads a hash in an encoding that allows a TTL for each field.
fn hash_with_ttls(input: &mut Input<impl Read>, kind: u8) -> Result<Value, Error> {
    let earliest_ms = if kind == VALKEY_HASH_WITH_TTLS { 0 } else { input.time_ms()? };
    let fields: Vec<(Bytes, Bytes, u64)> = if kind == HASH_LISTPACK_WITH_TTLS {
        let strings = strings(input, Container::Listpack)?;
        let (triples, rest) = strings.as_chunks::<3>();
        let field = |[name, value, at_ms]: &[Bytes; 3]| {
            Some((name.clone(), value.clone(), str::from_utf8(at_ms).ok()?.parse().ok()?))
        };
        let fields = triples.iter().map(field).collect::<Option<_>>().filter(|_| rest.is_empty());
        fields.ok_or_else(|| input.corrupt("a field of a hash lacks its value or its TTL"))?
    } else {
        input.sequence(|input| {
            // Redis counts from the earliest expiry, which is 1.
            let offset = if kind == HASH_WITH_TTLS { input.length()? } else { 0 };
            let (name, value) = (input.string()?, input.string()?);
            let at_ms = match kind {
                HASH_WITH_TTLS => {
                    offset.checked_sub(1).map_or(0, |offset| earliest_ms.saturating_add(offset))
                }
                _ => u64::try_from(i64::from_le_bytes(input.array()?)).map_or(0, |at_ms| at_ms.max(1)),
            };
            Ok((name, value, at_ms))
        })?
    };
    if fields.iter().any(|(.., at_ms)| *at_ms != 0) {
        return Ok(Value::ExpiringHash(fields));
    }
    Ok(Value::Hash(fields.into_iter().map(|(name, value, _)| (name, value)).collect()))
}
