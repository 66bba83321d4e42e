//! Reads a linked table at a site that receives it, without seeing a part of a write (docs/internals/links.md).
//!
//! A shard reports a *settled state* unless the link is writing a group across shards there, and the state changes with every such
//! group. Whatever is read between two reports of the same states therefore contains all or nothing of each group.

use super::locate::{Located, unavailable};
use crate::many::VIEW_KEYS_MAX;
use crate::own_writes::Touched;
use crate::table::ValueWanted;
use crate::{Consistency, Error, Key, Record, Result, Table};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use undb_proto::v1::ChangeBoundsRequest;
use undb_types::{KeyRange, Positions, TRANSACTION_RECORDS_MAX};

/// A link needs about two replicated writes for a group.
const RETRY_INTERVAL: Duration = Duration::from_millis(5);
const RETRY_INTERVAL_MAX: Duration = Duration::from_millis(200);

/// The settled state of each shard, by its id.
type SettledStates = BTreeMap<u64, u64>;

fn settled_states(shards: &[Located]) -> Option<SettledStates> {
    shards.iter().map(|shard| Some((shard.header.shard_id, shard.bounds.settled_state?))).collect()
}

fn request() -> ChangeBoundsRequest {
    ChangeBoundsRequest { wants_settled_state: true, ..Default::default() }
}

impl Table {
    /// Returns the records at `keys`, in their order, with all or nothing of every batch and transaction of the table's primary.
    ///
    /// A standby or a secondary site answers from its own copy, which may be behind, and needs no other site. If the link does not
    /// finish writing to these shards within the read timeout, the error has the code `Unavailable`. At the primary site, in a table
    /// without a link, and through a gateway, this is a linearizable [`Table::get_atomic`]. So it is at a secondary site while one
    /// of the session's writes to these keys has reached only the primary.
    pub async fn get_whole<K: Into<Key>>(
        &self,
        keys: impl IntoIterator<Item = K>,
        with_values: bool,
    ) -> Result<Vec<Option<Record>>> {
        self.read_whole(keys.into_iter().map(Into::into).collect(), with_values).await
    }

    fn read_whole(&self, keys: Vec<Key>, with_values: bool) -> BoxFuture<'_, Result<Vec<Option<Record>>>> {
        Box::pin(async move {
            if keys.len() > TRANSACTION_RECORDS_MAX {
                return Err(Error::invalid(format!(
                    "a whole read takes at most {TRANSACTION_RECORDS_MAX} keys"
                )));
            }
            let (table, began) = (self.reading(Consistency::Linearizable), Instant::now());
            let wanted = if with_values { ValueWanted::Yes } else { ValueWanted::No };
            if self.has_two_forms(&keys) {
                return self.read_names(&keys, wanted, true).await;
            }
            if self.is_at_secondary_site() {
                let encode = |key: &Key| key.encode(self.partitioning());
                let encoded: Vec<Bytes> = keys.iter().map(encode).collect::<Result<_>>()?;
                if self.redirect_read(|| Touched::keys(&encoded)).await?.is_some() {
                    return table.get_atomic(keys, with_values).await.map_err(crate::own_writes::explain);
                }
            }
            while self.through_gateway().is_none() && !self.route.current().link.access.is_primary() {
                if let Some(records) = table.at_this_site().read_if_settled(&keys, wanted).await? {
                    return Ok(records);
                }
                if began.elapsed() >= self.core.options.timeouts.read {
                    return Err(unavailable(format!(
                        "this site may have only a part of a transaction of table {}, because the keys keep changing, or its link \
                         is writing, catching up or being repaired; try again, or see `undb get links`",
                        self.name()
                    )));
                }
                sleep((began.elapsed() / 8).clamp(RETRY_INTERVAL, RETRY_INTERVAL_MAX)).await;
            }
            table.get_atomic(keys, with_values).await
        })
    }

    async fn read_if_settled(
        &self,
        keys: &[Key],
        wanted: ValueWanted,
    ) -> Result<Option<Vec<Option<Record>>>> {
        let encode = |key: &Key| key.encode(self.partitioning());
        let encoded: Vec<Bytes> = keys.iter().map(encode).collect::<Result<_>>()?;
        // A user may have the right to read only these keys, so each shard is asked about one of them.
        let one_key = |at: usize| KeyRange {
            start: encoded[at].clone(),
            end: [&encoded[at][..], &[0]].concat().into(),
        };
        let shards = self.by_shard(&encoded, &Vec::from_iter(0..encoded.len()), usize::MAX);
        let asked: Vec<KeyRange> = shards.iter().map(|indexes| one_key(indexes[0])).collect();
        let Some(before) = settled_states(&self.ask_parts(asked.clone(), request()).await?) else {
            return Ok(None);
        };
        let (records, _) = self.read_many(keys.to_vec(), wanted).await?;
        // A write to one shard changes no settled state, and can come between two requests to that shard. Neither
        // does a secondary site's own write to several shards.
        let has_local_transactions = shards.len() > 1 && self.is_at_secondary_site();
        if has_local_transactions || shards.iter().any(|indexes| indexes.len() > VIEW_KEYS_MAX) {
            let version = |record: &Option<Record>| record.as_ref().map(|record| record.version);
            let (again, _) = self.read_many(keys.to_vec(), ValueWanted::No).await?;
            if !records.iter().map(version).eq(again.iter().map(version)) {
                return Ok(None);
            }
        }
        let after = settled_states(&self.ask_parts(asked, request()).await?);
        // A split may have moved keys to a shard that was not asked.
        let routes = self.route.current();
        let has_all_shards = encoded.iter().all(|key| before.contains_key(&routes.locate(key).id));
        Ok((has_all_shards && after == Some(before)).then_some(records))
    }

    /// Returns positions up to which the changes at this site contain all or nothing of every transaction. Returns `None` if the
    /// link was writing meanwhile, or cannot tell.
    #[doc(hidden)]
    pub async fn settled_positions(&self) -> Result<Option<Positions>> {
        let shards = self.ask_every_shard(request()).await?;
        let Some(before) = settled_states(&shards) else { return Ok(None) };
        let mut positions = Positions::new(KeyRange::all(), 0);
        shards.iter().for_each(|shard| positions.set(&shard.range, shard.bounds.changed));
        Ok((settled_states(&self.ask_every_shard(request()).await?) == Some(before)).then_some(positions))
    }
}
