//! Link marks: they are written with their records, and follow them through splits, merges, snapshots, recoveries and crashes.

use crate::golden::golden;
use crate::trees::links::{FENCE, NOW_MS, foreign, open, order, refusal, replicate, rows};
use crate::trees::reshape::{Replica, range, split_to};
use crate::trees::world::{Case, Failed, World, fast_dir, log_id, options};
use bytes::Bytes;
use std::sync::Arc;
use undb_engine::command::{self, Command, EntryHeader, Mutation, Op, RejectCode};
use undb_engine::shard::{Change, Shape, check_export};
use undb_engine::tree::EngineKind;
use undb_types::{KeyRange, LinkMark, LinkMarks, MarkStep, MarkUpdate, Positions, SiteAccess};
use undb_vfs::SimFs;

/// An update whose sequence number, position and watermark are all `n`.
fn update(step: MarkStep, writer: u64, n: u64, range: KeyRange) -> Mutation {
    let mark = LinkMark {
        writer,
        sequence: n,
        history: "history".into(),
        positions: Positions::new(KeyRange::all(), n),
        watermark_ms: n,
        is_unsettled: step == MarkStep::Begin,
        ..LinkMark::default()
    };
    Mutation::new("mark", Op::Mark(Box::new(MarkUpdate { site: 1, step, fence: FENCE, range, mark })))
}

/// Writes record number `n` together with an update.
fn write(step: MarkStep, writer: u64, n: u64) -> Command {
    Command::write(vec![
        replicate(format!("k{n:02}"), foreign(8 * n + 1, Some("v".into()))),
        update(step, writer, n, KeyRange::all()),
    ])
}

fn standby(world: &World) -> Result<Replica<'_>, Failed> {
    let replica = open(world, 1)?;
    order(&replica, 1, 2, SiteAccess::Standby)?;
    replica.run_at(NOW_MS, &[Command::write(vec![update(MarkStep::Claim, 5, 0, KeyRange::all())])])?;
    Ok(replica)
}

fn marks(replica: &Replica) -> LinkMarks {
    let range = replica.shard.shape().map_or_else(KeyRange::all, |shape| shape.range.clone());
    LinkMarks::decode(&replica.shard.link_marks(&range).expect("served")).expect("marks")
}

#[test]
fn only_the_latest_writer_changes_a_mark_and_a_late_request_does_not() -> Result<(), Failed> {
    let world = World::new();
    let replica = standby(&world)?;
    let is_unsettled = || replica.shard.view(&KeyRange::all(), NOW_MS).expect("a view").is_unsettled;
    assert_eq!(refusal(&replica, write(MarkStep::Advance, 6, 1)), Some(RejectCode::Fenced));
    assert_eq!(rows(&replica)?.len(), 0);
    replica.run_at(NOW_MS, &[write(MarkStep::Begin, 5, 1)])?;
    assert_eq!((is_unsettled(), marks(&replica).sites[&1].watermark_ms), (true, 0));
    replica.run_at(NOW_MS, &[write(MarkStep::Advance, 5, 2), write(MarkStep::Begin, 5, 1)])?;
    assert_eq!((is_unsettled(), marks(&replica).sites[&1].watermark_ms), (false, 2));

    let shape = Shape { range: KeyRange::all(), version: 1, version_base: 0, is_frozen: false };
    let clock = replica.shard.tracking().expect("tracked").clock;
    replica.shard.recover(
        log_id(replica.append("recovery".into())?),
        Bytes::new(),
        &shape,
        &shape,
        NOW_MS + 9,
    )?;
    assert_eq!(refusal(&replica, write(MarkStep::Advance, 5, 3)), Some(RejectCode::Fenced));
    let is_lost = |version| marks(&replica).rollback.end_of(b"k", version).is_some();
    assert_eq!([clock, clock + 1].map(is_lost), [false, true]);
    assert_eq!(golden("link-marks.hex", &marks(&replica).encode()), marks(&replica).encode());
    Ok(())
}

