//! One sync for all writers that wait, for engines that do not share syncs by themselves.
//!
//! A writer that finds nobody at work commits for all that wait, itself included. Those that come meanwhile wait, and
//! share the next commit.

use crate::Result;
use bytes::Bytes;
use parking_lot::{Condvar, Mutex};

/// A key and its value.
pub type Record = (Bytes, Bytes);

/// The writers of one engine.
#[derive(Default)]
pub struct GroupCommit {
    queue: Mutex<Queue>,
    ended: Condvar,
}

#[derive(Default)]
struct Queue {
    /// In the order in which they came; a key may be there more than once.
    waiting: Vec<Record>,
    /// Records that ever came, and those of them that are committed.
    came: u64,
    committed: u64,
    is_committing: bool,
    /// After it nobody knows what is on the disk.
    failed: Option<String>,
}

impl GroupCommit {
    /// Answers when `commit`, this writer's or another's, has made the record durable.
    pub fn write(&self, record: Record, commit: impl Fn(Vec<Record>) -> Result<()>) -> Result<()> {
        let mut queue = self.queue.lock();
        queue.waiting.push(record);
        queue.came += 1;
        let ticket = queue.came;
        while queue.committed < ticket {
            if let Some(why) = &queue.failed {
                return Err(why.clone().into());
            }
            if queue.is_committing {
                self.ended.wait(&mut queue);
                continue;
            }
            queue.is_committing = true;
            let (records, last) = (std::mem::take(&mut queue.waiting), queue.came);
            drop(queue);
            let result = commit(records);
            queue = self.queue.lock();
            queue.is_committing = false;
            match result {
                Ok(()) => queue.committed = last,
                Err(error) => queue.failed = Some(error.to_string()),
            }
            self.ended.notify_all();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicUsize, Ordering};

    fn record(n: usize) -> Record {
        (n.to_string().into(), Bytes::new())
    }

    #[test]
    fn writers_that_wait_share_the_next_commit() {
        const WRITERS: usize = 8;
        let (group, commits, written) = (GroupCommit::default(), AtomicUsize::new(0), AtomicUsize::new(0));
        let all_wait = || group.queue.lock().waiting.len() == WRITERS - 1;
        let commit = |records: Vec<Record>| -> Result<()> {
            // The first commit lasts until everybody else has come.
            if commits.fetch_add(1, Ordering::SeqCst) == 0 {
                while !all_wait() {
                    std::thread::yield_now();
                }
            }
            written.fetch_add(records.len(), Ordering::SeqCst);
            Ok(())
        };
        let begin = Barrier::new(WRITERS);
        std::thread::scope(|scope| {
            for n in 0..WRITERS {
                let (group, commit, begin) = (&group, &commit, &begin);
                scope.spawn(move || {
                    if n > 0 {
                        begin.wait();
                    }
                    group.write(record(n), commit).expect("committed");
                });
            }
            while !group.queue.lock().is_committing {
                std::thread::yield_now();
            }
            begin.wait();
        });
        assert_eq!((commits.into_inner(), written.into_inner()), (2, WRITERS));
    }

    #[test]
    fn after_a_commit_that_failed_nothing_is_acknowledged() {
        let group = GroupCommit::default();
        assert!(group.write(record(1), |_| Err("no space".into())).is_err());
        let error = group.write(record(2), |_| Ok(())).expect_err("unknown state").to_string();
        assert_eq!(error, "no space");
    }
}
