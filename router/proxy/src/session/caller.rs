//! Runs commands on a table with the user of their session, and records their traces and statistics.

use super::Session;
use crate::Failure;
use crate::bus::Bus;
use crate::command::Context;
use crate::command::pipeline::{self, Call, Progress, Terms};
use crate::cursors::Cursors;
use crate::resp::Reply;
use crate::server::Shared;
use crate::statistics::Statistics;
use crate::users::Who;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use undb_runtime::trace::Span;
use undb_sdk::SiteSession;

/// The table and user of a session at one moment.
pub(super) struct Caller {
    shared: Arc<Shared>,
    cursors: Arc<Cursors>,
    bus: Arc<Bus>,
    who: Who,
    sites: SiteSession,
}

impl Session {
    /// Returns the state with which a command would run now on the table of `bus`.
    pub(super) fn caller(&self, bus: Arc<Bus>) -> Caller {
        let (shared, cursors) = (self.shared.clone(), self.cursors.clone());
        Caller { shared, cursors, bus, who: self.who.clone(), sites: self.sites.clone() }
    }

    /// Runs one step of a pipeline, whose replies should stay within `reply_bytes_max` and probably have `reply_bytes` each.
    pub fn run(
        &self,
        calls: Vec<Arc<Call>>,
        reply_bytes_max: usize,
        reply_bytes: usize,
    ) -> impl Future<Output = Progress> + Send + use<> {
        let (caller, room) = (self.caller(self.bus.clone()), self.shared.room.clone());
        let terms =
            Terms { stale: self.stale, wants_whole: self.wants_whole, reply_bytes_max, reply_bytes, room };
        async move {
            let first = calls.first().map_or("", |call| call.name());
            let is_one_kind = calls.len() == 1 || calls.iter().all(|call| call.name() == "get");
            let (name, started) = (if is_one_kind { first } else { "pipeline" }, Instant::now());
            let span = Span::request("redis", name, None);
            let progress = match caller.open().await {
                Ok(cx) => caller.within(&span, pipeline::step(cx, &calls, &terms)).await,
                Err(failure) => Progress {
                    replies: vec![Some(Reply::Error(failure.0)); calls.len()],
                    ..Progress::default()
                },
            };
            let (took, mut count) = (started.elapsed(), 0);
            for (call, reply) in
                calls.iter().zip(&progress.replies).filter_map(|(call, reply)| Some((call, reply.as_ref()?)))
            {
                count_reply(&caller.shared.statistics, call.name(), reply, took);
                count += 1;
            }
            if progress.replies.iter().any(|reply| matches!(reply, Some(Reply::Error(_)))) {
                span.fail("ERR");
            }
            record_duration(name, took, if is_one_kind { count } else { 1 });
            progress
        }
    }
}

impl Caller {
    pub(super) async fn open(&self) -> Result<Context, Failure> {
        let whole = self.shared.open_whole(&self.who, self.bus.table()).await?;
        let keys = crate::users::confine(&self.who, self.bus.table(), whole.clone());
        Ok(Context {
            cursors: self.cursors.clone(),
            bus: self.bus.clone(),
            whole,
            ..Context::new(&self.shared, keys)
        })
    }

    async fn within<T>(&self, span: &Span, work: impl Future<Output = T>) -> T {
        let answer = span.scope(self.sites.clone().scope(work)).await;
        // The next command must not remove what blocked clients are about to take.
        self.bus.finish_handovers().await;
        answer
    }

    /// Runs a command that is not part of a pipeline's step.
    pub(super) fn run<T: Send + 'static>(
        self,
        name: &'static str,
        run: impl FnOnce(Context) -> BoxFuture<'static, Result<T, Failure>> + Send + 'static,
    ) -> BoxFuture<'static, Result<T, Failure>> {
        Box::pin(async move {
            let cx = self.open().await?;
            let (started, span) = (Instant::now(), Span::request("redis", name, None));
            let answer = self.within(&span, async { run(cx).await }).await;
            if let Err(failure) = &answer {
                span.fail(failure.1.as_str_name());
            }
            self.shared.statistics.count_time(name, started.elapsed());
            record_duration(name, started.elapsed(), 1);
            answer
        })
    }
}

fn record_duration(name: &'static str, took: Duration, count: usize) {
    metrics::histogram!("undb_proxy_command_duration_seconds", "command" => name)
        .record_many(took.as_secs_f64(), count);
}

fn count_reply(statistics: &Statistics, name: &str, reply: &Reply, took: Duration) {
    statistics.count_time(name, took);
    let values = match (name, reply) {
        ("get", value) => std::slice::from_ref(value),
        ("mget", Reply::Array(values)) => values,
        _ => return,
    };
    let count = |is_counted: fn(&&Reply) -> bool| values.iter().filter(is_counted).count() as u64;
    statistics.hits.add(count(|value| matches!(value, Reply::Bulk(_))));
    statistics.misses.add(count(|value| matches!(value, Reply::Null)));
}
