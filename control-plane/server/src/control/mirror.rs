//! While no member of metadata leads, control offers what it last saw to each: one that has lost its disk may have to
//! rebuild it (`meta/mirrors.rs`).
//!
//! The mirror is in memory only. So control needs no volume, and there is no second file with the secrets of metadata.

use super::shared::Control;
use futures::future::join_all;
use std::time::Duration;
use tokio::time::timeout;
use undb_meta::State;
use undb_proto::v1::{self, mirrors_client::MirrorsClient};
use undb_runtime::Credentials;
use undb_runtime::rpc::{AuthChannel, MESSAGE_BYTES_MAX, auth_channel};

const OFFER_EVERY: Duration = Duration::from_millis(500);
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
const SENT_WITHIN: Duration = Duration::from_secs(60);

/// To each by itself, so that a silent member holds up no other. Never returns.
pub(super) async fn keep_offering(control: Control, members: Vec<String>, credentials: Credentials) {
    let mut offers = Vec::new();
    for address in members {
        // An address that cannot be has kept the process from starting.
        let Ok(channel) = auth_channel(&address, credentials.clone()) else { continue };
        let member = MirrorsClient::new(channel).max_encoding_message_size(MESSAGE_BYTES_MAX);
        offers.push(offer_to(control.clone(), address, member));
    }
    join_all(offers).await;
}

async fn offer_to(control: Control, address: String, mut member: MirrorsClient<AuthChannel>) {
    loop {
        tokio::time::sleep(OFFER_EVERY).await;
        let is_following = control.0.meta.seen().borrow().following;
        let state = control.0.meta.state();
        if is_following || state.is_blank() {
            continue;
        }
        let head = head_of(&control, &state);
        let answer = timeout(ANSWER_WITHIN, member.offer(head.clone())).await;
        if !matches!(answer, Ok(Ok(answer)) if answer.get_ref().is_wanted) {
            continue;
        }
        let parts = tokio_stream::iter(parts_of(head, &state));
        match timeout(SENT_WITHIN, member.deliver(parts)).await {
            Ok(Ok(_)) => tracing::info!(address, "mirror sent to a member without metadata"),
            Ok(Err(status)) => {
                tracing::warn!(address, problem = status.message(), "failed to send the metadata mirror")
            }
            Err(_) => {
                tracing::warn!(address, problem = "no answer in time", "failed to send the metadata mirror")
            }
        }
    }
}

fn head_of(control: &Control, state: &State) -> v1::MirrorHead {
    let (own, lease) = (&control.0.lease, state.control_lease());
    v1::MirrorHead {
        cluster_id: state.cluster().cluster_id.clone(),
        address: own.address().into(),
        incarnation: state.cluster().incarnation,
        control_lease: lease.epoch,
        is_holder: lease.owner == own.owner(),
        revision: state.revision(),
        // The last renewal of the lease: a copy has no later time of metadata.
        as_of_ms: lease.expires_at_ms.saturating_sub(control.0.tuning.lease_ttl_ms),
        decides_for_ms: u64::try_from(own.left().as_millis()).unwrap_or(u64::MAX),
    }
}

/// Without the keys that sign tickets: rebuilt metadata draws a new one.
fn parts_of(head: v1::MirrorHead, state: &State) -> Vec<v1::MirrorPart> {
    let mut head = Some(head);
    let part = |mut image: v1::MetaImage| {
        image.rights.iter_mut().for_each(|rights| rights.signing = None);
        v1::MirrorPart { head: head.take(), image: Some(image) }
    };
    state.image_parts().map(part).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_that_signs_tickets_is_not_sent() {
        let signing = Some(v1::Signing { revision: 3, ..Default::default() });
        let rights = Some(v1::Rights { signing, ..Default::default() });
        let state = State::from_image(v1::MetaImage { format_version: 1, rights, ..Default::default() });
        let parts = parts_of(v1::MirrorHead::default(), &state.expect("whole"));
        let rights = Vec::from_iter(parts.into_iter().filter_map(|part| part.image?.rights));
        assert_eq!(rights, [v1::Rights::default()]);
    }
}
