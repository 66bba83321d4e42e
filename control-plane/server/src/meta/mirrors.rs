//! A process without metadata keeps the best mirror that control processes offer, for `rebuild`.
//!
//! It counts only while its control process goes on offering it: one that has fallen silent may have found metadata again,
//! and have seen more.

use super::service::MetaService;
use parking_lot::Mutex;
use prost::Message;
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Request, Response, Status, Streaming};
use undb_meta::rebuild::ControlMirror;
use undb_meta::{State, join_parts};
use undb_proto::v1;

const KEPT_FOR: Duration = Duration::from_secs(30);
/// After the start of this process. Control offers twice a second.
const FIRST_OFFER_WITHIN: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(100);
const SENT_WITHIN: Duration = Duration::from_secs(60);
/// Many times that of 100,000 shards.
const MIRROR_BYTES_MAX: usize = 256 << 20;
const LEASE_AWAITED_MAX: Duration = Duration::from_secs(60);

pub(super) struct Mirrors {
    begun: Instant,
    // Leaf lock. With the time of its last offer.
    best: Mutex<Option<(ControlMirror, Instant)>>,
}

/// The holder of the lease before others of its time: they may have seen more renewals, but no more of what people did.
fn rank(head: &v1::MirrorHead) -> (u32, u64, bool, u64) {
    (head.incarnation, head.control_lease, head.is_holder, head.revision)
}

impl Mirrors {
    pub fn new() -> Self {
        Self { begun: Instant::now(), best: Mutex::default() }
    }

    /// Waits only in the first moments of the process, and for that of the holder: another one brings fewer rights back.
    pub async fn best(&self) -> Option<ControlMirror> {
        let has_holders = || self.kept().is_some_and(|(mirror, _)| mirror.head.is_holder);
        while !has_holders() && self.begun.elapsed() < FIRST_OFFER_WITHIN {
            tokio::time::sleep(POLL).await;
        }
        self.kept().map(|(mirror, _)| mirror)
    }

    /// Until then control answers people by the metadata that was lost.
    pub async fn outwait_lease(&self) {
        let Some((mirror, offered)) = self.kept() else { return };
        let left = Duration::from_millis(mirror.head.decides_for_ms).min(LEASE_AWAITED_MAX);
        tokio::time::sleep_until(offered + left).await;
    }

    pub fn forget(&self) {
        *self.best.lock() = None;
    }

    fn kept(&self) -> Option<(ControlMirror, Instant)> {
        self.best.lock().clone().filter(|(_, offered)| offered.elapsed() < KEPT_FOR)
    }

    /// True: it is better than the one that is kept.
    fn note_offer(&self, head: &v1::MirrorHead) -> bool {
        match &mut *self.best.lock() {
            Some((mirror, offered)) if rank(&mirror.head) == rank(head) => {
                (mirror.head, *offered) = (head.clone(), Instant::now());
                false
            }
            Some((mirror, offered)) => rank(head) > rank(&mirror.head) || offered.elapsed() >= KEPT_FOR,
            None => true,
        }
    }
}

impl MetaService {
    fn wants(&self, head: &v1::MirrorHead) -> bool {
        self.replica().group.is_none()
            && head.cluster_id == self.0.cluster_id
            && self.0.mirrors.note_offer(head)
    }
}

#[tonic::async_trait]
impl v1::mirrors_server::Mirrors for MetaService {
    async fn offer(&self, request: Request<v1::MirrorHead>) -> Result<Response<v1::MirrorAnswer>, Status> {
        Ok(Response::new(v1::MirrorAnswer { is_wanted: self.wants(request.get_ref()) }))
    }

    async fn deliver(
        &self,
        request: Request<Streaming<v1::MirrorPart>>,
    ) -> Result<Response<v1::Empty>, Status> {
        let received = tokio::time::timeout(SENT_WITHIN, receive(request.into_inner())).await;
        let mirror = received
            .map_err(|_| Status::deadline_exceeded("the metadata mirror did not arrive in time"))??;
        // Of two that arrive at once the worse one may stay, until the better one is offered again.
        if self.wants(&mirror.head) {
            *self.0.mirrors.best.lock() = Some((mirror, Instant::now()));
        }
        Ok(Response::new(v1::Empty {}))
    }
}

async fn receive(mut parts: Streaming<v1::MirrorPart>) -> Result<ControlMirror, Status> {
    let (mut head, mut image, mut bytes) = (None, v1::MetaImage::default(), 0);
    while let Some(part) = parts.message().await? {
        bytes += part.encoded_len();
        if bytes > MIRROR_BYTES_MAX {
            return Err(Status::resource_exhausted(format!(
                "a metadata mirror must not exceed {MIRROR_BYTES_MAX} bytes"
            )));
        }
        head = head.or(part.head);
        image = join_parts(image, part.image.unwrap_or_default());
    }
    // Only the last part has a format version, so one that was cut off is refused.
    let state = State::from_image(image).map_err(|error| Status::invalid_argument(error.to_string()))?;
    let head =
        head.ok_or_else(|| Status::invalid_argument("the metadata mirror does not identify its sender"))?;
    Ok(ControlMirror { head, state })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_recovery_right_after_the_start_does_not_settle_for_the_mirror_that_came_first() {
        let mirrors = Mirrors::new();
        let keep = |is_holder| {
            let head = v1::MirrorHead { is_holder, ..Default::default() };
            *mirrors.best.lock() = Some((ControlMirror { head, state: State::default() }, Instant::now()));
        };
        keep(false);
        let holder = async {
            tokio::time::sleep(FIRST_OFFER_WITHIN / 2).await;
            keep(true);
        };
        let (best, ()) = tokio::join!(mirrors.best(), holder);
        assert!(best.expect("there").head.is_holder);
    }
}
