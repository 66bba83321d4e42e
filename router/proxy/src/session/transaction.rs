//! MULTI, EXEC, DISCARD, WATCH and UNWATCH, as far as they concern the connection.

use super::{Found, Session, Step};
use crate::Failure;
use crate::command::{Command, Queued, Run, exec, subcommand, watch};
use crate::multi::Multi;
use crate::resp::{Args, Reply};
use crate::staged::Watched;
use bytes::Bytes;
use std::sync::Arc;
use undb_types::{BATCH_BYTES_MAX, LARGE_BATCH_LEN_MAX};

/// They only answer, so they may wait for EXEC.
const CONNECTION_READS: [&str; 11] = [
    "ping", "echo", "command", "config", "info", "cluster", "slowlog", "latency", "wait", "role", "lastsave",
];

impl Session {
    pub(super) fn queue(&mut self, command: &'static Command, args: Args) -> Reply {
        // They wait for EXEC, and slices would keep all that came in with them.
        let args: Args = args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect();
        let queued = match command.run {
            _ if command.is_refused_in_transactions() => Err(Reply::Error(Failure::NOT_IN_MULTI.0)),
            Run::Table(_) => match subcommand(&args) {
                Ok(_) => Ok(Queued::Run(command, args)),
                Err(failure) => Err(Reply::Error(failure.0)),
            },
            Run::Session if command.name == "unwatch" => Ok(Queued::Answer(Reply::OK)),
            // Libraries repeat SELECT when they are unsure which database is selected.
            Run::Session if command.name == "select" && self.is_selected(&args[1]) => {
                Ok(Queued::Answer(Reply::OK))
            }
            Run::Session if CONNECTION_READS.contains(&command.name) => {
                match self.session_command(command.name, &args) {
                    Step::Answer(reply) => Ok(Queued::Answer(reply)),
                    _ => Err(Reply::Error(Failure::NOT_IN_MULTI.0)),
                }
            }
            Run::Session => Err(Reply::error(format!("ERR {} is not possible inside MULTI", command.name))),
        };
        let Some(multi) = &mut self.multi else { return Reply::OK };
        let reply = match queued {
            Ok(queued) => multi.queue(queued),
            Err(reply) => multi.refuse(reply),
        };
        match self.shared.room.check(multi.bytes()) {
            Ok(()) => reply,
            Err(failure) => multi.refuse(Reply::Error(failure.0)),
        }
    }

    fn is_selected(&self, database: &[u8]) -> bool {
        self.shared
            .tables
            .choose(&String::from_utf8_lossy(database))
            .is_ok_and(|name| name == self.selected_name())
    }

    pub(super) fn keep_watched(&mut self, mut found: Watched) -> Result<(), Failure> {
        if self.watched.is_empty() {
            self.watched_table = self.selected_name().to_owned();
        }
        self.is_watched_here()?;
        // Watched twice: as it was the first time.
        found.retain(|key, _| !self.watched.contains_key(key));
        let (len, bytes) = (self.watched.len() + found.len(), self.kept_bytes() + bytes_watched(&found));
        // More than EXEC could check in one write.
        if len > LARGE_BATCH_LEN_MAX || bytes > BATCH_BYTES_MAX {
            let message = format!(
                "ERR at most {LARGE_BATCH_LEN_MAX} records of {} MiB in total can be watched, counting each hash \
                 field; watch fewer keys",
                BATCH_BYTES_MAX >> 20
            );
            return Err(Failure::new(message));
        }
        self.shared.room.check(bytes)?;
        self.watched.extend(found);
        Ok(())
    }

    /// A write checks what lies beside it. A look into another table just before could miss a change.
    fn is_watched_here(&self) -> Result<(), Failure> {
        let (watched, selected) = (&self.watched_table, self.selected_name());
        if self.watched.is_empty() || watched == selected {
            return Ok(());
        }
        Err(Failure::new(format!(
            "ERR keys of the table {watched:?} are watched, but {selected:?} is selected: a \
             transaction must use one table; UNWATCH first, or SELECT the watched table"
        )))
    }

    pub(super) fn transaction(&mut self, name: &str, args: &[Bytes]) -> Step {
        let reply = match (name, &mut self.multi) {
            ("multi", Some(_)) => Reply::error("ERR MULTI calls can not be nested"),
            ("watch", Some(_)) => Reply::error("ERR WATCH inside MULTI is not allowed"),
            ("exec", None) => Reply::error("ERR EXEC without MULTI"),
            ("discard", None) => Reply::error("ERR DISCARD without MULTI"),
            ("exec", multi) => {
                let multi = multi.take().unwrap_or_default();
                let is_here = self.is_watched_here();
                let watched = std::mem::take(&mut self.watched);
                let queued = is_here.map_err(|failure| Reply::Error(failure.0));
                match queued.and_then(|()| multi.take()) {
                    Err(reply) => reply,
                    Ok(queued) => {
                        let (queued, room) = (Arc::new(queued), self.shared.room.clone());
                        let answer = self.with_table("exec", move |cx| {
                            Box::pin(exec(cx.at_primary_if(true), queued, watched, room))
                        });
                        let future =
                            async move { answer.await.unwrap_or_else(|failure| Reply::Error(failure.0)) };
                        return Step::Run { future: Box::pin(future), write: true };
                    }
                }
            }
            ("watch", None) => {
                let keys = args[1..].to_vec();
                let found = self.with_table("watch", move |cx| Box::pin(watch(cx.at_primary_if(true), keys)));
                return Step::Alone(Box::pin(async move { Found::Watched(found.await) }));
            }
            ("multi", multi) => {
                *multi = Some(Multi::default());
                Reply::OK
            }
            (_, multi) => {
                *multi = None;
                self.watched.clear();
                Reply::OK
            }
        };
        Step::Answer(reply)
    }
}

pub(super) fn bytes_watched(watched: &Watched) -> usize {
    watched.keys().map(|key| key.hash.len() + key.sort.len() + size_of_val(key)).sum()
}
