//! Tests of the replay of followed changes.

use super::super::segment::{Change, Name};
use super::*;
use crate::format::{Body, FORMAT_VERSION, TRANSACTIONS_VERSION};
use Closure::{Closed, Pending, Unsupported};
use object_store::ObjectStoreExt;
use object_store::memory::InMemory;
use prost::Message;
use std::sync::Arc;
use undb_sdk::ChangeCursor;

const GOLDEN: &[u8] = include_bytes!("golden-segment-v4");

fn golden() -> Segment {
    Body::unseal("golden", GOLDEN).and_then(|body| body.decode("golden")).expect("a segment")
}

/// A put at a time, by a transaction that committed at `commit_ms`, or by a plain write if that is 0.
fn put(key: &'static str, time_ms: u64, commit_ms: u64) -> Change {
    let (position, commit_stamp) = (first_stamp_at(time_ms), first_stamp_at(commit_ms));
    Change { key: key.into(), position, commit_stamp, value: "v".into(), ..Change::default() }
}

/// The nth segment covers ten milliseconds from 10 n on.
fn segment(sequence: u64, closure: Closure, changes: Vec<Change>) -> Segment {
    let cursor = |time_ms| {
        let mut cursor: ChangeCursor = golden().before.parse().expect("a cursor");
        cursor.rewind(&KeyRange::all(), first_stamp_at(time_ms));
        cursor.to_string()
    };
    let (from_ms, to_ms) = (10 * sequence, 10 * sequence + 10);
    let name = Name { sequence, from_ms, to_ms, last_ms: to_ms + 1, ..Name::default() };
    let before = cursor(if sequence == 1 { from_ms } else { from_ms + 1 });
    Segment {
        name,
        before,
        after: cursor(to_ms + 1),
        changes,
        closure: closure.into(),
        coalesced_ms: 0,
        settled: None,
    }
}

async fn saved(segments: &[Segment]) -> (Arc<InMemory>, Place, Vec<SegmentFile>) {
    let (store, source) = (Arc::new(InMemory::new()), Source { cluster_id: "c".into(), table_id: 5 });
    let place = Place::of(store.clone(), "memory");
    for segment in segments {
        source.write(&place, segment).await.expect("written");
    }
    let files = source.list(&place).await.expect("listed").segments;
    (store, place, files)
}

/// Returns the keys that are restored to a time, and why they are no cut.
async fn restored(segments: &[Segment], time_ms: u64) -> (String, Option<&'static str>) {
    let (_, place, files) = saved(segments).await;
    let (needed, later) = files.split_at(files.partition_point(|file| file.name.to_ms < time_ms) + 1);
    let mut replay = Replay::new(Positions::new(KeyRange::all(), first_stamp_at(10)), time_ms);
    replay.read(&place, needed, later).await.expect("read");
    let (why, sorted) = (replay.why_no_cut(), replay.sorter.finish().expect("sorted"));
    let records = sorted.apply(KeyRange::all(), stream::empty()).expect("a merge").try_concat().await;
    (records.expect("merged").iter().map(|record| char::from(record.key[0])).collect(), why)
}

#[tokio::test]
async fn a_segment_with_a_transaction_is_the_golden_one_and_others_keep_their_version() {
    let transactional = Segment { coalesced_ms: 12, ..segment(1, Closed, vec![put("a", 21, 19)]) };
    assert_eq!(golden(), transactional);
    assert_eq!(Body::unseal("golden", GOLDEN).expect("a file").bytes, transactional.encode_to_vec());
    let (store, _, files) = saved(&[transactional, segment(2, Closed, vec![put("b", 25, 0)])]).await;
    for (file, version) in files.iter().zip([TRANSACTIONS_VERSION, FORMAT_VERSION]) {
        let bytes = store.get(&file.path).await.expect("a file").bytes().await.expect("read");
        assert_eq!(bytes[8..12], version.to_le_bytes());
    }
}

