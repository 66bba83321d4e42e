//! The threads that run scripts, and the bridge between a script and its asynchronous caller.
//!
//! Threads start on demand and end with the pool. Each has one interpreter. A job holds its permit until its thread is idle
//! again, so there are never more threads than permits. The two sides take turns, so each channel holds at most one message.

use crate::interpreter::Interpreter;
use crate::{Error, Limits, Reply, Script};
use bytes::Bytes;
use parking_lot::Mutex;
use std::sync::atomic::AtomicUsize;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, timeout_at};

/// Enough for Lua's 200 nested C calls with the deepest document or pattern below them. Untouched pages cost nothing.
const STACK_BYTES: usize = 16 << 20;

/// A bounded set of threads with interpreters.
pub struct Pool {
    limits: Limits,
    permits: Arc<Semaphore>,
    /// The most recently used thread is last, because its interpreter has the hot scripts compiled.
    idle: Arc<IdleThreads>,
    memory_used: Arc<AtomicUsize>,
}

/// Limits how many threads of a pool one group of scripts uses, such as those of a table.
pub struct Quota(Arc<Semaphore>);

/// A script that is running. Dropping it stops the script.
pub struct Run {
    steps: mpsc::Receiver<Result<Step, Error>>,
    answers: SyncSender<Reply>,
    deadline: Instant,
    limits: Limits,
}

/// What a script does next.
#[derive(Debug, PartialEq)]
pub enum Step {
    /// It waits for [`Run::answer`] with the reply to a command.
    Call {
        /// The command's name and arguments; never empty.
        args: Vec<Bytes>,
        /// Whether the script asked for the types of RESP3.
        resp3: bool,
    },
    /// It has ended. The reply is an error if the script raised one.
    Done(Reply),
}

/// The script's end of the bridge.
pub(crate) struct Bridge {
    steps: mpsc::Sender<Result<Step, Error>>,
    answers: Receiver<Reply>,
}

/// `KEYS` and `ARGV`.
pub(crate) struct Input {
    pub keys: Vec<Bytes>,
    pub args: Vec<Bytes>,
}

type IdleThreads = Mutex<Vec<SyncSender<Job>>>;

struct Job {
    script: Arc<Script>,
    /// Without input, the script is only compiled.
    input: Option<Input>,
    bridge: Bridge,
    /// Of the quota and of the pool. A dropped run keeps both until its script has noticed and stopped.
    permits: [OwnedSemaphorePermit; 2],
    /// The thread's only sender, which it puts back into the idle list.
    thread: SyncSender<Job>,
}

impl Quota {
    /// Creates a quota of this many threads.
    pub fn new(threads: usize) -> Self {
        Self(Arc::new(Semaphore::new(threads)))
    }
}

impl Pool {
    /// Creates a pool without threads.
    pub fn new(limits: Limits) -> Self {
        let permits = Arc::new(Semaphore::new(limits.threads));
        Self { limits, permits, idle: Arc::default(), memory_used: Arc::default() }
    }

    /// Returns the limits of its scripts.
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Checks a script's syntax without running it.
    pub async fn compile(&self, quota: &Quota, script: Arc<Script>) -> Result<(), Error> {
        self.submit(quota, script, None).await?.step().await.map(drop)
    }

    /// Starts a script as soon as a thread is free.
    pub async fn start(
        &self,
        quota: &Quota,
        script: Arc<Script>,
        keys: Vec<Bytes>,
        args: Vec<Bytes>,
    ) -> Result<Run, Error> {
        self.submit(quota, script, Some(Input { keys, args })).await
    }

    async fn submit(&self, quota: &Quota, script: Arc<Script>, input: Option<Input>) -> Result<Run, Error> {
        let deadline = Instant::now() + self.limits.total_time;
        let permits = [acquire(&quota.0, deadline).await?, acquire(&self.permits, deadline).await?];
        let idle = self.idle.lock().pop();
        let thread = idle.map_or_else(|| self.spawn(), Ok)?;
        let (step_sender, steps) = mpsc::channel(1);
        let (answers, answer_receiver) = sync_channel(1);
        let bridge = Bridge { steps: step_sender, answers: answer_receiver };
        // If the thread has died, the job is dropped, and the run reports that.
        let _ = thread.try_send(Job { script, input, bridge, permits, thread: thread.clone() });
        Ok(Run { steps, answers, deadline, limits: self.limits })
    }

    fn spawn(&self) -> Result<SyncSender<Job>, Error> {
        let (sender, jobs) = sync_channel(1);
        let (limits, idle, memory_used) = (self.limits, Arc::downgrade(&self.idle), self.memory_used.clone());
        // Detached: the thread ends when its sender is dropped with the pool's idle list.
        std::thread::Builder::new()
            .name("undb-script".into())
            .stack_size(STACK_BYTES)
            .spawn(move || work(&jobs, limits, &idle, &memory_used))
            .map_err(|error| Error::Internal(format!("cannot start a thread: {error}")))?;
        Ok(sender)
    }
}

impl Run {
    /// Waits until the script calls a command or ends. This is cancel-safe.
    pub async fn step(&mut self) -> Result<Step, Error> {
        match timeout_at(self.deadline, self.steps.recv()).await {
            Ok(Some(Ok(Step::Call { .. }))) if Instant::now() >= self.deadline => {
                Err(Error::TotalTime(self.limits.total_time))
            }
            Ok(Some(step)) => step,
            Ok(None) => Err(Error::Internal("its thread has ended".into())),
            Err(_) => Err(Error::TotalTime(self.limits.total_time)),
        }
    }

    /// Gives the script the reply to the command of its last step.
    pub fn answer(&mut self, reply: Reply) {
        // If the script has ended, the next step says why.
        let _ = self.answers.try_send(reply);
    }
}

impl Bridge {
    /// Blocks until the caller has run the command.
    pub fn call(&self, args: Vec<Bytes>, resp3: bool) -> Result<Reply, Error> {
        self.steps.blocking_send(Ok(Step::Call { args, resp3 })).map_err(|_| Error::Cancelled)?;
        self.answers.recv().map_err(|_| Error::Cancelled)
    }

    pub fn is_closed(&self) -> bool {
        self.steps.is_closed()
    }
}

async fn acquire(permits: &Arc<Semaphore>, deadline: Instant) -> Result<OwnedSemaphorePermit, Error> {
    let permit = timeout_at(deadline, permits.clone().acquire_owned()).await;
    permit.ok().and_then(Result::ok).ok_or(Error::Busy)
}

fn work(jobs: &Receiver<Job>, limits: Limits, idle: &Weak<IdleThreads>, memory_used: &Arc<AtomicUsize>) {
    let mut kept = None;
    while let Ok(Job { script, input, bridge, permits, thread }) = jobs.recv() {
        let steps = bridge.steps.clone();
        let interpreter = kept.take().map_or_else(|| Interpreter::new(limits, memory_used.clone()), Ok);
        let outcome = interpreter.and_then(|mut interpreter: Interpreter| {
            let outcome = interpreter.run(&script, input, bridge);
            kept = interpreter.into_reusable();
            outcome
        });
        // The thread is idle before the caller learns the outcome, so that the caller's next script finds it.
        if let Some(idle) = idle.upgrade() {
            idle.lock().push(thread);
        }
        drop(permits);
        let _ = steps.blocking_send(outcome.map(Step::Done));
    }
}
