//! What users may do here (docs/operate/access-control.md). Whoever has a token of the cluster passes none of this.
//!
//! A request brings its ticket in the header once; later ones of that session and table bring none. So a request costs
//! a look into a small map, one atomic load, and a comparison of each key with the prefixes.

use crate::common::lifecycle::Lifecycle;
use crate::storage::home::Home;
use bytes::Bytes;
use std::collections::HashMap;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use undb_access::{Pass, Refused, Verb};
use undb_guard::{Caller, Guard};
use undb_proto::v1::kv_request::Op;
use undb_proto::v1::snapshot_request::Action;
use undb_proto::v1::{self, ErrorCode};
use undb_proto::wire_error;
use undb_runtime::listen::Peer;
use undb_types::KeyRange;
use undb_vfs::Fs;

const FILE: &str = "trust";
/// Of one session. With more it forgets all, and its client shows them again.
const TABLES_MAX: usize = 1024;
/// Of one session in a second. One message may bring thousands, and each would cost a signature.
const BAD_TICKETS_MAX: u32 = 64;
const OUTSIDE: &str = "a key is outside its prefixes";

/// With the trust record of the last run, if there is one. Blocks.
pub fn recall(fs: &dyn Fs, dir: &Path) -> Guard {
    let guard = Guard::new("store");
    match undb_vfs::read_file(fs, &dir.join(FILE)) {
        Ok(file) => guard.recall(&file),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
        Err(error) => {
            tracing::warn!(%error, "failed to read the saved trust record; users cannot connect until \
                                    cluster control is reachable")
        }
    }
    guard
}

/// Checks a user's request against the rights in the user's access token.
pub struct Authorizer {
    pub guard: Arc<Guard>,
}

impl Authorizer {
    /// Refuses a user whose ticket is not for the table that a replica is of. Before anything is said of that table.
    pub fn allow_table(&self, caller: &Caller, table_id: u64) -> Result<(), v1::Error> {
        match &caller.pass {
            Some(pass) if !pass.is_for(table_id) => {
                Err(other_table(&self.guard, pass, caller.from, table_id))
            }
            _ => Ok(()),
        }
    }

    /// Refuses a user who may not do that with every key of the range.
    pub fn allow_range(&self, caller: &Caller, verb: Verb, range: &KeyRange) -> Result<(), v1::Error> {
        match &caller.pass {
            Some(pass) if !pass.allows_range(verb, range) => Err(self.deny(pass, caller.from, verb)),
            _ => Ok(()),
        }
    }

    /// Refuses a user whose request could show or touch a key that is not its own. A probe loses its keys.
    pub fn allow_op(&self, caller: &Caller, op: &mut Op) -> Result<(), v1::Error> {
        let Some(pass) = &caller.pass else { return Ok(()) };
        let (verb, is_allowed) = match op {
            Op::Get(get) if get.is_probe => {
                get.keys.clear();
                return Ok(());
            }
            Op::Get(get) => (Verb::Read, get.keys.iter().all(|key| pass.allows(Verb::Read, key))),
            Op::SiteWrites(asked) if asked.records_after.is_some() => (Verb::Read, false),
            Op::ChangeBounds(asked) if asked.close_cut != 0 || asked.backup_lease != 0 => {
                let range = KeyRange::from(asked.range.clone().unwrap_or_default());
                self.allow_range(caller, Verb::Write, &range)?;
                return self.allow_range(caller, Verb::Read, &range);
            }
            // Its parts have tickets of their own; see `allow_commit`.
            Op::Commit(_) => return Ok(()),
            Op::Validate(asked) if asked.marks() == v1::validate_request::Marks::Discard => {
                (Verb::Write, asked.checks.iter().all(|check| pass.allows(Verb::Write, &check.start)))
            }
            Op::Validate(asked) => (Verb::Read, asked.checks.iter().all(|check| may_check(pass, check))),
            Op::Step(_) | Op::Snapshot(v1::SnapshotRequest { action: Some(Action::Step(_)) }) => {
                (Verb::Write, false)
            }
            // A snapshot shows nothing by itself. Each of its reads is checked like any other, and so is each list of recent changes.
            Op::Snapshot(_) => return Ok(()),
            Op::Scan(v1::ScanRequest { range, .. })
            | Op::SiteWrites(v1::SiteWritesRequest { range, .. })
            | Op::ChangeBounds(v1::ChangeBoundsRequest { range, .. }) => {
                let range = KeyRange::from(range.clone().unwrap_or_default());
                return self.allow_range(caller, Verb::Read, &range);
            }
            Op::Query(query) => {
                let mut ranges = query.parts.iter().flat_map(|part| &part.ranges);
                (Verb::Read, pass.allows_all(Verb::Read) || ranges.all(|range| may_query(pass, range)))
            }
            Op::Write(write) | Op::GuardedWrite(write) => {
                (Verb::Write, write.mutations.iter().all(|one| may_mutate(pass, one)))
            }
            Op::Turn(turn) => {
                let verb = if turn.is_shared { Verb::Read } else { Verb::Write };
                let may_cover = (!turn.covers_shard && turn.filter.is_none()) || pass.allows_all(verb);
                (verb, may_cover && turn.prefixes.iter().all(|prefix| pass.allows(verb, prefix)))
            }
        };
        if is_allowed { Ok(()) } else { Err(self.deny(pass, caller.from, verb)) }
    }

