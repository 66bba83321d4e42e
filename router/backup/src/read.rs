//! From the index of a table down to its records. Each step checks what it reads against what has named it.

use crate::chunk::{self, bytes_of};
use crate::format::{Body, Chunk, Index, List, Part, Size, TableDone};
use crate::pace::on_thread;
use crate::patch::Patch;
use crate::place::object_path;
use crate::{Error, Place, Result, cover};
use futures::{Stream, StreamExt, stream};
use undb_sdk::BulkRecord;
use undb_types::KeyRange;

/// Of one shard, that are read or written at once.
pub(crate) const CHUNKS_MAX: usize = 4;

/// They cover all keys exactly once.
pub(crate) async fn parts(place: &Place, table: &TableDone) -> Result<Vec<Part>> {
    let Index { parts } = place.object_as(&table.index).await?;
    if !cover::is_exact(&parts) || !table.size.agrees(parts.iter().map(|part| part.size).sum()) {
        let path = object_path(&table.index);
        return Err(Error::Damaged(format!("{path} does not cover every key of its table exactly once")));
    }
    Ok(parts)
}

/// They ascend, and lie in the part.
pub(crate) async fn chunks(place: &Place, part: &Part) -> Result<Vec<Chunk>> {
    let (List { chunks }, range) = (place.object_as(&part.list).await?, part.range());
    let fits = chunks.iter().all(|chunk| range.contains(&chunk.first_key) && range.contains(&chunk.last_key))
        && chunks.windows(2).all(|pair| pair[0].last_key < pair[1].first_key)
        && part.size.agrees(chunks.iter().map(|chunk| chunk.size).sum());
    if !fits {
        return Err(Error::Damaged(format!(
            "{} does not list the expected chunks of its part",
            object_path(&part.list)
        )));
    }
    Ok(chunks)
}

/// Those that may have keys of a range, of parts that are in order.
pub(crate) async fn chunks_in(place: &Place, parts: &[Part], range: &KeyRange) -> Result<Vec<Chunk>> {
    let first = parts.partition_point(|part| !part.end.is_empty() && part.end <= range.start);
    let mut found = Vec::new();
    for part in &parts[first..] {
        if part.range().intersect(range).is_empty() {
            break;
        }
        found.extend(chunks(place, part).await?);
    }
    found.retain(|chunk| {
        chunk.last_key >= range.start && (range.end.is_empty() || chunk.first_key < range.end)
    });
    Ok(found)
}

/// The records of each of these, in order; a few are read ahead.
pub(crate) fn records_of(place: &Place, chunks: Vec<Chunk>) -> impl Stream<Item = Result<Vec<BulkRecord>>> {
    stream::iter(chunks).map(move |chunk| records(place, chunk)).buffered(CHUNKS_MAX)
}

/// They ascend.
pub(crate) async fn records(place: &Place, chunk: Chunk) -> Result<Vec<BulkRecord>> {
    let base = place.object(&chunk.base).await?;
    let patch: Option<Patch> = match &chunk.patch {
        Some(link) => Some(place.object_as(link).await?),
        None => None,
    };
    let path = object_path(chunk.patch.as_ref().unwrap_or(&chunk.base));
    let records = on_thread(move || unpack(&chunk, base, patch)).await;
    records.ok_or_else(|| {
        Error::Damaged(format!("{path} does not contain the records that its chunk list describes"))
    })
}

fn unpack(chunk: &Chunk, base: Body, patch: Option<Patch>) -> Option<Vec<BulkRecord>> {
    let body = match patch {
        Some(patch) => Body::new(patch.apply(&base.bytes)?),
        None => base,
    };
    let records: Vec<BulkRecord> =
        chunk::records(&body.bytes)?.into_iter().map(|(record, _)| record).collect();
    let size =
        Size { records: records.len() as u64, bytes: records.iter().map(bytes_of).sum(), written_bytes: 0 };
    let fits = body.sum == chunk.sum
        && chunk.size.agrees(size)
        && records.first()?.key == chunk.first_key
        && records.last()?.key == chunk.last_key
        && records.windows(2).all(|pair| pair[0].key < pair[1].key);
    fits.then_some(records)
}
