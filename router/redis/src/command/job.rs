//! Runs commands as optimistic transactions, several of them in one commit if they wait for the same keys.
//!
//! Jobs of one table and user that are likely to conflict share a *lane* (`lane.rs`). While one group of a lane commits, the next jobs
//! queue up. They then run one after the other in a single transaction, so a hot key costs one replicated write for many
//! commands. Lanes only save conflicts: each commit is conditional on what it has read. `contender` handles those that remain.

mod lane;
mod merge;

pub use lane::Lanes;

use super::contender::{Contender, PATIENCE};
use super::transaction::same_slot;
use super::{Context, Outcome};
use crate::Failure;
use crate::layout::slot;
use crate::resp::Reply;
use crate::staged::{Committed, PageSource, Staged, Watched, is_refusal};
use bytes::Bytes;
use futures::future::BoxFuture;
use lane::Route;
use std::sync::Arc;
use tokio::time::Instant;
use undb_runtime::trace::{self, TraceContext};
use undb_sdk::{ErrorCode, Mutation, SiteSession, merged_writes};
use undb_types::KeyRange;

const GROUP_LEN_MAX: usize = 128;
/// After this many conflicts, a commit checks only the existence of the keys that were probed.
const CONFLICTS_BEFORE_RELAXING: u32 = 2;
/// A change of a score replaces up to three leaves. A group reads such pages at once, because its jobs run one after the other.
const READ_AHEAD_PAGES_PER_JOB: usize = 4;

/// Does the work of a job inside a transaction. It may be called again, so it must have no other effect.
pub type Work = Box<dyn Fn(Context) -> BoxFuture<'static, Outcome> + Send + Sync>;

/// A command, or several, that must happen at one moment.
pub struct Job {
    cx: Context,
    /// The keys that it names, each with whether it probably needs the value.
    keys: Vec<(Bytes, bool)>,
    /// What it adds, if it is an increment.
    amount: i64,
    /// What it writes, if it is a pipeline's plain puts.
    puts: Vec<Mutation>,
    work: Work,
    created: Instant,
    /// The session of its connection, for when it runs in the task of a group.
    sites: SiteSession,
    /// The trace of its command. A group's requests appear in the first trace among its jobs.
    trace: Option<TraceContext>,
}

impl Job {
    /// Creates a job. In an active-active table it runs at the primary site.
    pub fn new(cx: Context, keys: Vec<(Bytes, bool)>, work: Work) -> Self {
        Self::at_any_site(cx.at_primary_if(true), keys, work)
    }

    /// Creates a job that runs at the site of its context.
    pub fn at_any_site(cx: Context, keys: Vec<(Bytes, bool)>, work: Work) -> Self {
        Self {
            cx,
            keys,
            amount: 0,
            puts: Vec::new(),
            work,
            created: Instant::now(),
            sites: SiteSession::current(),
            trace: trace::current(),
        }
    }

    fn names(&self) -> Vec<Bytes> {
        self.keys.iter().map(|(key, _)| key.clone()).collect()
    }

    /// Returns a copy of the first key that does not keep the connection's input in memory.
    fn first_key(&self) -> Bytes {
        self.keys.first().map(|(key, _)| Bytes::copy_from_slice(key)).unwrap_or_default()
    }

    /// Runs the job in the lane of its hash tag.
    pub async fn run(self) -> Outcome {
        let names = self.names();
        match names.first().filter(|_| same_slot(&names)) {
            Some(first) => self.run_in(Route::Named(Bytes::copy_from_slice(slot(first)))).await,
            None => self.run_in(Route::Mixed).await,
        }
    }

    /// Runs a job on one string in the lane of that key, or inside its context's transaction if there is one.
    pub async fn run_on_key(self) -> Outcome {
        if self.cx.is_staged() {
            return (self.work)(self.cx.clone()).await;
        }
        let route = Route::Named(self.first_key());
        self.run_in(route).await
    }

    /// Runs a job that overwrites its key without reading it. Its work runs outside a transaction, or not at all if a later
    /// put of the key has arrived.
    pub async fn run_as_put(self) -> Outcome {
        let route = Route::Puts(self.first_key());
        self.run_in(route).await
    }

    /// Has the store add to the job's key. The job's work does the same in a transaction, for a value with a content type.
    pub async fn run_as_increment(self, amount: i64) -> Outcome {
        let route = Route::Increments(self.first_key(), amount < 0);
        Self { amount, ..self }.run_in(route).await
    }

