//! What link processes need of a table: writing the records of other sites, and listing versions.

use crate::invoke::{Anchor, Unanswered};
use crate::route::ShardRoute;
use crate::table::unfit;
use crate::{Error, ErrorCode, Result, Scan, ScanOptions, Table};
use bytes::Bytes;
use futures::{StreamExt, stream};
use std::ops::Range;
use undb_proto::v1::{self, kv_request, kv_response};
use undb_types::{
    BATCH_BYTES_MAX, BATCH_LEN_MAX, KeyRange, Replicated, Replication, encode_key, hash_key_start,
};

/// A command ends at the next hash key once it has this many bytes, or half of the most mutations.
const COMMAND_BYTES: usize = 512 << 10;
/// What a record adds to a command beside its key and value, at most.
const RECORD_BYTES: usize = 128;
const COMMANDS_MAX: usize = 256;
const REGROUPS_MAX: usize = 16;
const VERSIONS_MAX: usize = 5000;
const VERSIONS_BYTES: usize = 1 << 20;

impl Table {
    /// Writes records of another site, which must be in key order without repeats. Returns what became of each. The records of
    /// one hash key are written atomically if they fit a batch. After an error, some may have been written.
    #[doc(hidden)]
    pub async fn replicate(
        &self,
        records: &[v1::SiteRecord],
        fence: u64,
        rule: Replication,
    ) -> Result<Vec<Replicated>> {
        let (table, mut outcomes) = (self.at_this_site(), vec![Replicated::Known; records.len()]);
        let mut left = Vec::from_iter(Some(0..records.len()));
        for _ in 0..REGROUPS_MAX {
            let commands: Vec<_> = left.drain(..).flat_map(|part| self.commands(records, part)).collect();
            let write = |part: Range<usize>| {
                let table = &table;
                async move { (table.replicate_in_shard(&records[part.clone()], fence, rule).await, part) }
            };
            let mut written = stream::iter(commands).map(write).buffer_unordered(COMMANDS_MAX);
            while let Some((result, part)) = written.next().await {
                match result {
                    Ok(results) => outcomes[part].copy_from_slice(&results),
                    Err(Unanswered::Regroup) => left.push(part),
                    Err(other) => return Err(other.into_error()),
                }
            }
            if left.is_empty() {
                return Ok(outcomes);
            }
        }
        Err(Error::Unavailable {
            code: ErrorCode::Splitting,
            message: "the table's shards keep changing".into(),
        })
    }

    /// Returns the first keys of a range at this site with their versions, and the key after them if the range has more.
    #[doc(hidden)]
    pub async fn versions(&self, range: KeyRange) -> Result<(Vec<v1::SiteRecord>, Option<Bytes>)> {
        let options = ScanOptions::all().keys_only().page_len(VERSIONS_MAX as u32 + 1);
        let (mut scan, mut records, mut bytes) =
            (Scan::within(self.at_this_site(), options, range), Vec::new(), 0);
        while let Some((key, record)) = scan.next().await? {
            let key = encode_key(self.partitioning(), &key.hash, &key.sort);
            if records.len() == VERSIONS_MAX || bytes >= VERSIONS_BYTES {
                return Ok((records, Some(key)));
            }
            bytes += key.len();
            records.push(v1::SiteRecord { key, version: record.version, ..Default::default() });
        }
        Ok((records, None))
    }

    /// Divides some records into commands, each for one shard.
    fn commands(&self, records: &[v1::SiteRecord], part: Range<usize>) -> Vec<Range<usize>> {
        let (routes, mut commands, mut bytes) = (self.route.current(), Vec::<Range<usize>>::new(), 0);
        let hash_key = |at: usize| hash_key_start(routes.partitioning, &records[at].key);
        for at in part {
            let size = RECORD_BYTES + records[at].key.len() + records[at].value.len();
            let has_room = |command: &&mut Range<usize>| {
                let is_large = bytes >= COMMAND_BYTES || command.len() >= BATCH_LEN_MAX / 2;
                routes.locate(&records[command.start].key).range.contains(&records[at].key)
                    && command.len() < BATCH_LEN_MAX
                    && bytes + size + RECORD_BYTES <= BATCH_BYTES_MAX
                    && (!is_large || hash_key(at) == hash_key(at - 1))
            };
            match commands.last_mut().filter(has_room) {
                Some(command) => (command.end, bytes) = (at + 1, bytes + size),
                None => {
                    commands.push(at..at + 1);
                    bytes = size;
                }
            }
        }
        commands
    }

    /// It needs no request id, because a repeat changes nothing.
    async fn replicate_in_shard(
        &self,
        records: &[v1::SiteRecord],
        fence: u64,
        rule: Replication,
    ) -> Result<Vec<Replicated>, Unanswered> {
        let mutation = |record: &v1::SiteRecord| {
            let replicate = v1::Replicate {
                record: Some(v1::SiteRecord { key: Default::default(), ..record.clone() }),
                fence,
                rule: rule as u32,
            };
            v1::Mutation {
                key: record.key.clone(),
                op: Some(v1::mutation::Op::Replicate(replicate)),
                ..Default::default()
            }
        };
        let op = |shard: &ShardRoute| {
            let fits = records.iter().all(|record| shard.range.contains(&record.key));
            fits.then(|| {
                kv_request::Op::Write(v1::WriteRequest { mutations: records.iter().map(mutation).collect() })
            })
        };
        let (call, anchor) =
            (self.call("replicate", self.core.options.timeouts.write), Anchor::At(records[0].key.clone()));
        let (kv_response::Result::Write(write), _) = call.run(&anchor, &op).await? else {
            return Err(unfit().into());
        };
        let outcomes: Option<Vec<_>> =
            write.results.iter().map(|result| Replicated::from_code(result.number)).collect();
        Ok(outcomes.filter(|outcomes| outcomes.len() == records.len()).ok_or_else(unfit)?)
    }
}