    /// Refuses a user who lacks the right to any key, check or previous value of a transaction, in any of its tables.
    pub fn allow_commit(&self, shown: &mut Shown, commit: &v1::CommitRequest) -> Result<(), v1::Error> {
        for part in &commit.parts {
            let caller = shown.caller_of_part(part.shard.as_ref(), &part.ticket)?;
            let Some(pass) = &caller.pass else { return Ok(()) };
            let reads = |one: &v1::Mutation| {
                matches!(one.op, Some(v1::mutation::Op::Check(_))) && pass.allows(Verb::Read, &one.key)
            };
            if !part.checks.iter().all(|check| may_check(pass, check)) {
                return Err(self.deny(pass, caller.from, Verb::Read));
            }
            if !part.mutations.iter().all(|one| reads(one) || may_mutate(pass, one)) {
                return Err(self.deny(pass, caller.from, Verb::Write));
            }
        }
        Ok(())
    }

    /// For what runs long. An end of the ticket's time does not end it: a backup of a shard may take longer.
    pub fn allow_still(&self, caller: &Caller) -> Result<(), v1::Error> {
        let Some(pass) = &caller.pass else { return Ok(()) };
        if self.guard.verifier().is_withdrawn(pass) { Err(Refused::Withdrawn.into()) } else { Ok(()) }
    }

    fn deny(&self, pass: &Pass, from: Option<IpAddr>, verb: Verb) -> v1::Error {
        let ticket = pass.ticket();
        let (verb, why) = match verb {
            Verb::Read => ("read", OUTSIDE),
            Verb::Write if ticket.write_prefixes.is_empty() => ("write", "it may only read"),
            Verb::Write => ("write", OUTSIDE),
        };
        self.guard.deny(pass, from, &format!("{verb} table {}", ticket.table), why)
    }
}

fn other_table(guard: &Guard, pass: &Pass, from: Option<IpAddr>, table_id: u64) -> v1::Error {
    guard.deny(
        pass,
        from,
        &format!("open the table with id {table_id}"),
        "its signed access token is for another table",
    )
}

fn show_again(message: &str) -> v1::Error {
    v1::Error { log_in_again: true, ..wire_error(ErrorCode::Unauthenticated, message) }
}

fn may_query(pass: &Pass, range: &v1::QueryRange) -> bool {
    match range.is_point {
        true => pass.allows(Verb::Read, &range.start),
        false => {
            pass.allows_range(Verb::Read, &KeyRange { start: range.start.clone(), end: range.end.clone() })
        }
    }
}

fn may_check(pass: &Pass, check: &v1::Check) -> bool {
    match check.is_point {
        true => pass.allows(Verb::Read, &check.start),
        false => {
            pass.allows_range(Verb::Read, &KeyRange { start: check.start.clone(), end: check.end.clone() })
        }
    }
}

fn may_mutate(pass: &Pass, mutation: &v1::Mutation) -> bool {
    match &mutation.op {
        Some(v1::mutation::Op::DeleteRange(delete)) => {
            pass.allows_range(Verb::Write, &KeyRange { start: mutation.key.clone(), end: delete.end.clone() })
        }
        Some(v1::mutation::Op::Replicate(_)) => false,
        // Also a mere condition: it costs an entry of the log.
        _ => pass.allows(Verb::Write, &mutation.key),
    }
}

/// The tickets that one session has shown.
pub struct Shown {
    guard: Arc<Guard>,
    /// Who began it.
    first: Caller,
    peer: Option<Peer>,
    /// By table, with the guard's generation at the last check.
    passes: HashMap<u64, (Arc<Pass>, u64)>,
    /// The ticket that a part of a transaction showed last for each table, with its pass. Every commit repeats its tickets.
    of_parts: HashMap<u64, (Vec<u8>, Arc<Pass>)>,
    /// Tickets that did not count, and since when.
    bad: (u32, Instant),
    /// No ticket counted at the last look, and none was shown since.
    was_without: bool,
}

