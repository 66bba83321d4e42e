//! Commands that may wait for other clients, such as BLPOP. They run alone, so later commands wait for them.

use super::{Found, Session, Step};
use crate::command::{Command, Context};
use crate::resp::{Args, Reply};
use bytes::Bytes;
use std::sync::atomic::Ordering;
use tokio_util::sync::CancellationToken;

/// A blocking command that runs, or that waits for the commands before it.
pub(super) struct Blocking {
    interrupt: CancellationToken,
    /// The client has left, or the proxy is shutting down.
    is_abandoned: bool,
}

impl Session {
    pub(super) fn blocking_command(&mut self, command: &'static Command, args: Args) -> Step {
        let interrupt = CancellationToken::new();
        self.record.details.lock().interrupt = Some(interrupt.clone());
        self.blocking = Some(Blocking { interrupt: interrupt.clone(), is_abandoned: false });
        // Slices would keep all that came in with them for as long as the command waits.
        let args: Args = args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect();
        let answer = self.with_table(command.name, move |cx| {
            command.call(Context { interrupt, ..cx.at_primary_if(true) }, args)
        });
        Step::Alone(Box::pin(async move {
            Found::Unblocked(answer.await.unwrap_or_else(|failure| Reply::Error(failure.0)))
        }))
    }

    /// Returns true from a blocking command's arrival until its reply.
    pub fn is_blocking(&self) -> bool {
        self.blocking.is_some()
    }

    /// Tells the blocking command, if there is one, to stop waiting.
    pub fn abandon_blocking(&mut self) {
        if let Some(blocking) = self.blocking.as_mut().filter(|blocking| !blocking.is_abandoned) {
            blocking.is_abandoned = true;
            blocking.interrupt.cancel();
        }
    }

    /// Returns true if `found` comes from an abandoned command that has taken nothing. As in Redis, that command gets no
    /// reply, and the commands behind it do not run.
    pub fn has_given_up(&self, found: &Found) -> bool {
        let is_abandoned = self.blocking.as_ref().is_some_and(|blocking| blocking.is_abandoned);
        is_abandoned
            && self.record.is_blocked()
            && matches!(found, Found::Unblocked(Reply::Null | Reply::NullArray))
    }

    pub(super) fn unblocked(&mut self, reply: Reply) -> Reply {
        self.blocking = None;
        self.record.is_blocked.store(false, Ordering::Relaxed);
        let mut details = self.record.details.lock();
        details.interrupt = None;
        if std::mem::take(&mut details.is_unblocked_with_error)
            && matches!(reply, Reply::Null | Reply::NullArray)
        {
            return Reply::error("UNBLOCKED client unblocked via CLIENT UNBLOCK");
        }
        reply
    }
}
