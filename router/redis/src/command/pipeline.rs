//! Runs the commands of one connection in their order, with as few requests as their kinds allow.
//!
//! Independent Raft groups cannot order two requests that are in flight together. A pipeline therefore advances in *steps*. The
//! commands of a step take effect at one moment, which implies their order, and the next step begins after it has ended.
//!
//! | Commands of a step | Requests |
//! |---|---|
//! | `GET`s | One read for each shard, which also proves that the values are of one moment (`reads.rs`). |
//! | Plain `SET`s | One write or transaction that reads nothing (`puts.rs`). |
//! | Any others | One optimistic transaction, as for `EXEC` (`mixed.rs`). |
//!
//! A step that fails without effect is repeated with fewer commands, down to one, so each command gets the reply that it would get
//! alone. The commands of an unavailable shard fail, and the others continue (`troubles.rs`). Only a commit with an unknown outcome
//! fails all commands of its step.

mod mixed;
mod puts;
mod reads;
mod troubles;

pub use troubles::Troubles;

use super::{Command, Context, Exec, Flag, Mode};
use crate::Failure;
use crate::resp::{Args, Reply};
use crate::room::Room;
use crate::staged::is_refusal;
use bytes::Bytes;
use futures::future::{Either, join_all};
use std::sync::Arc;
use undb_sdk::{Consistency, ErrorCode};
use undb_types::BATCH_LEN_MAX;

/// The replies of one step are always kept up to this size.
const ALWAYS_KEPT_BYTES: usize = 64 << 10;
/// Up to this many runs of one class, or of one shard, are cheaper one after the other than as a transaction.
const RUNS_MAX: usize = 3;

/// A command on the selected table.
pub enum Call {
    /// A command with its words.
    Command(&'static Command, Args),
    /// EXEC, with the commands that it runs.
    Exec(Exec),
}

/// What a connection allows its next step.
#[derive(Clone)]
pub struct Terms {
    /// The consistency that READONLY has chosen.
    pub stale: Option<Consistency>,
    /// Stale reads of several keys must have all or nothing of each transaction.
    pub wants_whole: bool,
    /// The step ends early once its replies have this size.
    pub reply_bytes_max: usize,
    /// The probable size of one reply.
    pub reply_bytes: usize,
    /// The memory for the replies of all connections.
    pub room: Arc<Room>,
}

/// What a step has done.
#[derive(Default)]
pub struct Progress {
    /// The replies by the positions of their commands. The first command has one. A command that follows one without a reply has
    /// failed without effect, or has no reply either.
    pub replies: Vec<Option<Reply>>,
    /// A larger step was refused.
    pub was_refused: bool,
    /// The next command's reply did not fit, so it should run after the client has read the earlier ones.
    pub is_crowded: bool,
}

/// How a command may share a step.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Class {
    Get,
    /// A write that depends on nothing.
    Put,
    /// A read whose order among its neighbours is not promised, because it may be stale.
    Unordered,
    /// The relay keeps the order of messages that are in flight together.
    Publish,
    /// It works inside a transaction.
    Other,
    Alone,
}

/// The replies of the first commands of a step.
struct Replies {
    replies: Vec<Reply>,
    is_crowded: bool,
}

/// Why a step has had no effect, or may have had one.
struct Setback {
    failure: Failure,
    /// The position of the command at which it has failed, if that is known.
    culprit: Option<usize>,
}

impl From<Failure> for Setback {
    fn from(failure: Failure) -> Self {
        Self { failure, culprit: None }
    }
}

impl From<Vec<Reply>> for Replies {
    fn from(replies: Vec<Reply>) -> Self {
        Self { replies, is_crowded: false }
    }
}

impl Terms {
    fn is_stale(&self) -> bool {
        self.stale.is_some_and(|consistency| consistency != Consistency::Linearizable)
    }

    /// Returns true if a step may keep `reply`, with which its replies have `bytes` in all.
    fn may_keep(&self, reply: &Reply, bytes: usize) -> bool {
        // The memory that a read has lacked may have been held by its neighbours.
        !matches!(reply, Reply::Error(text) if text.starts_with("OOM "))
            && (bytes <= ALWAYS_KEPT_BYTES
                || (bytes <= self.reply_bytes_max && self.room.check(bytes).is_ok()))
    }
}

