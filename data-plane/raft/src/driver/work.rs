//! What a driver runs.

use async_task::Runnable;
use std::panic::{AssertUnwindSafe, catch_unwind};

pub(super) enum Work {
    /// One poll of a task.
    Task(Runnable),
    /// A function that runs once. It is cheaper than a task, because it has no waker and is not registered.
    Job(Box<dyn FnOnce() + Send>),
}

impl Work {
    /// Never unwinds.
    pub fn run(self) {
        match self {
            Self::Task(task) => {
                task.run();
            }
            Self::Job(job) => drop(catch_unwind(AssertUnwindSafe(job))),
        }
    }
}
