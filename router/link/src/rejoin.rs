//! Lets a site of an active link rejoin after a forced failover to another site, if that merges no parts of values.
//!
//! Plain records merge by the conflict rule. If the new primary lacks a write to a Redis collection or a graph, the two sites
//! may have built on different states of it, and this site needs a repair. So it does if both have changed a number, which may be a
//! counter: a merge would drop the increments of one site without naming the key. And so it does if the new primary has changed a key
//! of a lost batch or transaction, because a merge would keep only the other keys of that write.
//!
//! A site that had applied only a part of a catch-up needs a repair too.

use crate::fork::Fork;
use crate::ledger::{cursor_of, table_marks};
use crate::peer::Peer;
use crate::records::is_graph;
use crate::remote::Remote;
use crate::serve::seal;
use crate::site::{Linked, Site};
use crate::{Error, Result};
use bytes::Bytes;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;
use undb_proto::v1::change_link_request::Change;
use undb_proto::v1::{self, LinkStage};
use undb_sdk::{ChangeKind, ChangesFrom, Kind, Span, Table};
use undb_types::{encode_key, redis_kind, site_of};

const ANSWERS_WITHIN: Duration = Duration::from_secs(30);
const SEAL_WAIT: Duration = Duration::from_secs(2);
const UNKNOWN: &str = "it is unknown which ones";

/// Returns why a repair is needed, or `None` if the site has rejoined or that cannot be decided yet.
pub(crate) async fn attempt(
    site: &Site,
    linked: &Linked,
    table: &Table,
    remotes: &[Remote],
) -> Result<Option<String>> {
    let own = &linked.record;
    let may_rejoin = own.is_active && own.joined_ms > 0 && own.data_term < own.forced_term;
    let primary = remotes.iter().find(|remote| remote.site.id == site_of(own.forced_term));
    let Some(peer) = primary.and_then(|remote| remote.peer.as_ref()).filter(|_| may_rejoin) else {
        return Ok(None);
    };
    let request = v1::GreetRequest { wants_marks: true, ..Default::default() };
    let source = peer.greet(linked, table, request, ANSWERS_WITHIN).await?;
    let is_current = (source.record.stage(), source.record.origin, source.record.data_term)
        == (LinkStage::Ready, own.origin, own.forced_term);
    if !is_current || seal(table, own.term, Instant::now() + SEAL_WAIT).await?.is_none() {
        return Ok(None);
    }
    if !own.has_passed(source.record.last_recovery()) || !source.record.has_passed(own.last_recovery()) {
        return Ok(Some("only one of the sites has the writes that a forced recovery has discarded".into()));
    }
    let marks = table_marks(table).await?;
    // The new primary completes its own changes, but not necessarily those of a site that is gone.
    if marks.sites.iter().any(|(id, mark)| mark.is_unsettled && *id != peer.site.id) {
        return Ok(Some("this site had applied only a part of a catch-up".into()));
    }
    let obstacle = match find_obstacle(table, peer, own.site as u8, &Fork::new(own, marks, &source)?).await {
        Err(Error::Cluster(error)) if error.kind() == Kind::Reject => Some(UNKNOWN),
        found => found?,
    };
    if obstacle.is_none() {
        site.change(linked, Change::Rejoin(source.record)).await?;
    }
    Ok(obstacle.map(String::from))
}

/// Reads the changes that the new primary would receive from this site.
async fn find_obstacle(table: &Table, peer: &Peer, own: u8, fork: &Fork) -> Result<Option<&'static str>> {
    let Some(cursor) = fork.source_marks.sites.get(&own).and_then(cursor_of) else {
        return Ok(Some(UNKNOWN));
    };
    let (is_graph, mut changes) =
        (is_graph(table).await?, table.changes(Span::All, ChangesFrom::Cursor(cursor)).await?);
    // The first key of each joint stamp, until another key with that stamp shows that both were written together.
    let mut alone: HashMap<u64, Option<Bytes>> = HashMap::new();
    while changes.watermark_ms().is_none() {
        let (mut numbers, mut together) = (Vec::new(), Vec::new());
        for event in changes.next().await?.events {
            let key = encode_key(table.partitioning(), &event.key.hash, &event.key.sort);
            let version = event.record.version;
            // A shard can apply its part of a transaction after writes that have higher versions.
            let written_at = if event.is_transactional { event.position } else { version };
            if event.kind == ChangeKind::Expire || !fork.is_lost(&key, written_at, 0) {
                continue;
            }
            if is_graph || redis_kind::is_composite(event.record.kind) {
                return Ok(Some("some changed a Redis collection or a graph, and cannot be merged"));
            }
            if let Some(stamp) = crate::lost::joint_stamp(fork, &key, &event) {
                match alone.get_mut(&stamp) {
                    Some(Some(first)) if *first == key => {}
                    Some(first) => together.extend(first.take().into_iter().chain([key.clone()])),
                    None if event.is_transactional => together.push(key.clone()),
                    None => _ = alone.insert(stamp, Some(key.clone())),
                }
            }
            if str::from_utf8(&event.record.value).is_ok_and(|text| text.parse::<i64>().is_ok()) {
                numbers.push(key);
            }
        }
        if has_changed_any(peer, fork, &numbers, |record| record.version).await? {
            return Ok(Some("both sites have changed the same counter, so they cannot be merged"));
        }
        // The position of an absent record is the version of its deletion.
        if has_changed_any(peer, fork, &together, |record| record.version.max(record.position)).await? {
            return Ok(Some(
                "both sites have changed a key of a batch or transaction, so they cannot be merged",
            ));
        }
    }
    Ok(None)
}

/// Returns true if the new primary has made a change to one of these keys that this site has not received.
async fn has_changed_any(
    peer: &Peer,
    fork: &Fork,
    mut keys: &[Bytes],
    version_of: fn(&v1::SiteRecord) -> u64,
) -> Result<bool> {
    while !keys.is_empty() {
        let theirs = peer.fetch(keys, true).await?;
        if keys.iter().zip(&theirs).any(|(key, record)| fork.is_unseen(key, version_of(record))) {
            return Ok(true);
        }
        keys = &keys[theirs.len()..];
    }
    Ok(false)
}
