//! What a connection collects between MULTI and EXEC.

use crate::command::Queued;
use crate::resp::{Reply, bytes_of};

/// Words, and answers that are known already, that may wait; a batch holds no more either.
const BYTES_MAX: usize = 16 * 1024 * 1024;

/// Commands that wait for EXEC. Nothing of them runs before.
#[derive(Default)]
pub struct Multi {
    commands: Vec<Queued>,
    bytes: usize,
    is_refused: bool,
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
        self.commands.push(command);
        Reply::Simple("QUEUED")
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
    pub fn take(self) -> Result<Vec<Queued>, Reply> {
        if self.is_refused {
            return Err(Reply::error("EXECABORT Transaction discarded because of previous errors."));
        }
        Ok(self.commands)
    }
}