impl Call {
    /// Returns the name of the command.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Command(command, _) => command.name,
            Self::Exec(_) => "exec",
        }
    }

    /// Returns true if its reply may report something that has happened, and so must not be dropped.
    pub fn may_have_effect(&self) -> bool {
        match self {
            Self::Command(command, _) => command.may_have_effect(),
            Self::Exec(exec) => exec.may_have_effect(),
        }
    }

    fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let (own, queued) = match self {
            Self::Command(command, args) => (Some(command.keys_of(args)), None),
            Self::Exec(exec) => {
                (None, Some(exec.commands().flat_map(|(command, args)| command.keys_of(args))))
            }
        };
        own.into_iter().flatten().chain(queued.into_iter().flatten())
    }

    fn class(&self, terms: &Terms, is_secondary: bool, now_ms: u64) -> Class {
        let (command, args) = match self {
            Self::Exec(exec) => return if exec.is_watching() { Class::Alone } else { Class::Other },
            Self::Command(command, args) => (command, args),
        };
        match command.name {
            "get" => Class::Get,
            "publish" | "spublish" => Class::Publish,
            _ if args.len() > BATCH_LEN_MAX && self.keys().nth(BATCH_LEN_MAX / 2).is_some() => Class::Alone,
            _ if puts::is_plain(command, args, now_ms) => Class::Put,
            _ if terms.is_stale() && command.has(Flag::Stale) => Class::Unordered,
            // A transaction needs the primary site, which these commands do not.
            _ if is_secondary && !command.depends_on_reads() => {
                if command.writes() {
                    Class::Alone
                } else {
                    Class::Unordered
                }
            }
            _ if command.keys.0 == 0 && command.mode == Mode::Reads => Class::Alone,
            _ => Class::Other,
        }
    }

    /// Runs the command, inside the context's transaction if it has one.
    fn call(&self, cx: Context) -> impl Future<Output = super::Outcome> + use<> {
        match self {
            Self::Command(command, args) => Either::Left(command.call(cx, args.clone())),
            Self::Exec(exec) => Either::Right(Box::pin(exec.clone().run(cx))),
        }
    }

    /// Runs the command as if it had no neighbours.
    async fn run_alone(&self, mut cx: Context, terms: &Terms) -> Reply {
        if let Self::Command(command, _) = self {
            let stale = terms.stale.filter(|_| command.has(Flag::Stale));
            cx.wants_whole = stale.is_some() && terms.wants_whole;
            cx = cx.reading(stale).at_primary_if(command.depends_on_reads());
        }
        self.call(cx).await.unwrap_or_else(|failure| Reply::Error(failure.0))
    }
}

/// Returns the class of the next step, and how many of the commands it takes.
fn choose(cx: &Context, calls: &[&Arc<Call>], terms: &Terms) -> (Class, usize) {
    let (is_secondary, now_ms) = (cx.is_at_secondary_site(), cx.now_ms());
    let mut classes = calls.iter().map(|call| call.class(terms, is_secondary, now_ms));
    let first = classes.next().unwrap_or(Class::Alone);
    let may_mix = |class| match class {
        Class::Other => true,
        Class::Get => !is_secondary && !terms.is_stale(),
        Class::Put | Class::Publish => !is_secondary,
        Class::Unordered | Class::Alone => false,
    };
    let (mut last, mut runs, mut first_len, mut len) = (first, 1, 1, 1);
    for class in classes.take_while(|_| first != Class::Alone) {
        if class != last && !(may_mix(class) && may_mix(last)) {
            break;
        }
        runs += usize::from(std::mem::replace(&mut last, class) != class);
        (first_len, len) = (first_len + usize::from(runs == 1), len + 1);
    }
    if runs > RUNS_MAX { (Class::Other, len) } else { (first, first_len) }
}

/// Returns how many of the first commands have at most as many keys as one batch.
fn within_batch(calls: &[&Arc<Call>]) -> usize {
    let mut keys = 0;
    let fits = |call: &&&Arc<Call>| {
        keys += call.keys().count();
        keys <= BATCH_LEN_MAX
    };
    calls.iter().take_while(fits).count().max(1)
}

