//! A log and an engine with one shard, driven by one thread and a simulated clock.

use super::MINUTE_MS;
use crate::Result;
use bytes::Bytes;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use undb_engine::command::{Command, EntryHeader, Mutation, encode};
use undb_engine::shard::{AppliedEntry, Payload, Shard, ShardOptions};
use undb_engine::tree::EngineKind;
use undb_engine::{CompressStep, Engine, EngineOptions, FullCompaction};
use undb_log::{Entry, Log, LogOptions};
use undb_types::{GroupId, LogId, ReplicaId, ShardId};
use undb_vfs::{Fs, OsFs};

const GROUP: GroupId = GroupId { shard: ShardId(1), replica: ReplicaId(1) };
/// The default separation threshold of a StoreCluster.
const SEPARATED_FROM: u32 = 1024;
const RECORDS_PER_ENTRY: usize = 8;

pub struct Store {
    shard: Shard,
    engine: Arc<Engine>,
    log: Log,
    setup: Setup,
}

struct Setup {
    fs: Arc<dyn Fs>,
    dir: PathBuf,
    log: LogOptions,
    engine: EngineOptions,
}

impl Setup {
    fn open(self) -> Result<Store> {
        let log = Log::open(self.fs.clone(), &self.dir.join("log"), self.log.clone())?;
        let engine =
            Engine::open(self.fs.clone(), &self.dir.join("engine"), log.clone(), self.engine.clone())?;
        engine.enable_compression();
        let tree = engine.open_tree(GROUP, EngineKind::Separated, SEPARATED_FROM)?;
        Ok(Store { shard: Shard::open(tree, ShardOptions::default())?, engine, log, setup: self })
    }
}

impl Store {
    pub fn open(dir: &Path, log: LogOptions, engine: EngineOptions) -> Result<Store> {
        Setup { fs: Arc::new(OsFs::default()), dir: dir.into(), log, engine }.open()
    }

    pub fn put(&mut self, records: &[(Bytes, Bytes)]) -> Result<()> {
        for records in records.chunks(RECORDS_PER_ENTRY) {
            let put = |(key, value): &(Bytes, Bytes)| {
                Command::write(vec![Mutation::put(key.clone(), value.clone())])
            };
            let commands: Vec<_> = records.iter().map(put).collect();
            let payload = encode(EntryHeader { now_ms: 1, ..Default::default() }, &commands);
            let index = self.shard.applied().log_id.map_or(1, |id| id.index + 1);
            let id = LogId { term: 1, leader: GROUP.replica.0, index };
            // A failure of the log fails the flush below.
            self.log.append(GROUP, vec![Entry { id, kind: 1, payload: payload.clone() }], Box::new(drop));
            let at = self.log.locate(GROUP, index);
            self.shard.apply(AppliedEntry { id, body: Payload::Commands(payload), at })?;
        }
        Ok(self.log.flush()?)
    }

    /// Flushes the index and purges the log.
    pub fn purge(&self) -> Result<()> {
        if let Some(durable) = self.shard.flush()? {
            self.log.purge(GROUP, durable, Box::new(drop));
        }
        Ok(self.log.flush()?)
    }

    /// Merges and collects garbage until there is nothing to do. Returns the bytes that were copied.
    pub fn settle(&self, now_ms: u64) -> Result<u64> {
        let mut moved_bytes = 0;
        loop {
            while self.engine.maintain()? {}
            let report = self.engine.gc_step(now_ms)?;
            moved_bytes += report.moved_bytes;
            if !report.has_more() {
                return Ok(moved_bytes);
            }
        }
    }

    /// Purges the log, and ends its segment.
    fn release_log(&self) -> Result<()> {
        self.purge()?;
        Ok(self.log.end_segment()?)
    }

    /// Does the background work of a store that receives no writes.
    pub fn idle(self, for_ms: u64) -> Result<Store> {
        for now_ms in (0..=for_ms).step_by(MINUTE_MS as usize) {
            loop {
                self.settle(now_ms)?;
                match self.engine.compress_step(now_ms)? {
                    CompressStep::Nothing => break,
                    CompressStep::Worked => {}
                    CompressStep::WantsLogRelease => self.release_log()?,
                }
            }
        }
        Ok(self)
    }

    /// Does what `undb compact` makes a store do.
    pub fn compact(self) -> Result<Store> {
        if self.engine.wants_log_release() {
            self.release_log()?;
        }
        let mut progress = self.engine.begin_full_compaction()?;
        loop {
            match progress {
                FullCompaction::Merging { .. } => progress = self.engine.step_full_compaction(1)?,
                FullCompaction::Done => return Ok(self),
                FullCompaction::Stopped(why) => return Err(format!("the compaction stopped: {why}").into()),
            }
        }
    }

    pub fn verify(&self, records: &[(Bytes, Bytes)]) -> Result<()> {
        for (key, value) in records {
            if self.shard.tree().get(key)?.and_then(|row| row.value).as_ref() != Some(value) {
                return Err(format!("the value of {key:?} differs from what was written").into());
            }
        }
        Ok(())
    }

    /// What a store reports as its disk usage: log, spare files, data files and index.
    pub fn stored_bytes(&self) -> u64 {
        let stats = self.engine.stats();
        self.log.total_bytes() + self.log.spare_bytes() + stats.data_bytes + stats.index_bytes
    }

    pub fn written_bytes(&self) -> u64 {
        self.setup.fs.counters().total.written_bytes
    }
}