impl Shown {
    /// The ticket that opened the session counts as shown.
    pub fn new(guard: Arc<Guard>, first: Caller, peer: Option<Peer>) -> Self {
        let passes = first.pass.iter().map(|pass| (pass.ticket().table_id, (pass.clone(), 0))).collect();
        Self {
            guard,
            first,
            peer,
            passes,
            of_parts: HashMap::new(),
            bad: (0, Instant::now()),
            was_without: false,
        }
    }

    pub fn is_of_user(&self) -> bool {
        self.first.pass.is_some()
    }

    /// Looks at a user's tickets. True: none counts, as at the last look.
    pub fn is_over(&mut self) -> bool {
        let verifier = self.guard.verifier();
        let is_without = self.passes.values().all(|(pass, _)| verifier.check(pass).is_err());
        std::mem::replace(&mut self.was_without, is_without) && is_without
    }

    /// Who sends the request with this header.
    pub fn caller(&mut self, header: Option<&v1::Header>) -> Result<Caller, v1::Error> {
        let from = self.first.from;
        if self.first.pass.is_none() {
            return Ok(Caller { pass: None, from });
        }
        let (table_id, generation) = (header.map_or(0, |header| header.table_id), self.guard.generation());
        if let Some(header) = header.filter(|header| !header.ticket.is_empty()) {
            // Who shows another ticket does not mean the old one any more.
            self.passes.remove(&table_id);
            let pass = self.verify(&header.ticket)?;
            if !pass.is_for(table_id) {
                return Err(other_table(&self.guard, &pass, from, table_id));
            }
            if self.passes.len() >= TABLES_MAX {
                self.passes.clear();
            }
            self.passes.insert(table_id, (pass, generation));
            self.was_without = false;
        }
        let Some((pass, checked)) = self.passes.get_mut(&table_id) else {
            return Err(show_again("present a signed access token for this table"));
        };
        if *checked != generation {
            self.guard.check(pass)?;
            *checked = generation;
        }
        Ok(Caller { pass: Some(pass.clone()), from })
    }

    /// Refuses a user who has no valid ticket for one of the tables of a snapshot.
    pub fn check_tables(&mut self, opening: &v1::OpenSnapshot) -> Result<(), v1::Error> {
        opening
            .shards
            .iter()
            .try_for_each(|shard| self.caller_of_part(shard.address.as_ref(), &shard.ticket).map(drop))
    }

    /// Returns who sends a part of a transaction or a snapshot. A ticket that still counts is not verified again.
    fn caller_of_part(
        &mut self,
        shard: Option<&v1::ShardAddress>,
        shown: &Bytes,
    ) -> Result<Caller, v1::Error> {
        let table_id = shard.map_or(0, |shard| shard.table_id);
        let known = self.of_parts.get(&table_id).zip(self.passes.get(&table_id));
        let is_known =
            known.is_some_and(|((ticket, then), (now, _))| *ticket == *shown && Arc::ptr_eq(then, now));
        let ticket = if is_known { Default::default() } else { shown.clone() };
        let caller = self.caller(Some(&v1::Header { table_id, ticket, ..Default::default() }))?;
        if let Some(pass) = caller.pass.as_ref().filter(|_| !is_known && !shown.is_empty()) {
            if self.of_parts.len() >= TABLES_MAX {
                self.of_parts.clear();
            }
            self.of_parts.insert(table_id, (shown.to_vec(), pass.clone()));
        }
        Ok(caller)
    }

    fn verify(&mut self, ticket: &[u8]) -> Result<Arc<Pass>, v1::Error> {
        if self.bad.1.elapsed() >= Duration::from_secs(1) {
            self.bad = (0, Instant::now());
        }
        if self.bad.0 >= BAD_TICKETS_MAX {
            return Err(show_again(
                "too many signed access tokens of this session were invalid; present the token again in a \
                 second",
            ));
        }
        self.guard.verify(ticket, self.first.from).map_err(|refused| {
            self.bad.0 += 1;
            if let Some(peer) = self.peer.as_ref().filter(|_| !refused.is_stale()) {
                peer.has_guessed();
            }
            refused.into()
        })
    }
}

/// Writes the trust record down whenever it has changed, until the end.
pub(crate) async fn keep_trust(guard: Arc<Guard>, home: Arc<Home>, lifecycle: Arc<Lifecycle>) {
    let (fs, path) = (home.fs.clone(), home.dir.join(FILE));
    let keep = guard.keep(move |file| undb_vfs::write_file_atomic(&*fs, &path, file));
    lifecycle.closing.run_until_cancelled(keep).await;
}
