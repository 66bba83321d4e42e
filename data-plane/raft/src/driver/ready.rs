//! The tasks that are ready to run, by shard.

use super::work::Work;
use foldhash::HashMap;
use smallvec::SmallVec;
use std::collections::VecDeque;
use undb_types::ShardId;

/// There is room for the usual tasks of a leader: one for its own sync, and one for each follower's answer.
pub(super) type Tasks = SmallVec<Work, 3>;

/// Shards take their turns in the order in which their first tasks became ready. The tasks of a shard keep their order.
#[derive(Default)]
pub(super) struct Ready {
    order: VecDeque<ShardId>,
    tasks: HashMap<ShardId, Tasks>,
}

impl Ready {
    /// Returns the number of shards that have tasks.
    pub fn len(&self) -> usize {
        self.order.len()
    }

    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    pub fn push(&mut self, shard: ShardId, task: Work) {
        self.tasks_of(shard).push(task);
    }

    /// Returns tasks that were taken but not run. They precede those that have become ready since.
    pub fn put_back(&mut self, shard: ShardId, tasks: impl IntoIterator<Item = Work>) {
        self.tasks_of(shard).splice(..0, tasks);
    }

    /// Takes all tasks of the shard that has waited longest.
    pub fn pop(&mut self) -> Option<(ShardId, Tasks)> {
        self.tasks.remove_entry(&self.order.pop_front()?)
    }

    fn tasks_of(&mut self, shard: ShardId) -> &mut Tasks {
        self.tasks.entry(shard).or_insert_with(|| {
            self.order.push_back(shard);
            Tasks::new()
        })
    }
}
