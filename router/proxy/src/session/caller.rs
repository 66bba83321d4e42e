//! Runs commands on a table with the state that their session had when it took them.

use super::Session;
use crate::Failure;
use crate::bus::Bus;
use crate::command::{Command, Context, Flag, get_each};
use crate::cursors::Cursors;
use crate::resp::{Args, Reply};
use crate::server::Shared;
use crate::statistics::Statistics;
use crate::users::Who;
use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt};
use std::sync::Arc;
use tokio::time::Instant;
use undb_runtime::trace::Span;
use undb_sdk::{Consistency, SiteSession};

/// Commands that run as one call and have no effect, so that they may be repeated.
#[derive(Clone)]
pub enum Reads {
    /// The keys of consecutive GETs.
    Gets(Arc<[Bytes]>),
    /// One other command.
    Command(&'static Command, Args),
}

impl Reads {
    /// Returns the number of commands.
    pub fn count(&self) -> usize {
        match self {
            Self::Gets(keys) => keys.len(),
            Self::Command(..) => 1,
        }
    }

    /// Returns the command at this position.
    pub fn only(&self, position: usize) -> Self {
        match self {
            Self::Gets(keys) => Self::Gets(Arc::from(&keys[position..=position])),
            Self::Command(..) => self.clone(),
        }
    }
}

/// The table, user and consistency of a session at one moment.
#[derive(Clone)]
pub struct Caller {
    shared: Arc<Shared>,
    cursors: Arc<Cursors>,
    bus: Arc<Bus>,
    who: Who,
    sites: SiteSession,
    stale: Option<Consistency>,
    wants_whole: bool,
}

impl Session {
    /// Returns the state with which a command would run now.
    pub fn caller(&self) -> Caller {
        Caller {
            shared: self.shared.clone(),
            cursors: self.cursors.clone(),
            bus: self.bus.clone(),
            who: self.who.clone(),
            sites: self.sites.clone(),
            stale: self.stale,
            wants_whole: self.wants_whole,
        }
    }
}

impl Caller {
    /// Returns a reply for each of the reads.
    pub fn read(self, reads: Reads) -> BoxFuture<'static, Vec<Reply>> {
        let keys = match reads {
            Reads::Gets(keys) => keys,
            Reads::Command(command, args) => {
                return self.call(command, args).map(|reply| vec![reply]).boxed();
            }
        };
        let (len, stale, shared) = (keys.len(), self.stale, self.shared.clone());
        self.run_together("get", len, len, move |cx| async move {
            let values = get_each(cx.reading(stale), &keys).await;
            count_hits(&shared.statistics, &values);
            values
        })
    }

    /// Runs one command.
    pub(super) fn call(
        self,
        command: &'static Command,
        args: Args,
    ) -> impl Future<Output = Reply> + Send + 'static {
        let stale = self.stale.filter(|_| command.has(Flag::Stale));
        let wants_whole = stale.is_some() && self.wants_whole;
        let counts_hits = (command.name == "mget").then(|| self.shared.clone());
        let answer = self.run(
            command.name,
            1,
            |_: &Reply| false,
            move |mut cx| {
                cx.wants_whole = wants_whole;
                command.call(cx.reading(stale).at_primary_if(command.depends_on_reads()), args)
            },
        );
        async move {
            let reply = answer.await.unwrap_or_else(|failure| Reply::Error(failure.0));
            if let (Some(shared), Reply::Array(values)) = (counts_hits, &reply) {
                count_hits(&shared.statistics, values);
            }
            reply
        }
    }

    /// Runs `len` commands as one call, whose duration is recorded `count` times. If the table cannot be opened, each
    /// command gets that error.
    pub(super) fn run_together<F: Future<Output = Vec<Reply>> + Send + 'static>(
        self,
        name: &'static str,
        count: usize,
        len: usize,
        run: impl FnOnce(Context) -> F + Send + 'static,
    ) -> BoxFuture<'static, Vec<Reply>> {
        let has_error = |replies: &Vec<Reply>| replies.iter().any(|reply| matches!(reply, Reply::Error(_)));
        let answers = self.run(name, count, has_error, |cx| Box::pin(async move { Ok(run(cx).await) }));
        Box::pin(async move { answers.await.unwrap_or_else(|failure| vec![Reply::Error(failure.0); len]) })
    }

    /// Runs `run` with the selected table. The command's span is also marked as failed if `has_error` finds an error in the answer.
    /// The duration is recorded for `count` commands.
    pub(super) fn run<T: Send + 'static>(
        self,
        name: &'static str,
        count: usize,
        has_error: impl FnOnce(&T) -> bool + Send + 'static,
        run: impl FnOnce(Context) -> BoxFuture<'static, Result<T, Failure>> + Send + 'static,
    ) -> BoxFuture<'static, Result<T, Failure>> {
        let Self { shared, cursors, bus, who, sites, .. } = self;
        Box::pin(async move {
            let whole = shared.open_whole(&who, bus.table()).await?;
            let keys = crate::users::confine(&who, bus.table(), whole.clone());
            let cx = Context { cursors, bus: bus.clone(), whole, ..Context::new(&shared, keys) };
            let started = Instant::now();
            let span = Span::request("redis", name, None);
            let answer = span.scope(sites.scope(async { run(cx).await })).await;
            bus.finish_handovers().await;
            match answer.as_ref().map(has_error) {
                Ok(false) => {}
                Ok(true) => span.fail("ERR"),
                Err(failure) => span.fail(failure.1.as_str_name()),
            }
            let took = started.elapsed();
            shared.statistics.count_time(name, took * count as u32);
            metrics::histogram!("undb_proxy_command_duration_seconds", "command" => name)
                .record_many(took.as_secs_f64(), count);
            answer
        })
    }
}

fn count_hits(statistics: &Statistics, values: &[Reply]) {
    let count = |is_counted: fn(&&Reply) -> bool| values.iter().filter(is_counted).count() as u64;
    statistics.hits.add(count(|value| matches!(value, Reply::Bulk(_))));
    statistics.misses.add(count(|value| matches!(value, Reply::Null)));
}