#[test]
fn a_claim_for_a_repaired_site_leaves_a_gap_that_follows_its_keys() -> Result<(), Failed> {
    let world = World::new();
    let left = standby(&world)?;
    let claim = Command::write(vec![update(MarkStep::Claim, 6, 9, KeyRange::all())]);
    left.run_at(NOW_MS, &[write(MarkStep::Advance, 5, 3), claim, write(MarkStep::Advance, 6, 10)])?;
    assert_eq!(golden("link-marks-gap.hex", &marks(&left).encode()), marks(&left).encode());
    left.reshape(1, range("", "k20"), split_to(&world, Some(EngineKind::Separated))?)?;
    let lacks =
        |replica: &Replica| [b"a", b"z"].map(|key| marks(replica).sites[&1].gaps.end_of(key, 4).is_some());
    assert_eq!((lacks(&left), lacks(&open(&world, 2)?)), ([true, false], [false, true]));
    Ok(())
}

#[test]
fn marks_follow_their_keys_through_a_split_a_merge_and_a_snapshot() -> Result<(), Failed> {
    let world = World::new();
    let left = standby(&world)?;
    left.run_at(NOW_MS, &[write(MarkStep::Advance, 5, 3)])?;
    left.reshape(1, range("", "k20"), split_to(&world, Some(EngineKind::Separated))?)?;
    let right = open(&world, 2)?;
    let positions =
        |replica: &Replica| [b"a", b"z"].map(|key| marks(replica).sites[&1].positions.get(key).unwrap_or(0));
    assert_eq!((positions(&left), positions(&right)), ([3, 0], [0, 3]));
    assert_eq!(refusal(&left, write(MarkStep::Advance, 5, 4)), Some(RejectCode::Reshaped));

    for (step, n) in [(MarkStep::Advance, 7), (MarkStep::Begin, 8)] {
        right.run_at(NOW_MS, &[Command::write(vec![update(step, 5, n, range("k20", ""))])])?;
    }
    right.reshape(2, range("k20", ""), Change::Freeze)?;
    let export = golden("export-marked.hex", &right.shard.export(3, u64::MAX)?.expect("frozen"));
    check_export(&export, &range("k20", ""))?;
    left.reshape(2, KeyRange::all(), Change::Merge { export })?;
    let merged = &marks(&left).sites[&1];
    assert_eq!((positions(&left), merged.watermark_ms, merged.is_unsettled), ([3, 7], 3, true));
    assert_eq!(golden("state-marked.hex", &left.shard.applied().state), left.shard.applied().state);

    let other = World::new();
    let copy = open(&other, 1)?;
    copy.install(&mut left.shard.snapshot()?)?;
    assert_eq!(marks(&copy), marks(&left));
    Ok(())
}

#[test]
fn a_mark_matches_its_records_after_a_crash_at_every_operation() -> Result<(), Failed> {
    let script = |world: &World| -> Result<(), Failed> {
        let replica = standby(world)?;
        for (step, n) in [(MarkStep::Advance, 1), (MarkStep::Begin, 2), (MarkStep::Advance, 3)] {
            replica.run_at(NOW_MS, &[write(step, 5, n)])?;
            replica.shard.flush()?;
        }
        Ok(())
    };
    for n in 0.. {
        let (_case, dir) = (Case(format!("operation {n}")), fast_dir());
        let fs = SimFs::new(dir.path());
        fs.crash_at(n);
        let outcome =
            World::open(Arc::new(fs.clone()), dir.path(), options()).and_then(|world| script(&world));
        let has_crashed = fs.crashed();
        fs.crash(n);
        let (_, world) = World::simulated(dir.path(), options());
        let replica = open(&world, 1)?;
        let (count, mark) = (rows(&replica)?.len(), marks(&replica).sites.remove(&1).unwrap_or_default());
        assert_eq!(
            (mark.watermark_ms, mark.is_unsettled),
            [(0, false), (1, false), (1, true), (3, false)][count]
        );
        if !has_crashed {
            assert_eq!(count, 3);
            return outcome;
        }
    }
    Ok(())
}

#[test]
fn the_update_of_a_mark_is_stable_and_a_truncated_one_is_refused() -> Result<(), Failed> {
    let commands = [write(MarkStep::Advance, 5, 3)];
    let kept = golden(
        "commands-marked.hex",
        &command::encode(EntryHeader { now_ms: NOW_MS, ..Default::default() }, &commands),
    );
    assert_eq!(command::decode(&kept)?.commands[0].command, commands[0]);
    let Op::Mark(update) = update(MarkStep::Begin, 5, 3, range("a", "b")).op else { unreachable!() };
    let bytes = update.encode();
    assert!((0..bytes.len()).all(|len| MarkUpdate::decode(&bytes[..len]).is_none()));
    Ok(())
}
