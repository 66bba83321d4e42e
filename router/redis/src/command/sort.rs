//! SORT and SORT_RO.

use super::args::{float, integer, is};
use super::model::{Item, KEYS_MAX, is_text, top};
use super::positions::number;
use super::{ANSWER_BYTES_MAX, Context, Outcome};
use crate::Failure;
use crate::collection::{End, Hash, KIND_HASH, KIND_LIST, KIND_SET, KIND_SORTED_SET, List, Set, SortedSet};
use crate::resp::Reply;
use bytes::Bytes;
use std::cmp::Ordering;
use undb_types::{KEY_BYTES_MAX, LARGE_BATCH_LEN_MAX};

#[derive(Default)]
struct Options<'a> {
    by: Option<&'a Bytes>,
    gets: Vec<&'a Bytes>,
    limit: Option<(i64, i64)>,
    is_descending: bool,
    is_alphabetic: bool,
    /// The position of the key that the result is stored under.
    destination_at: Option<usize>,
}

fn options(args: &[Bytes]) -> Result<Options<'_>, Failure> {
    let (mut options, mut words) = (Options::default(), args.iter().skip(2));
    while let Some(word) = words.next() {
        let mut next = || words.next().ok_or(Failure::SYNTAX);
        match () {
            () if is(word, "ASC") || is(word, "DESC") => options.is_descending = is(word, "DESC"),
            () if is(word, "ALPHA") => options.is_alphabetic = true,
            () if is(word, "BY") => options.by = Some(next()?),
            () if is(word, "GET") => options.gets.push(next()?),
            () if is(word, "STORE") && is(&args[0], "SORT") => {
                next()?;
                options.destination_at = Some(args.len() - words.len() - 1);
            }
            () if is(word, "LIMIT") => {
                let (offset, count) = (next()?, next()?);
                options.limit = Some((integer(offset)?, integer(count)?));
            }
            () => return Err(Failure::SYNTAX),
        }
    }
    Ok(options)
}

/// Returns the position of the key that the result is stored under, if there is one.
pub fn destination_at(args: &[Bytes]) -> Option<usize> {
    options(args).ok()?.destination_at
}

/// SORT key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC | DESC] [ALPHA] [STORE destination]
pub async fn sort(cx: Context, args: Vec<Bytes>) -> Outcome {
    let options = options(&args)?;
    let mut elements = elements(&cx, &args[1]).await?;
    // A pattern without a star keeps the collection's own order.
    if options.by.is_none_or(|pattern| pattern.contains(&b'*')) {
        elements = sorted(&cx, elements, &options).await?;
    }
    if options.is_descending {
        elements.reverse();
    }
    if let Some((offset, count)) = options.limit {
        elements.drain(..usize::try_from(offset).unwrap_or(0).min(elements.len()));
        elements.truncate(usize::try_from(count).unwrap_or(usize::MAX));
    }
    let values = match options.gets.as_slice() {
        [] => elements.into_iter().map(Some).collect(),
        patterns => rows(&cx, &elements, patterns).await?,
    };
    let Some(destination) = options.destination_at.map(|at| &args[at]) else {
        return Ok(Reply::Array(values.into_iter().map(Reply::maybe).collect()));
    };
    let values: Vec<Bytes> = values.into_iter().map(Option::unwrap_or_default).collect();
    let mut list = List::new(&cx, destination)?;
    list.push(End::Right, &values).await?;
    list.save(&cx).await?;
    Ok(number(values.len() as u64))
}

/// Returns the elements of a list or sorted set in its order, or those of a set in the order of their bytes.
async fn elements(cx: &Context, key: &Bytes) -> Result<Vec<Bytes>, Failure> {
    let kind = match cx.item(key).await? {
        Item::Absent => return Ok(Vec::new()),
        Item::Collection(record) if record.kind != KIND_HASH => record.kind,
        _ => return Err(Failure::WRONG_TYPE),
    };
    match kind {
        KIND_LIST => {
            let mut list = List::open_or_new(cx, key).await?;
            list.range(0..list.len()).await
        }
        KIND_SET => {
            let mut members = Set::open_or_new(cx, key).await?.members().await?;
            members.sort_unstable();
            Ok(members)
        }
        KIND_SORTED_SET => {
            let mut set = SortedSet::open_or_new(cx, key).await?;
            Ok(set.range(0..set.len()).await?.into_iter().map(|(member, _)| member).collect())
        }
        _ => Err(Failure::WRONG_TYPE),
    }
}

