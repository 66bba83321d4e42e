//! A route that would take too much away is held until stores have been asked. For clients, and for routers.
//!
//! ```text
//! known, next --doubt--> none: take it, at once
//!                        some: up to three of the places that differ --a read at the old and the new stores--> take, or keep
//! ```
//! Stores are the judges because they cannot be wrong about what they serve. A right update is late by one read, so an
//! ordinary one that happens to look large costs little; and a failover, a split or one merge does not look large.

use bytes::Bytes;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use std::collections::HashMap;
use std::time::Duration;
use undb_proto::v1::{self, ErrorCode, Rule, kv_client::KvClient, kv_response};
use undb_runtime::{Credentials, rpc};

use crate::table::probe_op;

/// The position of the table's route number in the version of a route.
pub const ROUTE_NUMBER_SHIFT: u32 = 40;

const PERCENT_MAX: usize = 30;
/// One merge, or one move of a single copy, may be half of a small table.
const SHARDS_MIN: usize = 2;
const PLACES_MAX: usize = 3;
/// With a new connection and its handshake. Whoever is too far away for this would never take a right update.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// A route, as far as it is compared with another.
pub struct Outline<'a> {
    pub table_id: u64,
    /// The route's version, without the incarnation.
    pub version: u64,
    /// In the order of their keys.
    pub shards: Vec<ShardOutline<'a>>,
    /// Of stores.
    pub addresses: HashMap<u64, &'a str>,
}

/// One of its shards.
pub struct ShardOutline<'a> {
    pub id: u64,
    pub start: &'a [u8],
    pub epoch: v1::Epoch,
    pub replicas: &'a [v1::Replica],
    /// 0: unknown.
    pub leader: u64,
    pub term: u64,
}

impl<'a> From<&'a v1::TableRoute> for Outline<'a> {
    fn from(route: &'a v1::TableRoute) -> Self {
        let shard = |of: &'a v1::RouteShard| {
            let shard = of.shard.as_ref()?;
            let (start, epoch) = (&shard.range.as_ref()?.start[..], shard.epoch.unwrap_or_default());
            let (leader, term) = (of.leader_replica_id, of.term);
            Some(ShardOutline { id: shard.shard_id, start, epoch, replicas: &shard.replicas, leader, term })
        };
        Self {
            table_id: route.table_id,
            version: route.version.map_or(0, |version| version.version),
            shards: route.shards.iter().filter_map(shard).collect(),
            addresses: route.stores.iter().map(|store| (store.store_id, &store.address[..])).collect(),
        }
    }
}

impl<'a> Outline<'a> {
    /// Of the tables that have had one name, the last has the highest number. It is never below the table's ID.
    fn route_number(&self) -> u64 {
        self.table_id.max(self.version >> ROUTE_NUMBER_SHIFT)
    }

    fn at(&self, key: &[u8]) -> Option<&ShardOutline<'a>> {
        self.shards.get(self.shards.partition_point(|shard| shard.start <= key).checked_sub(1)?)
    }

    fn address(&self, store: u64) -> Option<&'a str> {
        self.addresses.get(&store).copied().filter(|address| !address.is_empty())
    }

    /// True when this route has the shard on one of the stores that had it, and has not forgotten its leader. A newer term
    /// without a leader is an election.
    fn keeps(&self, old: &ShardOutline<'_>) -> bool {
        self.at(old.start).is_some_and(|new| {
            let stays = |r: &v1::Replica| {
                old.replicas.iter().any(|was| was.store_id == r.store_id)
                    && self.address(r.store_id).is_some()
            };
            let is_forgotten = old.leader != 0 && new.leader == 0 && new.term <= old.term;
            new.id == old.id && (old.replicas.is_empty() || new.replicas.iter().any(stays)) && !is_forgotten
        })
    }

    fn claim(&self, shard: &ShardOutline<'_>) -> Claim {
        let store = |r: &v1::Replica| Some((r.store_id, self.address(r.store_id)?.to_owned()));
        Claim {
            table_id: self.table_id,
            shard_id: shard.id,
            epoch: shard.epoch,
            // An encoded key is never empty.
            key: Bytes::copy_from_slice(if shard.start.is_empty() { &[0] } else { shard.start }),
            stores: shard.replicas.iter().filter_map(store).collect(),
        }
    }
}

/// What a route says of one place: these stores serve this shard.
#[derive(Clone, Debug)]
struct Claim {
    table_id: u64,
    shard_id: u64,
    epoch: v1::Epoch,
    key: Bytes,
    stores: Vec<(u64, String)>,
}

/// What stores say to a claim; of several stores the highest counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Said {
    Nothing,
    Denied,
    /// One has the shard as it is claimed, and does not answer for it.
    Kept,
    Served,
}

/// Why an update is held, and what to ask.
#[derive(Clone, Debug)]
pub struct Doubt {
    pub rule: Rule,
    /// As the known route has them, and as the next has.
    places: Vec<(Claim, Option<Claim>)>,
}

impl Doubt {
    /// None: `next` may be taken at once. Without a `next` the table would be no more, and nobody says that it was deleted.
    pub fn of(known: &Outline<'_>, next: Option<&Outline<'_>>) -> Option<Self> {
        // The table was deleted, and another one has its name.
        if next
            .is_some_and(|next| next.table_id != known.table_id && next.route_number() > known.route_number())
        {
            return None;
        }
        let lost: Vec<_> =
            known.shards.iter().filter(|old| !next.is_some_and(|next| next.keeps(old))).collect();
        let rule = match next {
            None if !lost.is_empty() => Rule::EmptiesTable,
            _ if lost.len() >= SHARDS_MIN && lost.len() * 100 > known.shards.len() * PERCENT_MAX => {
                Rule::TooLarge
            }
            _ => return None,
        };
        let asked = lost.iter().step_by(lost.len().div_ceil(PLACES_MAX));
        let places =
            asked.map(|old| (known.claim(old), next.and_then(|next| Some(next.claim(next.at(old.start)?)))));
        Some(Self { rule, places: places.collect() })
    }

