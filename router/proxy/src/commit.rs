//! The stateless commit of the gateway and HTTP (docs/develop/transactions.md).
//!
//! ## Invariants
//! - The proxy commits with its own token, and a client can forge a check. The caller's rights are therefore tested on the keys
//!   of every check and write, before anything is sent.
//! - All attempts of a request have one request id. A second id, as a batch uses for hashes, could commit twice, because the
//!   home does not remember what another shard has refused.

use crate::Failure;
use crate::idempotent::{self, WriteError};
use crate::records::guarded;
use crate::server::Shared;
use crate::users::Who;
use prost::Message;
use undb_access::{Pass, Verb};
use undb_gateway::v1::IdempotencyKey;
use undb_sdk::gateway_wire::CheckToken;
use undb_sdk::hash_tags::named;
use undb_sdk::{Check, Commit, CommitOutcome, Error, Key, Mutation, Partitioning, Table};
use undb_types::{TRANSACTION_PARTS_MAX, TRANSACTION_RECORDS_MAX};
use xxhash_rust::xxh3::Xxh3Default;

/// What a transaction does in one table.
struct TableAccess {
    table: Table,
    checks: Vec<Check>,
    mutations: Vec<Mutation>,
}

impl TableAccess {
    /// The right to write includes the right to read, and so covers conditions and previous values.
    fn allows_mutations(&self, pass: &Pass, by_name: bool) -> bool {
        let verb = |mutation: &Mutation| if mutation.is_check() { Verb::Read } else { Verb::Write };
        let hash_key = |key: &Key| if by_name { named(key.clone()).hash } else { key.hash.clone() };
        self.mutations.iter().all(|mutation| pass.allows_hash_key(verb(mutation), &hash_key(mutation.key())))
    }

    fn allows_checks(&self, pass: &Pass) -> bool {
        self.checks.iter().all(|check| pass.allows_range(Verb::Read, &check.range()))
    }
}

/// Collects the checks and writes of a client's request, and commits them.
pub struct Committer<'a> {
    shared: &'a Shared,
    who: &'a Who,
    tables: Vec<TableAccess>,
    /// For each write of the request, the index of its table.
    order: Vec<usize>,
    /// It is part of the request id, so proxies of different versions must compute it alike.
    contents: Xxh3Default,
    /// The commit only asks for the outcome of an earlier attempt.
    is_lookup: bool,
    /// When the attempts must end, if the client has said so. Set it before adding checks and writes.
    pub deadline: Option<tokio::time::Instant>,
}

impl<'a> Committer<'a> {
    /// Refuses a request that has too many checks and writes.
    pub fn new(shared: &'a Shared, who: &'a Who, checks_and_writes: usize) -> Result<Box<Self>, Failure> {
        if checks_and_writes > TRANSACTION_RECORDS_MAX {
            let (what, max) = ("checks and writes of a transaction", TRANSACTION_RECORDS_MAX);
            return Err(Error::TooLarge { what, size: checks_and_writes, max }.into());
        }
        Ok(Box::new(Self {
            shared,
            who,
            tables: Vec::new(),
            order: Vec::new(),
            contents: Xxh3Default::new(),
            is_lookup: false,
            deadline: None,
        }))
    }

    /// Makes the commit change nothing, and only return the outcome of an earlier attempt that has committed. It may name keys in the
    /// tagged form, and its checks need no rights, because the caller discards any other outcome. Call this before adding checks and writes.
    pub fn only_look_up(&mut self) {
        self.is_lookup = true;
    }

    async fn table_index(&mut self, name: &str) -> Result<usize, Failure> {
        if let Some(index) = self.tables.iter().position(|access| access.table.name() == name) {
            return Ok(index);
        }
        if self.tables.len() == TRANSACTION_PARTS_MAX {
            let (what, max) = ("tables of a transaction", TRANSACTION_PARTS_MAX);
            return Err(Error::TooLarge { what, size: max + 1, max }.into());
        }
        let table = self.shared.open_served(self.who, name).await?.sdk_table()?.for_application();
        let is_fenced = self.is_lookup && table.at_primary().key_fence_ms().is_some();
        let table = if is_fenced { table.for_converter().for_application() } else { table };
        let table = table.with_deadline(self.deadline);
        self.tables.push(TableAccess { table, checks: Vec::new(), mutations: Vec::new() });
        Ok(self.tables.len() - 1)
    }

