//! CLIENT REPLY, with which a client turns replies off. Such a client does not read the reply to this command either, so a
//! refusal would make it take every later reply for that of another command.

use super::{Session, Step};
use crate::Failure;
use crate::resp::Reply;

/// Which replies a connection wants.
#[derive(Default)]
pub(super) struct Replies {
    mode: Mode,
    /// The command that the session has taken last gets no reply.
    is_muted: bool,
}

#[derive(Clone, Copy, Default, PartialEq)]
enum Mode {
    #[default]
    On,
    Off,
    SkipNext,
}

impl Replies {
    /// Is called before each command.
    pub fn begin_command(&mut self) {
        self.is_muted = self.mode != Mode::On;
        if self.mode == Mode::SkipNext {
            self.mode = Mode::On;
        }
    }

    /// CLIENT REPLY ON | OFF | SKIP
    pub fn set(&mut self, word: &[u8]) -> Result<Reply, Failure> {
        self.mode = match &word.to_ascii_uppercase()[..] {
            b"ON" => Mode::On,
            b"SKIP" if self.mode != Mode::Off => Mode::SkipNext,
            b"OFF" | b"SKIP" => Mode::Off,
            _ => return Err(Failure::SYNTAX),
        };
        self.is_muted = self.mode != Mode::On;
        Ok(Reply::OK)
    }

    /// Returns what is sent for the last command's reply. As in Redis, messages and confirmations of subscriptions always are.
    pub fn filter(&self, reply: Reply) -> Reply {
        if self.is_muted && !matches!(reply, Reply::Push(_) | Reply::Frames(_)) { nothing() } else { reply }
    }
}

impl Session {
    /// Removes a known reply if the client does not want it. A command that runs alone is filtered when it ends.
    pub(super) fn filter_replies(&self, step: Step) -> Step {
        match step {
            Step::Answer(reply) => Step::Answer(self.replies.filter(reply)),
            Step::Close(reply) => Step::Close(self.replies.filter(reply)),
            Step::Call(_) | Step::Alone(_) | Step::HangUp => step,
        }
    }

    /// Returns true if the client wants no reply to the command that `step` has taken last.
    pub fn is_muted(&self) -> bool {
        self.replies.is_muted
    }
}

fn nothing() -> Reply {
    Reply::Frames(Vec::new())
}