    /// Writes plain puts of several shards, in one transaction with those of other connections.
    pub async fn put_across_shards(cx: Context, puts: Vec<Mutation>) -> Outcome {
        let work: Work = Box::new(|_| Box::pin(std::future::ready(Err(Failure::INTERRUPTED))));
        Self { puts, ..Self::new(cx, Vec::new(), work) }.run_in(Route::Pipelines).await
    }

    /// Runs a job that only reads, without waiting for others.
    pub async fn read(self) -> Outcome {
        only(run_all(&[self], &Arc::default(), &mut Contender::reader(), u32::MAX).await)
    }

    /// Makes one attempt. Returns `None` if it has lost a conflict.
    pub async fn try_once(self) -> Option<Outcome> {
        let source = PageSource::new(&self.cx);
        match attempt(&[self], &Arc::default(), &source, &Contender::writer()).await {
            Attempt::Answered(outcomes) | Attempt::Unreadable(outcomes) => Some(only(outcomes)),
            Attempt::Conflict(..) | Attempt::Fewer(_) => None,
        }
    }

    /// Runs the job in a transaction that no other job shares.
    pub async fn run_alone(self) -> Outcome {
        self.run_watching(Arc::default()).await
    }

    /// Runs the job unless a watched record has changed, in which case the reply is a null array.
    pub async fn run_watching(self, watched: Arc<Watched>) -> Outcome {
        only(run_all(&[self], &watched, &mut Contender::writer(), u32::MAX).await)
    }
}

fn only(mut outcomes: Vec<Outcome>) -> Outcome {
    outcomes.pop().unwrap_or(Err(Failure::INTERRUPTED))
}

/// How one transaction over some jobs has ended.
enum Attempt {
    Answered(Vec<Outcome>),
    /// Nothing has happened, because the keys of one job could not be read. Each job has that failure.
    Unreadable(Vec<Outcome>),
    /// Nothing has happened, because another write came between. These are the keys and the ranges that the jobs used.
    Conflict(Vec<Bytes>, Vec<KeyRange>),
    /// Nothing has happened. The next attempt should take this many jobs.
    Fewer(usize),
}

/// Like `run_all` for jobs that write. It is boxed, so that a plain put does not carry a transaction's state around.
fn write_all(jobs: &[Job]) -> BoxFuture<'_, Vec<Outcome>> {
    Box::pin(async move { run_all(jobs, &Arc::default(), &mut Contender::writer(), u32::MAX).await })
}

/// Runs jobs in their order, in as few transactions as possible, and returns an outcome for each. If one transaction loses
/// `conflicts_max` conflicts, or a group with such a limit meets an unavailable shard, its jobs and all later ones have no effect and no outcome.
async fn run_all(
    jobs: &[Job],
    watched: &Arc<Watched>,
    contender: &mut Contender,
    conflicts_max: u32,
) -> Vec<Outcome> {
    let mut outcomes = Vec::with_capacity(jobs.len());
    let Some(first) = jobs.first() else { return outcomes };
    let (mut source, mut at_once) = (PageSource::new(&first.cx), jobs.len());
    while let Some(next) = jobs.get(outcomes.len()) {
        let mut attempt = if jobs.len() > 1 && next.created.elapsed() > PATIENCE {
            Attempt::Answered(vec![Err(Failure::CONTENDED)])
        } else {
            let group = &jobs[outcomes.len()..jobs.len().min(outcomes.len() + at_once)];
            attempt(group, watched, &source, contender).await
        };
        if let Attempt::Unreadable(failed) = &attempt
            && let Some(Err(failure)) = failed.first()
            && contender.note_unreadable(failure)
        {
            attempt = Attempt::Conflict(Vec::new(), Vec::new());
        }
        match attempt {
            Attempt::Unreadable(failed) if failed.len() > 1 && conflicts_max != u32::MAX => break,
            Attempt::Answered(answered) | Attempt::Unreadable(answered) => {
                at_once = 2 * at_once.max(answered.len()).min(GROUP_LEN_MAX);
                contender.restart();
                outcomes.extend(answered);
                if outcomes.len() < jobs.len() {
                    source = PageSource::new(&first.cx);
                }
            }
            Attempt::Fewer(count) => at_once = count,
            Attempt::Conflict(..) if contender.conflicts() + 1 >= conflicts_max => break,
            Attempt::Conflict(mut used, listed) => {
                // The attempt may have ended before it came to all its keys.
                if contender.pins_keys() {
                    used.extend(next.names());
                }
                contender.note_listed(listed);
                if let Err(failure) = contender.lost(&first.cx, &used).await {
                    outcomes.push(Err(failure));
                }
                if contender.covers_shards() {
                    source = PageSource::new(&contender.context(&first.cx));
                }
            }
        }
    }
    outcomes
}