#[tokio::test]
async fn a_transaction_is_restored_completely_or_not_at_all() {
    let segments = [segment(1, Closed, vec![put("a", 15, 15), put("p", 16, 0), put("b", 18, 15)])];
    for (time_ms, keys) in [(15, ""), (16, "ab"), (17, "abp")] {
        assert_eq!(restored(&segments, time_ms).await, (keys.into(), None), "at {time_ms}");
    }
}

#[tokio::test]
async fn a_cut_is_claimed_only_if_a_connected_file_closes_it() {
    let open = segment(1, Pending, vec![put("a", 15, 15)]);
    let closing = segment(2, Closed, vec![put("b", 25, 15), put("p", 26, 0)]);
    assert_eq!(restored(&[open.clone(), closing.clone()], 16).await, ("ab".into(), None));
    assert_eq!(restored(std::slice::from_ref(&open), 16).await, ("a".into(), Some(PENDING)));
    assert_eq!(restored(&[open.clone(), segment(3, Closed, Vec::new())], 16).await.1, Some(PENDING));

    let behind = [open, Segment { coalesced_ms: 27, ..closing.clone() }];
    assert_eq!(restored(&behind, 16).await.1, Some(COALESCED));
    assert_eq!(restored(&behind, 27).await, ("abp".into(), None));

    // An older follower does not mark transactions, and its file reaches beyond its watermark.
    let older = [segment(1, Unsupported, vec![put("a", 21, 0)]), closing];
    for (time_ms, why) in [(16, Some(UNSUPPORTED)), (21, Some(UNSUPPORTED)), (22, None)] {
        assert_eq!(restored(&older, time_ms).await.1, why, "at {time_ms}");
    }
}

#[tokio::test]
async fn a_restore_as_received_ends_at_the_last_state_with_only_whole_transactions() {
    let settled_at = |time_ms: Option<u64>, segment: Segment| {
        let mut cursor: ChangeCursor = segment.after.parse().expect("a cursor");
        cursor.rewind(&KeyRange::all(), first_stamp_at(time_ms.unwrap_or(0)));
        Segment { settled: Some(time_ms.map_or(String::new(), |_| cursor.to_string())), ..segment }
    };
    // The link has written `a` and `b` as one group, and later `c` and `d`.
    let first = segment(1, Unsupported, vec![put("a", 12, 0), put("b", 14, 0)]);
    let second = segment(2, Unsupported, vec![put("c", 22, 0), put("d", 26, 0)]);
    let received = async |segments: &[Segment], time_ms: u64, backup_ms: u64| {
        let (_, place, files) = saved(segments).await;
        let needed = &files[..=files.partition_point(|file| file.name.to_ms < time_ms)];
        let table = TableDone { last_moment_ms: backup_ms, ..TableDone::default() };
        let mut replay = Replay::new(Positions::new(KeyRange::all(), first_stamp_at(10)), time_ms);
        replay.settled = last_settled(&place, &table, needed, time_ms).await.ok()?;
        replay.read(&place, needed, &[]).await.expect("read");
        let sorted = replay.sorter.finish().expect("sorted");
        let records = sorted.apply(KeyRange::all(), stream::empty()).expect("a merge").try_concat().await;
        Some(records.expect("merged").iter().map(|record| char::from(record.key[0])).collect::<String>())
    };
    let segments = [settled_at(Some(14), first.clone()), settled_at(Some(26), second.clone())];
    for (time_ms, keys) in [(13, None), (15, Some("ab")), (24, Some("ab")), (27, Some("abcd"))] {
        assert_eq!(received(&segments, time_ms, 10).await.as_deref(), keys, "at {time_ms}");
    }
    assert_eq!(received(&segments, 24, 21).await, None, "the backup may have later changes than that state");
    let unsettled = [segments[0].clone(), settled_at(None, second.clone())];
    assert_eq!(received(&unsettled, 27, 10).await.as_deref(), Some("ab"));
    assert_eq!(received(&[first, second], 24, 10).await.as_deref(), Some("abc"), "files of an older release");
}
