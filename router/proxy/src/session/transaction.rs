//! MULTI, EXEC, DISCARD, WATCH and UNWATCH, as far as they concern the connection.

use super::{Found, Session, Step};
use crate::Failure;
use crate::command::pipeline::Call;
use crate::command::{Command, Exec, Queued, Run, exec_across_tables, subcommand, watch};
use crate::multi::{Multi, Plan};
use crate::resp::{Args, Reply};
use crate::staged::Watched;
use bytes::Bytes;
use undb_types::{BATCH_BYTES_MAX, LARGE_BATCH_LEN_MAX};

/// They only answer, so they may wait for EXEC.
const CONNECTION_READS: [&str; 11] = [
    "ping", "echo", "command", "config", "info", "cluster", "slowlog", "latency", "wait", "role", "lastsave",
];

impl Session {
    pub(super) fn queue(&mut self, command: &'static Command, args: Args) -> Reply {
        // They wait for EXEC, and slices would keep all that came in with them.
        let args: Args = args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect();
        let chosen =
            (command.name == "select").then(|| self.shared.tables.choose(&String::from_utf8_lossy(&args[1])));
        if let (Some(multi), "client" | "select") = (&mut self.multi, command.name) {
            // CLIENT REPLY is unknown here too, because it would take the reply of EXEC apart.
            if let Err(failure) = subcommand(&args) {
                return multi.refuse(Reply::Error(failure.0));
            }
            return match chosen.transpose() {
                Ok(table) => multi.queue_for_session(args, table),
                // As in Redis, it fails when it runs, and the other commands stay with their table.
                Err(failure) => multi.queue(Queued::Answer(Reply::Error(failure.0))),
            };
        }
        let queued = match command.run {
            _ if command.is_refused_in_transactions() => Err(Reply::Error(Failure::NOT_IN_MULTI.0)),
            Run::Table(_) => match subcommand(&args) {
                Ok(_) => Ok(Queued::Run(command, args)),
                Err(failure) => Err(Reply::Error(failure.0)),
            },
            Run::Session if command.name == "unwatch" => Ok(Queued::Answer(Reply::OK)),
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

    /// Runs a transaction that has CLIENT or SELECT, which take effect once its other commands have committed.
    fn exec_with_session(&self, Plan { runs, later }: Plan, watched: Watched) -> Step {
        let mut tables = vec![(self.selected_name().to_owned(), Vec::new())];
        let mut order = Vec::new();
        for (name, commands) in runs {
            let known =
                name.as_ref().map_or(Some(0), |name| tables.iter().position(|(known, _)| known == name));
            let index = known.unwrap_or(tables.len());
            tables.extend(name.filter(|_| known.is_none()).map(|name| (name, Vec::new())));
            order.extend(std::iter::repeat_n(index, commands.len()));
            tables[index].1.extend(commands);
        }
        let mut watched = Some(watched);
        let part = |(name, queued): (String, Vec<Queued>)| {
            let exec = Exec::new(queued, watched.take().unwrap_or_default(), self.shared.room.clone());
            (self.caller(self.bus_of(&name)), exec)
        };
        let parts: Vec<_> = tables.into_iter().map(part).collect();
        let answer = self.with_table("exec", |_| {
            Box::pin(async move {
                let mut opened = Vec::with_capacity(parts.len());
                for (caller, exec) in parts {
                    opened.push((caller.open().await?, exec));
                }
                exec_across_tables(opened, order).await
            })
        });
        Step::Alone(Box::pin(async move {
            Found::Executed(answer.await.unwrap_or_else(|failure| Reply::Error(failure.0)), later)
        }))
    }

    /// Runs the commands of a committed transaction that concern the session, and puts their replies among the others.
    pub(super) fn executed(&mut self, mut reply: Reply, later: Vec<(usize, Args)>) -> Reply {
        let Reply::Array(replies) = &mut reply else { return reply };
        for (position, args) in later {
            if args[0].eq_ignore_ascii_case(b"select") {
                self.table = self.shared.tables.choose(&String::from_utf8_lossy(&args[1])).ok();
                self.follow_user_and_table();
                continue;
            }
            let step = self.client(&args[1..]);
            self.has_killed_itself |= matches!(step, Step::Close(_));
            if let Step::Answer(reply) | Step::Close(reply) = step {
                replies[position] = reply;
            }
        }
        reply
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
                "ERR at most {LARGE_BATCH_LEN_MAX} records of {} MiB in total can be watched; watch fewer keys",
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
            "ERR keys of the table {watched:?} are watched, but {selected:?} is selected: WATCH and EXEC \
             need the same table; UNWATCH first, or SELECT the watched table"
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
                    Ok(plan) if !plan.later.is_empty() => return self.exec_with_session(plan, watched),
                    Ok(mut plan) => {
                        let queued = plan.runs.pop().unwrap_or_default().1;
                        return Step::Call(Call::Exec(Exec::new(queued, watched, self.shared.room.clone())));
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