async fn attempt(
    cx: &Context,
    class: Class,
    calls: &[&Arc<Call>],
    terms: &Terms,
) -> Result<Replies, Setback> {
    let apart = |len: usize| {
        join_all(calls[..len].iter().map(|call| call.run_alone(cx.clone(), terms)).collect::<Vec<_>>())
    };
    let expected =
        (terms.reply_bytes_max / terms.reply_bytes.max(1)).clamp(1, reads::LEN_MAX).min(calls.len());
    match class {
        Class::Get if expected > 1 => {
            Ok(reads::keep_fitting(reads::gets(cx, &calls[..expected], terms).await, terms))
        }
        Class::Unordered => Ok(reads::keep_fitting(apart(expected).await, terms)),
        Class::Publish => Ok(apart(calls.len()).await.into()),
        Class::Put if calls.len() > 1 => Ok(puts::write(cx, calls).await?.into()),
        Class::Other if calls.len() > 1 => mixed::transact(cx, calls, terms).await,
        _ => Ok(apart(1).await.into()),
    }
}

/// Runs one step, which has the first of the commands and as many of the next as can share it.
pub async fn step(cx: Context, calls: &[Arc<Call>], terms: &Terms) -> Progress {
    match calls {
        [only] => Progress { replies: vec![Some(only.run_alone(cx, terms).await)], ..Progress::default() },
        // Boxed, so that a single command does not carry a transaction's state around.
        _ => Box::pin(shared_step(cx, calls, terms)).await,
    }
}

async fn shared_step(cx: Context, calls: &[Arc<Call>], terms: &Terms) -> Progress {
    let mut progress = Progress { replies: vec![None; calls.len()], ..Progress::default() };
    let (mut at_once, mut has_probed, mut must_probe) = (calls.len(), false, false);
    while progress.replies.first().is_some_and(Option::is_none) || (has_probed && at_once > 0) {
        let (places, next): (Vec<usize>, Vec<&Arc<Call>>) = calls
            .iter()
            .enumerate()
            .filter(|(place, _)| progress.replies[*place].is_none())
            .take(at_once)
            .unzip();
        if next.is_empty() {
            break;
        }
        let (class, len) = choose(&cx, &next, terms);
        let next = &next[..within_batch(&next[..len])];
        let mut fail = |index: usize, failure: &Failure| {
            progress.replies[places[index]] = Some(Reply::Error(failure.0.clone()));
        };
        let is_joint = next.len() > 1 && matches!(class, Class::Put | Class::Other);
        if is_joint && !has_probed && (must_probe || troubles::should_probe(&cx, class == Class::Put)) {
            has_probed = true;
            let unavailable = troubles::probe(&cx, next).await;
            unavailable.iter().for_each(|(index, failure)| fail(*index, failure));
            if !unavailable.is_empty() {
                // Later commands were not probed.
                at_once = next.len() - unavailable.len();
                continue;
            }
        }
        let Setback { failure, culprit } = match attempt(&cx, class, next, terms).await {
            Ok(Replies { replies, is_crowded }) => {
                places
                    .into_iter()
                    .zip(replies)
                    .for_each(|(place, reply)| progress.replies[place] = Some(reply));
                progress.is_crowded = is_crowded;
                break;
            }
            Err(setback) => setback,
        };
        let is_unavailable = !is_refusal(&failure) && failure != Failure::CONTENDED;
        if is_unavailable {
            troubles::note_failure(&cx);
        }
        // Under a rate limit each further attempt could wait until its deadline, and a full table refuses every put.
        let is_final = matches!(failure.1, ErrorCode::Ambiguous | ErrorCode::QuotaExceeded)
            || (failure.1 == ErrorCode::TableFull && class == Class::Put);
        match culprit {
            _ if is_final => {
                (0..next.len()).for_each(|index| fail(index, &failure));
                break;
            }
            Some(index) if failure == Failure::SCRIPT_KILLED => {
                fail(index, &failure);
                at_once = index;
            }
            _ if is_unavailable && !has_probed => must_probe = true,
            _ => (at_once, progress.was_refused) = (culprit.unwrap_or(next.len() / 2).max(1), true),
        }
    }
    progress
}
