//! The Redis commands: a table of them, and one module a group.
//!
//! A string is one record (`model`). Hashes, lists, sets, sorted sets and streams are in `collection`.
//! A command whose write depends on what it reads runs as an optimistic transaction; see `job`.

mod absences;
mod across_tables;
mod args;
mod bits;
mod blocking;
mod contender;
mod copy;
mod dump;
mod glob;
mod hash;
#[cfg(test)]
mod help;
mod hyperloglog;
mod job;
mod key;
mod keyspace;
mod list;
mod model;
mod number;
mod overwrite;
pub mod pipeline;
mod positions;
mod pubsub;
mod script;
mod set;
mod sets;
mod snapshot;
mod sort;
mod stream;
mod string;
mod subcommands;
mod table;
mod text;
mod transaction;
mod zset;

pub use across_tables::exec_across_tables;
pub use args::parse_integer;
pub use contender::Contender;
pub use dump::{Existing, restore_value, single_record};
pub use job::{Job, Work};
pub use key::{persist, pexpire};
pub use model::{
    FIRST_TYPED_KIND, generation_in, is_field, is_paged_string, is_text, same_expiry, top, type_name,
};
pub(crate) use positions::draw;
pub use script::Scripts;
pub use subcommands::{help_reply, subcommand, unknown_subcommand};
pub use table::{Command, Flag, Mode, Run, command, commands};
pub use text::whole;
pub use transaction::{Exec, Queued, RunTable, same_hash_key, same_slot, watch};

use crate::bus::Bus;
use crate::collection::PageCache;
use crate::keyspace::Keyspace;
use crate::resp::Reply;
use crate::room::{Room, Unwritten};
use crate::staged::Staged;
use crate::{Cursors, Failure};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;
use undb_runtime::Clock;

/// What a command answers.
pub type Outcome = Result<Reply, Failure>;

/// What the transactions of one proxy share.
#[derive(Default)]
pub struct Collections {
    /// Recently used pages.
    pub pages: Arc<PageCache>,
    /// True in `undb import`, whose transactions may write collections of any size.
    pub is_import: bool,
    /// How DUMP encodes the stream entries on which servers disagree, if the proxy's configuration says so.
    pub dump_stream_encoding: std::sync::OnceLock<undb_rdb::StreamEncoding>,
    lanes: job::Lanes,
    troubles: pipeline::Troubles,
    blocked: blocking::Blocked,
}

/// What all commands of one process share.
pub struct Resources {
    /// The positions of SCANs in progress.
    pub cursors: Arc<Cursors>,
    /// A relay within this process, for commands that do not come from a Redis connection.
    pub bus: Arc<Bus>,
    /// The Lua scripts that clients have loaded.
    pub scripts: Arc<Scripts>,
    /// What transactions share.
    pub collections: Arc<Collections>,
    /// The clock of this machine.
    pub clock: Clock,
    /// The memory that is held for clients.
    pub room: Arc<Room>,
}

impl Resources {
    /// Creates resources whose commands take their memory from `room`.
    pub fn new(room: Room) -> Self {
        Self {
            cursors: Arc::default(),
            bus: Arc::default(),
            scripts: Arc::default(),
            collections: Arc::default(),
            clock: Clock::real(),
            room: Arc::new(room),
        }
    }
}

/// What a command runs with.
#[derive(Clone)]
pub struct Context {
    /// The selected table.
    pub keys: Arc<dyn Keyspace>,
    /// The selected table without the user's restrictions.
    pub whole: Arc<dyn Keyspace>,
    /// The transaction, if there is one. `keys` is then the same object.
    pub staged: Option<Arc<Staged>>,
    /// What transactions share.
    pub collections: Arc<Collections>,
    /// Reaches the other proxies of the table.
    pub bus: Arc<Bus>,
    /// Compiled scripts.
    pub scripts: Arc<Scripts>,
    /// Ends the wait of a blocking command.
    pub interrupt: CancellationToken,
    /// Positions of SCANs under way.
    pub cursors: Arc<Cursors>,
    /// The clock of this machine when the command began, in ms since 1970; see `now_ms`.
    pub own_ms: u64,
    /// What was read for the answer so far.
    pub unwritten: Arc<Unwritten>,
    /// The client has allowed stale reads.
    pub is_stale: bool,
    /// The client wants a stale read of several keys to have all or nothing of each transaction.
    pub wants_whole: bool,
}

impl Context {
    /// The same with reads of this consistency; none: as they are.
    pub fn reading(self, consistency: Option<undb_sdk::Consistency>) -> Self {
        let Some(consistency) = consistency else { return self };
        let keys = self.keys.reading(consistency).unwrap_or_else(|| self.keys.clone());
        Self { keys, is_stale: consistency != undb_sdk::Consistency::Linearizable, ..self }
    }

    /// In an active-active table, moves a command that writes what it has read to the primary site.
    pub fn at_primary_if(self, depends_on_reads: bool) -> Self {
        match depends_on_reads.then(|| self.keys.at_primary()).flatten() {
            Some(keys) => Self { keys, ..self },
            None => self,
        }
    }

    /// For one command on a table.
    pub fn new(shared: &Resources, keys: Arc<dyn Keyspace>) -> Self {
        let unwritten = Arc::new(shared.room.unwritten(0));
        let own_ms = shared.clock.now_ms();
        Self {
            whole: keys.clone(),
            staged: None,
            collections: shared.collections.clone(),
            bus: shared.bus.clone(),
            scripts: shared.scripts.clone(),
            interrupt: CancellationToken::new(),
            keys,
            cursors: shared.cursors.clone(),
            own_ms,
            unwritten,
            is_stale: false,
            wants_whole: false,
        }
    }

    /// In ms since 1970, for TTL and what compares with it: the stores' time, and that of this machine only where they do
    /// not say theirs. Right only after something was read: the first answer brings it.
    pub fn now_ms(&self) -> u64 {
        self.keys.now_ms().unwrap_or(self.own_ms)
    }

    /// True inside a transaction.
    pub fn is_staged(&self) -> bool {
        self.staged.is_some()
    }

    /// Returns true if this site takes plain writes, and leaves all others to the primary.
    pub fn is_at_secondary_site(&self) -> bool {
        self.whole.table().is_some_and(|table| table.is_at_secondary_site())
    }

    /// Returns true if all reads are of one moment, and nothing can be written.
    pub fn is_at_snapshot(&self) -> bool {
        self.keys.is_at_snapshot()
    }
}

/// What one answer, or one transaction's reads, may hold: more is asked for in parts.
pub const ANSWER_BYTES_MAX: usize = 64 * 1024 * 1024;