    /// True when the stores bear the update out. False also when they say nothing: then the last good route stays.
    pub async fn is_cleared(&self, cluster_id: &str, credentials: &Credentials) -> bool {
        let asked: Vec<_> =
            self.places.iter().map(|place| ask_both(place, cluster_id, credentials)).collect();
        judge(&join_all(asked).await)
    }
}

async fn ask_both(
    (old, new): &(Claim, Option<Claim>),
    cluster_id: &str,
    credentials: &Credentials,
) -> (Said, Said) {
    // Keys that no store had when metadata was rebuilt (docs/operate/disaster-recovery.md).
    let is_hole = new.as_ref().is_some_and(|new| new.stores.is_empty() && new.epoch == v1::Epoch::default());
    let new = match new {
        Some(new) => ask(new, cluster_id, credentials).await,
        None => Said::Nothing,
    };
    // The old stores may be dead, and a right update must not wait for them.
    let old = if new == Said::Served { Said::Nothing } else { ask(old, cluster_id, credentials).await };
    // A hole says that nobody serves these keys, and silence bears that out.
    (if is_hole && old != Said::Served { Said::Denied } else { old }, new)
}

/// Of what was said of the old and the new claim at each place: one must speak for the update, and none against it.
fn judge(places: &[(Said, Said)]) -> bool {
    let is_for = |(old, new): &(Said, Said)| *new == Said::Served || *old == Said::Denied;
    let is_against = |(old, new): &(Said, Said)| *new != Said::Served && *old == Said::Served;
    places.iter().any(is_for) && !places.iter().any(is_against)
}

async fn ask(claim: &Claim, cluster_id: &str, credentials: &Credentials) -> Said {
    let mut asked = FuturesUnordered::new();
    for (store_id, address) in &claim.stores {
        let header = v1::Header {
            cluster_id: cluster_id.into(),
            table_id: claim.table_id,
            shard_id: claim.shard_id,
            epoch: Some(claim.epoch),
            store_id: *store_id,
            deadline_ms: ANSWER_WITHIN.as_millis() as u32,
            ..Default::default()
        };
        let op = probe_op(claim.key.clone());
        let request = v1::KvRequest { id: 1, header: Some(header), op: Some(op) };
        asked.push(tokio::time::timeout(ANSWER_WITHIN, read(address, credentials, request)));
    }
    let mut said = Said::Nothing;
    while said < Said::Served
        && let Some(answer) = asked.next().await
    {
        said = said.max(match answer.ok().flatten() {
            None => Said::Nothing,
            Some(kv_response::Result::Error(error)) => match error.code() {
                // It is starting, and has not opened all that it has.
                ErrorCode::ShardNotFound if error.retry_after_ms > 0 => Said::Kept,
                ErrorCode::ShardNotFound | ErrorCode::EpochNotMatch | ErrorCode::StoreMismatch => {
                    Said::Denied
                }
                _ => Said::Kept,
            },
            Some(_) => Said::Served,
        });
    }
    said
}

/// On a connection of its own: a route that may be wrong must not replace those that are in use.
async fn read(
    address: &str,
    credentials: &Credentials,
    request: v1::KvRequest,
) -> Option<kv_response::Result> {
    let mut client = KvClient::new(rpc::auth_channel(address, credentials.clone()).ok()?);
    // It stays open: a store ends a session whose caller has ended it.
    let (queue, requests) = tokio::sync::mpsc::channel(1);
    queue.try_send(v1::KvRequests { requests: vec![request] }).ok()?;
    let opened = client.session(tokio_stream::wrappers::ReceiverStream::new(requests)).await;
    let mut answers = opened.ok()?.into_inner();
    loop {
        if let Some(answer) = answers.message().await.ok()??.responses.pop() {
            return answer.result;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two shards on no store that could be asked.
    fn outline(first_id: u64, version: u64) -> Outline<'static> {
        let epoch = v1::Epoch { version, conf: version };
        let shard = |id: u64, start: &'static [u8]| ShardOutline {
            id,
            start,
            epoch,
            replicas: &[],
            leader: 0,
            term: 0,
        };
        let shards = vec![shard(first_id, b""), shard(first_id + 1, b"m")];
        Outline { table_id: 1, version: 0, shards, addresses: HashMap::new() }
    }

    #[test]
    fn a_name_passes_without_doubt_only_to_a_higher_route_number() {
        let newer = Outline { table_id: 5, ..outline(20, 1) };
        let undeleted = Outline { version: 9 << ROUTE_NUMBER_SHIFT, ..outline(10, 1) };
        assert!(Doubt::of(&newer, Some(&undeleted)).is_none());
        assert!(Doubt::of(&undeleted, Some(&newer)).is_some());
        assert!(Doubt::of(&newer, Some(&outline(10, 1))).is_some());
    }

    #[tokio::test]
    async fn silence_bears_out_holes_and_no_other_update() {
        for (version, is_taken) in [(0, true), (2, false)] {
            let doubt = Doubt::of(&outline(10, 1), Some(&outline(20, version))).expect("all is other");
            assert_eq!(doubt.is_cleared("c", &Credentials::default()).await, is_taken);
        }
    }
}
