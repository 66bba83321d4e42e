//! Who leads each shard, as control says. A term never goes back, and within a term the leader does not change.

use super::Routing;
use futures::future::{join, join_all};
use std::time::Duration;
use tokio::sync::watch;
use undb_meta::IdMap;
use undb_proto::v1::{self, ErrorCode, control_client::ControlClient};
use undb_runtime::{Backoff, Credentials, rpc};

const CONNECT_WITHIN: Duration = Duration::from_secs(5);
const BACKOFF_FIRST: Duration = Duration::from_millis(50);
const BACKOFF_CAP: Duration = Duration::from_secs(1);

type Map = IdMap<v1::LeaderInfo>;

/// The leaders known.
#[derive(Default)]
pub(super) struct Leaders {
    known: watch::Sender<Map>,
}

impl Leaders {
    pub fn now(&self) -> Map {
        self.known.borrow().clone()
    }

    pub fn follow(&self) -> watch::Receiver<Map> {
        self.known.subscribe()
    }

    /// Takes what is newer; true when something was.
    pub fn learn(&self, infos: impl IntoIterator<Item = v1::LeaderInfo>) -> bool {
        self.known.send_if_modified(|known| take_newer(known, infos))
    }
}

/// With the leaders of a route, where those are newer.
pub(super) fn with_those_of(leaders: &Map, route: &v1::TableRoute) -> Map {
    let info = |of: &v1::RouteShard| {
        let (shard_id, replica_id) = (of.shard.as_ref()?.shard_id, of.leader_replica_id);
        (of.term > 0).then_some(v1::LeaderInfo { shard_id, replica_id, term: of.term, epoch: None })
    };
    let mut leaders = leaders.clone();
    take_newer(&mut leaders, route.shards.iter().filter_map(info));
    leaders
}

fn take_newer(known: &mut Map, infos: impl IntoIterator<Item = v1::LeaderInfo>) -> bool {
    let mut changed = false;
    for info in infos {
        let newer = known.get(&info.shard_id).is_none_or(|old| {
            info.term > old.term || (info.term == old.term && old.replica_id == 0 && info.replica_id != 0)
        });
        if newer {
            known.insert(info.shard_id, info);
            changed = true;
        }
    }
    changed
}

/// Watches the holder of the control lease and every worker, whoever they are. Ends with the process.
pub(super) async fn follow(routing: Routing, credentials: Credentials) {
    let mut seen = routing.0.meta.seen();
    let addresses = || {
        let state = routing.0.meta.state();
        let workers: Vec<String> = state.other_workers().map(|w| w.address.clone()).collect();
        (state.control_lease().address.clone(), workers)
    };
    loop {
        let watched = addresses();
        let workers = join_all(watched.1.iter().map(|address| watch_worker(&routing, address, &credentials)));
        let holder = watch_holder(&routing, &watched.0, &credentials);
        let changed = async {
            while addresses() == watched {
                seen.changed().await.ok()?;
            }
            Some(())
        };
        tokio::select! {
            _ = join(holder, workers) => {}
            is_other = changed => if is_other.is_none() { return },
        }
    }
}

/// Never returns.
async fn watch_holder(routing: &Routing, address: &str, credentials: &Credentials) {
    let mut backoff = Backoff::new(BACKOFF_FIRST, BACKOFF_CAP);
    let mut redirect = None;
    loop {
        // The mirror names no new holder while it cannot follow metadata.
        let asked = redirect.take().unwrap_or_else(|| address.to_owned());
        if !asked.is_empty() {
            match watch_once(routing, &asked, credentials).await {
                Ok(()) => backoff.reset(),
                Err(owner) => redirect = owner,
            }
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// Never returns. One that does not work yet names the holder, who knows nothing of its shards.
async fn watch_worker(routing: &Routing, address: &str, credentials: &Credentials) {
    let mut backoff = Backoff::new(BACKOFF_FIRST, BACKOFF_CAP);
    loop {
        if watch_once(routing, address, credentials).await.is_ok() {
            backoff.reset();
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// Ok: it brought something before it ended. An error may name the owner.
async fn watch_once(
    routing: &Routing,
    address: &str,
    credentials: &Credentials,
) -> Result<(), Option<String>> {
    let channel = rpc::auth_channel(address, credentials.clone()).map_err(|_| None)?;
    let mut client = ControlClient::new(channel).max_decoding_message_size(rpc::MESSAGE_BYTES_MAX);
    let opened = tokio::time::timeout(CONNECT_WITHIN, client.watch_leaders(v1::Empty {})).await;
    let mut stream = opened.map_err(|_| None)?.map_err(|_| None)?.into_inner();
    let mut has_received = false;
    // The channel's keep-alive ends the stream when the owner is gone without a word.
    while let Ok(Some(event)) = stream.message().await {
        if let Some(error) = &event.error {
            let owner = (error.code() == ErrorCode::NotLeader && !event.owner_address.is_empty())
                .then_some(event.owner_address);
            return Err(owner);
        }
        routing.0.leaders.learn(event.leaders);
        has_received = true;
    }
    if has_received { Ok(()) } else { Err(None) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_of_an_older_term_is_not_taken() {
        let leaders = Leaders::default();
        let info = |term, replica_id| v1::LeaderInfo { shard_id: 1, replica_id, term, epoch: None };
        assert!(leaders.learn([info(5, 10)]));
        assert!(!leaders.learn([info(4, 11)]), "older");
        assert!(!leaders.learn([info(5, 11)]), "one leader a term");
        assert!(leaders.learn([info(6, 0)]), "a newer term without leader");
        assert!(leaders.learn([info(6, 12)]));
        assert_eq!(leaders.now()[&1], info(6, 12));
    }
}