/// Sorts in ascending order. Elements of equal weight are ordered by their bytes.
async fn sorted(cx: &Context, elements: Vec<Bytes>, options: &Options<'_>) -> Result<Vec<Bytes>, Failure> {
    let weights = match options.by {
        Some(pattern) => look_up(cx, &elements, pattern).await?,
        None => elements.iter().cloned().map(Some).collect(),
    };
    if options.is_alphabetic {
        let mut weighted: Vec<_> = weights.into_iter().zip(elements).collect();
        weighted.sort_unstable();
        return Ok(weighted.into_iter().map(|(_, element)| element).collect());
    }
    let score = |weight: Option<Bytes>| match weight.filter(|text| !text.is_empty()) {
        Some(text) => float(text.trim_ascii_start()),
        None => Some(0.0),
    };
    let scores = weights.into_iter().map(score).collect::<Option<Vec<f64>>>();
    let scores = scores.ok_or(Failure::new("ERR One or more scores can't be converted into double"))?;
    let mut scored: Vec<_> = scores.into_iter().zip(elements).collect();
    scored.sort_unstable_by(|one, other| one.partial_cmp(other).unwrap_or(Ordering::Equal));
    Ok(scored.into_iter().map(|(_, element)| element).collect())
}

/// Returns the value of each pattern for the first element, then for the second, and so on.
async fn rows(cx: &Context, elements: &[Bytes], patterns: &[&Bytes]) -> Result<Vec<Option<Bytes>>, Failure> {
    let (mut columns, mut bytes) = (Vec::new(), 0);
    for pattern in patterns {
        let column = match &pattern[..] {
            b"#" => elements.iter().cloned().map(Some).collect(),
            _ => look_up(cx, elements, pattern).await?,
        };
        bytes += column
            .iter()
            .map(|value| size_of::<Reply>() + value.as_ref().map_or(0, Bytes::len))
            .sum::<usize>();
        if bytes > ANSWER_BYTES_MAX {
            return Err(Failure::too_much("one command"));
        }
        columns.push(column);
    }
    Ok((0..elements.len()).flat_map(|row| columns.iter().map(move |column| column[row].clone())).collect())
}

/// Reads the string, or after `->` the hash field, that a pattern names when each element replaces its first star.
async fn look_up(cx: &Context, elements: &[Bytes], pattern: &Bytes) -> Result<Vec<Option<Bytes>>, Failure> {
    let Some(star) = pattern.iter().position(|byte| *byte == b'*') else {
        return Ok(vec![None; elements.len()]);
    };
    let (prefix, rest) = (&pattern[..star], &pattern[star + 1..]);
    let (suffix, field) = match rest.windows(2).position(|pair| pair == b"->") {
        Some(arrow) if arrow + 2 < rest.len() => (&rest[..arrow], Some(&rest[arrow + 2..])),
        _ => (rest, None),
    };
    let (staged, mut values, mut string_bytes) = (cx.transaction()?, Vec::with_capacity(elements.len()), 0);
    for part in elements.chunks(KEYS_MAX) {
        if staged.record_count() > LARGE_BATCH_LEN_MAX {
            let message =
                format!("ERR the patterns of SORT read at most {LARGE_BATCH_LEN_MAX} keys and fields");
            return Err(staged.fail(Failure::new(message)));
        } else if part.iter().any(|element| pattern.len() + element.len() > KEY_BYTES_MAX) {
            return Err(Failure::new("ERR a pattern of SORT names a key that is too long"));
        }
        let keys: Vec<Bytes> = part.iter().map(|element| [prefix, element, suffix].concat().into()).collect();
        let records = cx.keys.get(keys.iter().map(top).collect(), true).await?;
        let Some(field) = field else {
            let records = cx.with_whole_strings(&keys, records).await?;
            string_bytes += records.iter().flatten().map(|record| record.value.len()).sum::<usize>();
            cx.count(string_bytes)?;
            values.extend(records.into_iter().map(|record| record.filter(is_text).map(|text| text.value)));
            continue;
        };
        for (key, record) in keys.iter().zip(records) {
            let mut found = None;
            if record.is_some_and(|record| record.kind == KIND_HASH) {
                found = Hash::open_or_new(cx, key)
                    .await?
                    .get(&[pattern.slice_ref(field)], true)
                    .await?
                    .pop()
                    .flatten();
            }
            values.push(found.map(|field| field.value));
        }
    }
    Ok(values)
}
