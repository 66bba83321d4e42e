//! Whether the parts of a table cover its keys exactly once, and what is left where they do not. Pure.

use crate::format::Part;
use bytes::Bytes;
use undb_types::KeyRange;

/// True when every key lies in exactly one of them, and they are in order.
pub fn is_exact(parts: &[Part]) -> bool {
    let joins = |pair: &[Part]| !pair[0].end.is_empty() && pair[0].end == pair[1].start;
    parts.first().is_some_and(|first| first.start.is_empty())
        && parts.last().is_some_and(|last| last.end.is_empty())
        && parts.windows(2).all(joins)
        && parts.iter().all(|part| !part.range().is_empty())
}

/// Those of them that can stay, in order, and the keys that none of these has. Parts overlap where two processes have gone on with
/// one backup, on either side of a split.
pub fn sort_out(mut parts: Vec<Part>) -> (Vec<Part>, Vec<KeyRange>) {
    parts.sort_by(|a, b| a.start.cmp(&b.start));
    let (mut kept, mut gaps) = (Vec::new(), Vec::new());
    // The first key that is not covered yet; none: all are.
    let mut next = Some(Bytes::new());
    for part in parts.into_iter().filter(|part| !part.range().is_empty()) {
        let Some(start) = next.clone().filter(|start| *start <= part.start) else { continue };
        if start < part.start {
            gaps.push(KeyRange { start, end: part.start.clone() });
        }
        next = Some(part.end.clone()).filter(|end| !end.is_empty());
        kept.push(part);
    }
    gaps.extend(next.map(|start| KeyRange { start, end: Bytes::new() }));
    (kept, gaps)
}

/// The gaps, cut where shards end. Both are in order, and shards have no hole.
pub fn by_shard(gaps: &[KeyRange], shards: &[KeyRange]) -> Vec<KeyRange> {
    let mut pieces = Vec::new();
    for gap in gaps {
        let first = shards.partition_point(|shard| !shard.end.is_empty() && shard.end <= gap.start);
        pieces.extend(
            shards[first..].iter().map(|shard| shard.intersect(gap)).take_while(|piece| !piece.is_empty()),
        );
    }
    pieces
}