    fn digest(&mut self, bytes: &[u8]) {
        self.contents.update(&(bytes.len() as u64).to_le_bytes());
        self.contents.update(bytes);
    }

    /// Adds the check at `position` in the request.
    pub async fn add_check(&mut self, position: usize, token: &[u8]) -> Result<(), Failure> {
        let invalid =
            |error: Error| Error::InvalidArgument { message: format!("checks[{position}]: {error}") };
        let decoded = CheckToken::decode(token).map_err(invalid)?;
        let index = self.table_index(&decoded.table).await?;
        let access = &mut self.tables[index];
        access.checks.extend(decoded.check_of(&access.table).map_err(invalid)?);
        self.digest(token);
        Ok(())
    }

    /// Adds the mutation that `place` returns for the table.
    pub async fn add_write(
        &mut self,
        table: &str,
        place: impl FnOnce(&Table) -> Mutation,
    ) -> Result<(), Failure> {
        let index = self.table_index(table).await?;
        let mutation = place(&self.tables[index].table);
        self.digest(table.as_bytes());
        self.digest(&mutation.clone().encode(Partitioning::Range)?.encode_to_vec());
        self.tables[index].mutations.push(mutation);
        self.order.push(index);
        Ok(())
    }

    /// Returns the stores' time in milliseconds since 1970.
    pub fn now_ms(&self) -> u64 {
        self.tables
            .first()
            .map_or_else(|| self.shared.clock.now_ms(), |first| self.shared.now_ms(&first.table))
    }

    /// Commits if the caller has every right. `began_ms` is the transaction's age, or 0 for now.
    pub async fn run(
        &mut self,
        key: Option<IdempotencyKey>,
        with_results: bool,
        began_ms: u64,
    ) -> Result<CommitOutcome, WriteError> {
        for access in &self.tables {
            let name = access.table.name();
            self.who
                .allow(name, Verb::Read, |pass| self.is_lookup || access.allows_checks(pass))
                .await
                .map_err(WriteError::Denied)?;
            self.who
                .allow(name, Verb::Write, |pass| access.allows_mutations(pass, self.is_lookup))
                .await
                .map_err(WriteError::Denied)?;
        }
        // The outcome that a shard remembers has results only if they were requested.
        self.digest(&[u8::from(with_results)]);
        // Without writes, a repetition is harmless.
        let once = match key.as_ref().zip(self.order.first()) {
            Some((key, first)) => {
                let id = idempotent::id_of(self.who, key, self.contents.digest())?;
                Some((key, id, self.tables[*first].table.clone()))
            }
            None => None,
        };
        for access in &mut self.tables {
            let prepare = if self.is_lookup { idempotent::failing } else { guarded };
            access.mutations = std::mem::take(&mut access.mutations).into_iter().map(prepare).collect();
        }
        let commit = self.take_commit().began_ms(began_ms);
        let commit = if with_results { commit.with_results() } else { commit };
        match once {
            Some((key, id, table)) => {
                idempotent::with_key(self.shared, &table, key, Box::pin(commit.run_once(id, key.link_term)))
                    .await
            }
            None => Box::pin(commit.run()).await.map_err(WriteError::from),
        }
    }

    /// Returns the commit, with its writes in the order of the request.
    fn take_commit(&mut self) -> Commit {
        let mut commit = Commit::new();
        for access in &mut self.tables {
            access.mutations.reverse();
            for check in access.checks.drain(..) {
                commit = commit.check(&access.table, check);
            }
        }
        for index in &self.order {
            let access = &mut self.tables[*index];
            if let Some(mutation) = access.mutations.pop() {
                commit = commit.write(&access.table, mutation);
            }
        }
        commit
    }
}
