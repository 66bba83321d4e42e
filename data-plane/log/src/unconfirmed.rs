//! Groups whose log may have lost what was durable once, until a leader has confirmed it.
//!
//! A bad frame at the end of the log is cut: a crash tore it while it was written, or it had been synced and rotted
//! since. Where no frame behind it proves the second, nothing on disk tells the two apart, and what was cut may have
//! been acknowledged: entries that count for a quorum, or a vote. So the cut is remembered over restarts, per group.
//!
//! Where something does prove it, entries that had been acknowledged are gone for certain, and only whose they were is
//! not. Such groups are in a second list too: they have *forgotten*. Those that can have lost no more than a vote there
//! are in a third instead: a replica without others goes on after that.
//!
//! ```text
//! UNCONFIRMED       magic "UNDBUNCF" | version u32 = 1 | count u32 | count * { shard u64, replica u64 } | crc32c u32
//! FORGOTTEN         the same
//! FORGOTTEN_VOTES   the same
//! ```
//! A file is written before the tail is cut and deleted when its last group is confirmed. One that cannot be read
//! names every group. A person may delete the last two, to go on with what is left.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use undb_types::{GroupId, ReplicaId, ShardId};
use undb_vfs::{Fs, read_file, write_file_atomic};

use crate::format::Reader;

const UNCONFIRMED: &str = "UNCONFIRMED";
const FORGOTTEN: &str = "FORGOTTEN";
const FORGOTTEN_VOTES: &str = "FORGOTTEN_VOTES";
const MAGIC: &[u8; 8] = b"UNDBUNCF";
const VERSION: u32 = 1;

/// The groups that a leader has to confirm.
#[derive(Debug)]
pub(crate) struct Unconfirmed {
    all: GroupList,
    forgotten: GroupList,
    forgotten_votes: GroupList,
}

/// A file with groups, and how many it names.
#[derive(Debug)]
struct GroupList {
    file: &'static str,
    groups: BTreeSet<GroupId>,
    in_file: usize,
}

impl Unconfirmed {
    /// What an earlier run left; `known` are the groups that the log has.
    pub fn read(fs: &dyn Fs, dir: &Path, known: &BTreeSet<GroupId>) -> io::Result<Self> {
        let mut all = GroupList::read(fs, dir, UNCONFIRMED, known)?;
        let mut forgotten_votes = GroupList::read(fs, dir, FORGOTTEN_VOTES, known)?;
        all.groups.retain(|group| known.contains(group));
        forgotten_votes.groups.retain(|group| known.contains(group));
        // A group that the log does not know can have forgotten everything that it wrote.
        Ok(Self { all, forgotten: GroupList::read(fs, dir, FORGOTTEN, known)?, forgotten_votes })
    }

    /// Adds groups, durably. `forgotten` are some of them.
    pub fn add(
        &mut self,
        fs: &dyn Fs,
        dir: &Path,
        groups: &BTreeSet<GroupId>,
        forgotten: &BTreeSet<GroupId>,
    ) -> io::Result<()> {
        self.all.add(fs, dir, groups)?;
        self.forgotten.add(fs, dir, forgotten)
    }

    /// Adds groups to the second list, durably.
    pub fn add_forgotten(&mut self, fs: &dyn Fs, dir: &Path, groups: &BTreeSet<GroupId>) -> io::Result<()> {
        self.forgotten.add(fs, dir, groups)
    }

    /// Adds groups to the third list, durably.
    pub fn add_forgotten_votes(
        &mut self,
        fs: &dyn Fs,
        dir: &Path,
        groups: &BTreeSet<GroupId>,
    ) -> io::Result<()> {
        self.forgotten_votes.add(fs, dir, groups)
    }

    pub fn contains(&self, group: GroupId) -> bool {
        self.all.groups.contains(&group) || self.has_forgotten_vote(group)
    }

    pub fn has_forgotten_vote(&self, group: GroupId) -> bool {
        self.forgotten_votes.groups.contains(&group) || self.has_forgotten(group)
    }

    pub fn has_forgotten(&self, group: GroupId) -> bool {
        self.forgotten.groups.contains(&group)
    }

    /// Forgets a group. The file follows when half of what it names is out of date: a thousand groups cost ten
    /// writes, and after a crash some are confirmed once more.
    pub fn remove(&mut self, fs: &dyn Fs, dir: &Path, group: GroupId) {
        // At once: should its other replicas go, nobody is left to confirm it once more.
        self.forgotten.remove(fs, dir, group, 0);
        self.forgotten_votes.remove(fs, dir, group, 0);
        self.all.remove(fs, dir, group, self.all.in_file.saturating_sub(1) / 2);
    }
}

impl GroupList {
    fn read(fs: &dyn Fs, dir: &Path, file: &'static str, known: &BTreeSet<GroupId>) -> io::Result<Self> {
        let path = dir.join(file);
        if !fs.exists(&path)? {
            return Ok(Self { file, groups: BTreeSet::new(), in_file: 0 });
        }
        let groups = decode(&read_file(fs, &path)?).unwrap_or_else(|| known.clone());
        Ok(Self { file, in_file: groups.len(), groups })
    }