/// Reads in few requests what the jobs would otherwise read one after the other.
async fn prefetch(jobs: &[Job], staged: &Arc<Staged>, only_reads: bool) {
    match jobs {
        [job] => staged.prefetch(&job.keys, only_reads).await,
        _ => {
            staged
                .prefetch(&jobs.iter().flat_map(|job| job.keys.clone()).collect::<Vec<_>>(), only_reads)
                .await
        }
    }
}

async fn attempt(
    jobs: &[Job],
    watched: &Arc<Watched>,
    source: &Arc<PageSource>,
    contender: &Contender,
) -> Attempt {
    let cx = &*contender.context(&jobs[0].cx);
    let staged = cx.begin(watched.clone(), source.clone());
    if contender.conflicts() >= CONFLICTS_BEFORE_RELAXING {
        staged.relax_probed_keys();
    }
    staged.allow_read_ahead((jobs.len() - 1) * READ_AHEAD_PAGES_PER_JOB);
    prefetch(jobs, &staged, contender.only_reads()).await;
    stage_and_commit(cx, jobs, staged, contender.pins_keys()).await
}

async fn stage_and_commit(cx: &Context, jobs: &[Job], staged: Arc<Staged>, may_pin: bool) -> Attempt {
    if let Some(failure) = staged.failure().filter(|failure| !is_refusal(failure)) {
        return Attempt::Unreadable(vec![Err(failure); jobs.len()]);
    }
    let conflict = || Attempt::Conflict(staged.hash_keys(), staged.checked_ranges());
    let mut wakers = Vec::new();
    let (mut outcomes, mut writers) = (Vec::with_capacity(jobs.len()), 0);
    for job in jobs {
        let (before, wakes_before) = (staged.writes(), staged.wakes());
        let outcome = (job.work)(job.cx.inside(&staged)).await;
        writers += usize::from(staged.writes() != before);
        wakers.extend((staged.wakes() != wakes_before).then_some(&job.cx.bus));
        // Half of a job must never be committed.
        outcomes.push(
            outcome.map_err(|failure| if staged.writes() == before { failure } else { staged.fail(failure) }),
        );
        // A refusal may be the fault of one job, or of their number.
        match staged.failure() {
            _ if staged.is_torn() => return conflict(),
            Some(failure) if !is_refusal(&failure) || staged.has_left_snapshot() => {
                return Attempt::Unreadable(vec![Err(failure); jobs.len()]);
            }
            Some(_) if outcomes.len() > 1 => return Attempt::Fewer(outcomes.len() - 1),
            Some(failure) => {
                // Reads of different moments may have caused a failure that no state of the table would cause.
                if failure != Failure::SCRIPT_KILLED && Box::pin(staged.is_outdated()).await {
                    return conflict();
                }
                return Attempt::Answered(vec![Err(failure)]);
            }
            None => {}
        }
    }
    // Otherwise any write to the table could make the other jobs lose.
    if jobs.len() > 1 && staged.must_check_listings() {
        return Attempt::Fewer(jobs.len() / 2);
    }
    let committed = async {
        let (committed, handover) = cx.commit(&staged).await?;
        if let Some(handover) = handover {
            wakers.iter().for_each(|bus| bus.add_handover(handover.clone()));
        }
        Ok::<_, Failure>(committed)
    };
    match merged_writes(writers > 1, committed).await {
        Ok(Committed::Done) => Attempt::Answered(outcomes),
        Ok(Committed::Lost) => Attempt::Answered(vec![Ok(Reply::NullArray)]),
        Ok(Committed::Again) => conflict(),
        // It has read more records than can be checked.
        Err(Failure(_, ErrorCode::TooLarge, _)) if may_pin => conflict(),
        Err(failure) if jobs.len() > 1 && is_refusal(&failure) => Attempt::Fewer(jobs.len() / 2),
        Err(failure) => Attempt::Answered(vec![Err(failure); jobs.len()]),
    }
}

impl Context {
    /// Returns a job on one key whose work needs the key's value.
    pub fn job<F>(&self, key: &Bytes, work: impl Fn(Context) -> F + Send + Sync + 'static) -> Job
    where
        F: Future<Output = Outcome> + Send + 'static,
    {
        Job::new(self.clone(), vec![(key.clone(), true)], Box::new(move |cx| Box::pin(work(cx))))
    }
}
