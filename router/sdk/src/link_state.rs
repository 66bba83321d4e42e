//! Reads how much a site holds of a linked table.

use crate::invoke::{Anchor, Unanswered};
use crate::route::ShardRoute;
use crate::table::unfit;
use crate::{Admin, Client, Consistency, Result, Table};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use undb_proto::v1::{self, LinkStage, kv_request, kv_response};
use undb_types::{BATCH_LEN_MAX, KeyRange, LinkMarks, LinkRole, SiteAccess, site_of};

const SHARDS_AT_ONCE: usize = 64;

/// The state of a table that receives writes from other sites.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkCopy {
    /// It is false during the first copy or a repair, when a repair is needed, and while a catch-up is partly applied.
    pub is_complete: bool,
    /// Every write that another site acknowledged before this time is here. It is 0 if that is unknown.
    pub watermark_ms: u64,
    /// Changes whenever the copy has been incomplete.
    pub generation: u64,
}

impl Admin {
    /// Returns the record and the latest report of a table's link.
    #[doc(hidden)]
    pub async fn linked_table(&self, table: &str) -> Result<Option<v1::LinkedTable>> {
        let request = v1::ExchangeLinksRequest { table: table.into(), ..Default::default() };
        Ok(self.exchange_links(request).await?.tables.into_iter().find(|linked| linked.name == table))
    }
}

impl Client {
    /// Returns `None` for a table that is not linked, or that only this site writes.
    #[doc(hidden)]
    pub async fn link_copy(&self, table: &str) -> Result<Option<LinkCopy>> {
        let found = self.admin().linked_table(table).await?;
        let Some(v1::LinkedTable { link: Some(link), report, .. }) = found else { return Ok(None) };
        if LinkRole::from(link.role.unwrap_or_default()).access == SiteAccess::Primary {
            return Ok(None);
        }
        let mut is_settled =
            report.as_ref().map_or(link.recovered_ms <= link.joined_ms, |report| !report.is_unsettled);
        if link.stage() == LinkStage::Removed {
            // No link process reports on a removed link.
            is_settled &=
                !self.open_here(table).await?.link_marks().await?.iter().any(LinkMarks::is_unsettled);
        }
        let report = report.unwrap_or_default();
        let writers = link.former_primaries | 1 << site_of(link.term);
        let is_writer =
            |peer: &&v1::PeerReport| link.is_active || peer.id == 0 || writers >> (peer.id % 8) & 1 != 0;
        let was_ready =
            link.stage() == LinkStage::Removed && link.joined_ms > 0 && link.data_term >= link.forced_term;
        Ok(Some(LinkCopy {
            is_complete: is_settled && (link.stage() == LinkStage::Ready || was_ready),
            watermark_ms: report
                .peers
                .iter()
                .filter(is_writer)
                .map(|peer| peer.watermark_ms)
                .min()
                .unwrap_or(0),
            generation: link.fence + link.joined_ms + link.recovered_ms + report.unsettled_ms,
        }))
    }
}

impl Table {
    /// Returns the link marks of each shard at this site.
    #[doc(hidden)]
    pub fn link_marks(&self) -> BoxFuture<'_, Result<Vec<LinkMarks>>> {
        let read = move |mut rest: KeyRange| async move {
            let mut found = Vec::new();
            loop {
                let (range, bounds) = self.ask_shard(&rest, &[]).await?;
                found.push(LinkMarks::decode(&bounds.marks).ok_or_else(unfit)?.within(&range));
                if range.end == rest.end {
                    return Ok(found);
                }
                rest.start = range.end;
            }
        };
        Box::pin(stream::iter(self.shard_ranges()).map(read).buffered(SHARDS_AT_ONCE).try_concat())
    }

    /// Returns two versions for each encoded key, in ascending order of the keys: that of its record or tombstone, or 0, and
    /// the highest of any tombstone that its shard has removed.
    #[doc(hidden)]
    pub fn last_versions<'a>(&'a self, keys: &'a [Bytes]) -> BoxFuture<'a, Result<Vec<(u64, u64)>>> {
        Box::pin(async move {
            let mut versions = Vec::with_capacity(keys.len());
            while let Some(rest @ [first, ..]) = keys.get(versions.len()..) {
                let (_, bounds) =
                    self.ask_shard(&KeyRange { start: first.clone(), end: Bytes::new() }, rest).await?;
                if bounds.versions.is_empty() {
                    return Err(unfit());
                }
                versions.extend(bounds.versions.iter().map(|version| (*version, bounds.discarded)));
            }
            Ok(versions)
        })
    }

    /// Asks the first shard of a range for the versions of the leading keys that it has, or without keys for its marks.
    async fn ask_shard(&self, wanted: &KeyRange, keys: &[Bytes]) -> Result<(KeyRange, v1::ChangeBounds)> {
        let op = |shard: &ShardRoute| {
            let range = wanted.intersect(&shard.range);
            Some(kv_request::Op::ChangeBounds(v1::ChangeBoundsRequest {
                keys: keys
                    .iter()
                    .take(BATCH_LEN_MAX)
                    .take_while(|key| range.contains(key))
                    .cloned()
                    .collect(),
                wants_marks: keys.is_empty(),
                range: Some(range.into()),
                ..Default::default()
            }))
        };
        let (table, anchor) =
            (self.at_this_site().reading(Consistency::Linearizable), Anchor::At(wanted.start.clone()));
        match table.read("changes").run(&anchor, &op).await.map_err(Unanswered::into_error)? {
            (kv_response::Result::ChangeBounds(bounds), shard) => {
                Ok((wanted.intersect(&shard.range), bounds))
            }
            _ => Err(unfit()),
        }
    }
}
