//! The trust record on disk: `UNDBTRS1`, crc32c of the rest (u32 LE), a `v1::Trust`. It holds no secret, and may be deleted:
//! then no ticket counts until the control plane is heard. A cluster without tenants has none.

use crate::Guard;
use prost::Message;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use undb_proto::v1;

const MAGIC: &[u8] = b"UNDBTRS1";
/// After a restart without the control plane, tickets may count that expired so long before it went away.
const TIME_KEPT_EVERY_MS: u64 = 60_000;
const WRITE_EVERY: Duration = Duration::from_millis(200);

impl Guard {
    /// Takes what [`Guard::keep`] wrote. A damaged file is as good as none.
    pub fn recall(&self, file: &[u8]) {
        match decode(file) {
            Some(trust) => self.learn(&trust),
            None => tracing::warn!(
                "failed to read the saved trust record; users cannot connect until the control plane is \
                 reachable"
            ),
        }
    }

    /// Writes the record after it has changed, for ever. `write` may block, and replaces the file as a whole.
    pub async fn keep(&self, write: impl Fn(&[u8]) -> io::Result<()> + Send + Sync + 'static) {
        let (write, mut kept, mut has_failed) = (Arc::new(write), (None, 0), false);
        loop {
            self.learned.notified().await;
            let verifier = self.verifier();
            let now = (verifier.version(), verifier.now_ms());
            if now.0 == kept.0 && now.1.saturating_sub(kept.1) < TIME_KEPT_EVERY_MS {
                continue;
            }
            // An empty one replaces what was forgotten.
            let trust = verifier.trust(None).unwrap_or_default();
            let write = write.clone();
            let written = tokio::task::spawn_blocking(move || write(&encode(&trust))).await;
            match written.map_err(io::Error::other).and_then(|written| written) {
                Ok(()) => (kept, has_failed) = (now, false),
                // It is tried again when the time moves on.
                Err(error) if !std::mem::replace(&mut has_failed, true) => {
                    tracing::error!(%error, "failed to save the trust record; a restart would use an older \
                                             one");
                }
                Err(_) => {}
            }
            tokio::time::sleep(WRITE_EVERY).await;
        }
    }
}

fn encode(trust: &v1::Trust) -> Vec<u8> {
    let body = trust.encode_to_vec();
    [MAGIC, &crc32c::crc32c(&body).to_le_bytes()[..], &body[..]].concat()
}

fn decode(file: &[u8]) -> Option<v1::Trust> {
    let (sum, body) = file.strip_prefix(MAGIC)?.split_first_chunk::<4>()?;
    v1::Trust::decode(body).ok().filter(|_| u32::from_le_bytes(*sum) == crc32c::crc32c(body))
}