    fn add(&mut self, fs: &dyn Fs, dir: &Path, groups: &BTreeSet<GroupId>) -> io::Result<()> {
        self.groups.extend(groups);
        self.write(fs, dir)
    }

    /// The file may go on to name `stale_max` groups too many.
    fn remove(&mut self, fs: &dyn Fs, dir: &Path, group: GroupId, stale_max: usize) {
        if !self.groups.remove(&group) || self.in_file.saturating_sub(self.groups.len()) <= stale_max {
            return;
        }
        if let Err(error) = self.write(fs, dir) {
            let file = self.file;
            tracing::warn!(file, %error, "failed to write the list of unconfirmed groups; they are \
                                          confirmed again after a restart");
        }
    }

    fn write(&mut self, fs: &dyn Fs, dir: &Path) -> io::Result<()> {
        let path = dir.join(self.file);
        match self.groups.is_empty() {
            false => write_file_atomic(fs, &path, &encode(&self.groups))?,
            true if fs.exists(&path)? => {
                fs.remove_file(&path)?;
                fs.sync_dir(dir)?;
            }
            true => {}
        }
        self.in_file = self.groups.len();
        Ok(())
    }
}

fn encode(groups: &BTreeSet<GroupId>) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    out.extend_from_slice(&VERSION.to_le_bytes());
    out.extend_from_slice(&(groups.len() as u32).to_le_bytes());
    for group in groups {
        out.extend_from_slice(&group.shard.0.to_le_bytes());
        out.extend_from_slice(&group.replica.0.to_le_bytes());
    }
    let crc = crc32c::crc32c(&out);
    out.extend_from_slice(&crc.to_le_bytes());
    out
}

fn decode(bytes: &[u8]) -> Option<BTreeSet<GroupId>> {
    let (body, crc) = bytes.split_last_chunk::<4>()?;
    let mut reader = Reader(body.strip_prefix(MAGIC)?);
    if crc32c::crc32c(body) != u32::from_le_bytes(*crc) || reader.u32("version").ok()? > VERSION {
        return None;
    }
    let mut groups = BTreeSet::new();
    for _ in 0..reader.u32("count").ok()? {
        let shard = ShardId(reader.u64("shard").ok()?);
        groups.insert(GroupId { shard, replica: ReplicaId(reader.u64("replica").ok()?) });
    }
    reader.is_empty().then_some(groups)
}

#[cfg(test)]
mod tests {
    use super::*;
    use undb_vfs::OsFs;

    fn groups(count: u64) -> BTreeSet<GroupId> {
        (1..=count).map(|n| GroupId { shard: ShardId(n), replica: ReplicaId(n << 40) }).collect()
    }

    #[test]
    fn the_list_is_as_it_was() {
        let golden = include_bytes!("../tests/golden/unconfirmed-v1.bin");
        assert_eq!(encode(&groups(2)), golden);
        assert_eq!(decode(golden), Some(groups(2)));
    }

    #[test]
    fn a_list_that_cannot_be_read_names_every_group() {
        let dir = tempfile::tempdir().expect("dir");
        let (fs, all) = (OsFs::default(), groups(3));
        let good = encode(&groups(2));
        let read = || Unconfirmed::read(&fs, dir.path(), &all).expect("read").forgotten.groups;
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 1;
            for bytes in [&bad[..], &good[..at]] {
                std::fs::write(dir.path().join(FORGOTTEN), bytes).expect("write");
                assert_eq!(read(), all, "byte {at}");
            }
        }
        std::fs::write(dir.path().join(FORGOTTEN), &good).expect("write");
        assert_eq!(read(), groups(2));
    }

    #[test]
    fn confirming_many_groups_writes_the_list_a_few_times_and_then_deletes_it() {
        let dir = tempfile::tempdir().expect("dir");
        let (fs, all) = (undb_vfs::SimFs::new(dir.path()), groups(1000));
        let mut unconfirmed = Unconfirmed::read(&fs, dir.path(), &all).expect("nothing yet");
        unconfirmed.add(&fs, dir.path(), &all, &BTreeSet::new()).expect("write");
        let before = fs.ops();
        all.iter().for_each(|group| unconfirmed.remove(&fs, dir.path(), *group));
        assert!(fs.ops() - before < 60, "{}", fs.ops() - before);
        assert!(!dir.path().join(UNCONFIRMED).exists());
    }

    #[test]
    fn a_group_that_was_confirmed_has_forgotten_nothing_after_a_restart() {
        let dir = tempfile::tempdir().expect("dir");
        let (fs, all) = (OsFs::default(), groups(9));
        let mut unconfirmed = Unconfirmed::read(&fs, dir.path(), &all).expect("nothing yet");
        unconfirmed.add(&fs, dir.path(), &all, &all).expect("write");
        let first = *all.first().expect("a group");
        unconfirmed.remove(&fs, dir.path(), first);
        let read = Unconfirmed::read(&fs, dir.path(), &all).expect("read");
        assert!(!read.has_forgotten(first) && read.forgotten.groups.len() == 8);
    }
}
