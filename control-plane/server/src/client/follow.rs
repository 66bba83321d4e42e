//! Keeps the mirror: watches the leader, and turns to another member when it falls silent.

use super::{BACKOFF_CAP, BACKOFF_FIRST, MetaClient, Seen};
use std::sync::Arc;
use std::time::Duration;
use undb_meta::{State, join_parts};
use undb_proto::v1::{self, ErrorCode, watch_event::Event};
use undb_runtime::{Backoff, Concern, Concerns};

/// Three keep-alives missed.
const SILENCE_MAX: Duration = Duration::from_secs(6);

/// Never returns.
pub(super) async fn follow(client: MetaClient) {
    let mut backoff = Backoff::new(BACKOFF_FIRST, BACKOFF_CAP);
    loop {
        let has_received = watch_once(&client).await;
        client.note(|seen| seen.following = false);
        if has_received {
            backoff.reset();
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// One watch, from where the mirror is to its end. True when it brought something.
async fn watch_once(client: &MetaClient) -> bool {
    let (address, mut rpc) = client.0.leader.current();
    let state = client.state();
    let cluster = state.cluster();
    let request = v1::WatchRequest {
        cluster_id: cluster.cluster_id.clone(),
        from_revision: state.revision(),
        incarnation: cluster.incarnation,
        takes_parts: true,
        level: undb_types::LEVEL,
    };
    // Held during the watch, it would keep every record that is replaced meanwhile.
    drop(state);
    let mut stream = match tokio::time::timeout(SILENCE_MAX, rpc.watch(request)).await {
        Ok(Ok(response)) => response.into_inner(),
        Ok(Err(status)) => {
            let error = client.failed(&address, status.message());
            tracing::debug!(%error, "metadata watch refused");
            return false;
        }
        Err(_) => {
            let error = client.failed(&address, "no answer in time");
            tracing::debug!(%error, "metadata watch refused");
            return false;
        }
    };
    let mut has_received = false;
    let mut parts = v1::MetaImage::default();
    loop {
        let mut event = match tokio::time::timeout(SILENCE_MAX, stream.message()).await {
            Ok(Ok(Some(event))) => event,
            Ok(Ok(None)) => return has_received,
            Ok(Err(_)) | Err(_) => {
                let error = client.failed(&address, "the watch was interrupted");
                tracing::debug!(%error, "metadata watch ended");
                return has_received;
            }
        };
        if let Some(error) = &event.error {
            match error.code() {
                ErrorCode::NotLeader => client.0.leader.redirected(&address, &event.leader_address),
                _ => {
                    tracing::warn!(address, error = error.message, "metadata watch refused");
                    let _turned_to_the_next = client.failed(&address, &error.message);
                }
            }
            return has_received;
        }
        event.event = match event.event {
            Some(Event::SnapshotPart(part)) => {
                parts = join_parts(parts, part);
                continue;
            }
            Some(Event::Snapshot(last)) => {
                Some(Event::Snapshot(join_parts(std::mem::take(&mut parts), last)))
            }
            other => other,
        };
        if !client.take(event) {
            let _turned_to_the_next =
                client.failed(&address, "the member's metadata updates cannot be applied");
            return has_received;
        }
        has_received = true;
    }
}

impl MetaClient {
    /// Puts an event into the mirror; false when it does not fit and the watch must begin again.
    fn take(&self, event: v1::WatchEvent) -> bool {
        let revision = {
            let mut state = self.0.state.write();
            match event.event {
                Some(Event::Snapshot(image)) => match State::from_image(image) {
                    Ok(snapshot) if is_newer(&state, &snapshot) => *state = Arc::new(snapshot),
                    Ok(snapshot) => {
                        let (ours, theirs) = (state.revision(), snapshot.revision());
                        crate::count_intercepted("control", v1::Rule::GoesBack);
                        tracing::warn!(
                            ours,
                            theirs,
                            "rejected metadata that is older than this process has already seen"
                        );
                        let message = "it rejects the metadata, which is older than what it has already seen; if \
                                       metadata was replaced on purpose, restart this process";
                        Concerns::of_process()
                            .note(Concern::warning("older metadata", message), 2 * SILENCE_MAX);
                        return false;
                    }
                    Err(error) => {
                        tracing::error!(%error, "metadata snapshot cannot be used");
                        return false;
                    }
                },
                Some(Event::Change(change)) if event.revision > state.revision() => {
                    Arc::make_mut(&mut state).absorb(event.revision, change);
                }
                Some(Event::Change(_) | Event::KeepAlive(_) | Event::SnapshotPart(_)) | None => {}
            }
            state.revision()
        };
        // After the mirror has changed: whoever waits for this revision reads the mirror at once.
        self.note(|seen| *seen = Seen { revision, following: true, begun: true });
        true
    }

    fn note(&self, change: impl FnOnce(&mut Seen)) {
        self.0.seen.send_modify(change);
    }
}

/// A snapshot of the same cluster that is not behind: an old member never takes us back, and one that knows nothing
/// is no successor of one that knew something, whatever it calls itself.
fn is_newer(ours: &State, theirs: &State) -> bool {
    let (a, b) = (ours.cluster(), theirs.cluster());
    if a.cluster_id.is_empty() {
        return true;
    }
    if theirs.is_blank() && !ours.is_blank() {
        return false;
    }
    a.cluster_id == b.cluster_id && (b.incarnation, theirs.revision()) >= (a.incarnation, ours.revision())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mirror_that_knows_something_is_never_replaced_by_an_empty_one() {
        let state = |next_id, incarnation, revision| {
            let cluster =
                v1::ClusterRecord { cluster_id: "c".into(), incarnation, next_id, ..Default::default() };
            let image =
                v1::MetaImage { format_version: 1, revision, cluster: Some(cluster), ..Default::default() };
            State::from_image(image).expect("whole")
        };
        let ours = state(40, 1, 100);
        assert!(!is_newer(&ours, &state(1, 2, 1 << 21)), "it began after its disk was lost");
        assert!(is_newer(&ours, &state(1 << 18, 2, 1 << 21)), "it was restored");
        assert!(is_newer(&state(1, 1, 3), &state(1, 1, 4)), "a cluster that begins");
    }
}
