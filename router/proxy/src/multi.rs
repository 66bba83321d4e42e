//! What a connection collects between MULTI and EXEC.

use crate::command::Queued;
use crate::resp::{Args, Reply, bytes_of};

/// Words, and answers that are known already, that may wait; a batch holds no more either.
const BYTES_MAX: usize = 16 * 1024 * 1024;

/// Commands that wait for EXEC. Nothing of them runs before.
#[derive(Default)]
pub struct Multi {
    /// The commands in runs, each with the table that a SELECT has chosen for it. The first run is for the session's table.
    runs: Vec<(Option<String>, Vec<Queued>)>,
    /// The commands that change the session once the transaction has committed, each with its position.
    later: Vec<(usize, Args)>,
    len: usize,
    bytes: usize,
    is_refused: bool,
}

/// What EXEC does. The fields are those of `Multi`.
pub struct Plan {
    pub runs: Vec<(Option<String>, Vec<Queued>)>,
    pub later: Vec<(usize, Args)>,
}

impl Multi {
    /// Takes a command, or refuses it and with it the whole.
    pub fn queue(&mut self, command: Queued) -> Reply {
        if self.is_refused {
            // As in Redis. Nothing of it is kept.
            return Reply::Simple("QUEUED");
        }
        let inside = match &command {
            Queued::Answer(reply) => reply.bytes(),
            Queued::Run(_, args) => bytes_of(args),
        };
        self.bytes += size_of_val(&command) + inside;
        if self.bytes > BYTES_MAX {
            let max = BYTES_MAX >> 20;
            return self.refuse(Reply::error(format!("ERR a transaction holds at most {max} MiB")));
        }
        match self.runs.last_mut() {
            Some((_, commands)) => commands.push(command),
            None => self.runs.push((None, vec![command])),
        }
        self.len += 1;
        Reply::Simple("QUEUED")
    }

    /// Takes a command that concerns the session. With a `table`, the commands that follow use that table.
    pub fn queue_for_session(&mut self, args: Args, table: Option<String>) -> Reply {
        if !self.is_refused {
            self.bytes += bytes_of(&args) + size_of::<(usize, Args)>();
            self.later.push((self.len, args));
            self.runs.extend(table.map(|table| (Some(table), Vec::new())));
        }
        self.queue(Queued::Answer(Reply::OK))
    }

    /// Returns true if EXEC may change the session.
    pub fn concerns_session(&self) -> bool {
        !self.later.is_empty()
    }

    /// EXEC will do nothing.
    pub fn refuse(&mut self, reply: Reply) -> Reply {
        *self = Self { is_refused: true, ..Self::default() };
        reply
    }

    /// What it holds.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// What to run.
    pub fn take(self) -> Result<Plan, Reply> {
        if self.is_refused {
            return Err(Reply::error("EXECABORT Transaction discarded because of previous errors."));
        }
        Ok(Plan { runs: self.runs, later: self.later })
    }
}
