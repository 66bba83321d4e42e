//! The keys that sign tickets, the tickets that are withdrawn, and the trust record that tells both.
//!
//! ```text
//! key: added --PUBLISHED_MS--> signs --a newer one signs--> verifies --its tickets have expired--> forgotten
//! ```

use crate::{Reject, State};
use std::collections::BTreeSet;
use undb_access::{Signer, TICKET_MS_MAX};
use undb_proto::v1;

/// Stores and routers have heard of a key by then.
const PUBLISHED_MS: u64 = 30_000;
/// Every ticket made until now has expired so much later: their time is ahead by a control lease, ten minutes at most.
const EXPIRED_MS: u64 = TICKET_MS_MAX + 10 * 60 * 1000;
const KEYS_MAX: usize = 8;
/// Beyond these, one withdrawal stands for many: more clients log in again than had to, and the record stays small.
const OF_TENANT_MAX: usize = 32;
const WITHDRAWALS_MAX: usize = 256;

impl State {
    /// The trust record for somebody who has the version `known`. Costs nothing but for a new version. None: there has never
    /// been anything to tell.
    pub fn trust(&self, known: Option<v1::TrustVersion>) -> Option<v1::Trust> {
        let signing = &self.rights.signing;
        if self.cluster.cluster_id.is_empty() || (signing.keys.is_empty() && known.is_none()) {
            return None;
        }
        let version =
            Some(v1::TrustVersion { incarnation: self.cluster.incarnation, revision: signing.revision });
        let (cluster_id, now_ms) = (self.cluster.cluster_id.clone(), self.access_time_ms());
        let mut trust =
            v1::Trust { cluster_id, version, now_ms, only_time: version == known, ..Default::default() };
        if !trust.only_time {
            let public =
                |key: &v1::SigningKey| v1::PublicKey { key_id: key.key_id, key: key.public_key.clone() };
            trust.keys = signing.keys.iter().map(public).collect();
            trust.withdrawals = signing.withdrawals.clone();
        }
        Some(trust)
    }

    /// What signs now: the newest key that everybody has heard of.
    pub fn signer(&self) -> Option<Signer> {
        let keys = &self.rights.signing.keys;
        let key = keys.iter().rfind(|key| key.signs_from_ms <= self.access_time_ms()).or(keys.first())?;
        Signer::new(key.key_id, &key.seed)
    }

    /// True after the first tenant, and after metadata was rebuilt.
    pub fn lacks_key(&self) -> bool {
        self.rights.signing.keys.is_empty() && !self.tenants().is_empty()
    }

    /// True when `Forget` would do something at this time of metadata.
    pub fn has_expired_trust(&self, now_ms: u64) -> bool {
        self.forget(now_ms).is_some()
    }

    pub(super) fn add_key(&self, op: v1::AddKey) -> Result<Option<v1::Signing>, Reject> {
        let mut signing = v1::Signing::clone(&self.rights.signing);
        let key =
            op.key.filter(|key| key.key_id != 0).ok_or_else(|| Reject::invalid("the key is missing"))?;
        let signer = Signer::new(key.key_id, &key.seed)
            .ok_or_else(|| Reject::invalid("a key must be 32 bytes long"))?;
        if signing.keys.iter().any(|known| op.if_none || known.key_id == key.key_id) {
            return Ok(None);
        }
        if op.replaces {
            signing.keys.clear();
        }
        if signing.keys.len() >= KEYS_MAX {
            let message = format!(
                "{KEYS_MAX} keys are still in use; wait half an hour, or replace them with --at-once"
            );
            return Err(Reject::conflict(message));
        }
        let signs_from_ms = if signing.keys.is_empty() { 0 } else { self.access_time_ms() + PUBLISHED_MS };
        signing.keys.push(v1::SigningKey { public_key: signer.public_key().key, signs_from_ms, ..key });
        Ok(Some(v1::Signing { revision: self.next_revision(), ..signing }))
    }

    /// Ends the tickets of these subjects; the empty one stands for the whole tenant.
    pub(super) fn withdraw<'a>(
        &self,
        tenant: &str,
        subjects: impl IntoIterator<Item = &'a str>,
    ) -> Option<v1::Signing> {
        let subjects: BTreeSet<&str> = subjects.into_iter().collect();
        if subjects.is_empty() {
            return None;
        }
        let (revision, until_ms) = (self.next_revision(), self.now_ms.saturating_add(EXPIRED_MS));
        let of = |tenant: &str, subject: &str| v1::Withdrawal {
            tenant: tenant.into(),
            subject: subject.into(),
            revision,
            until_ms,
        };
        let mut all = self.rights.signing.withdrawals.clone();
        all.retain(|old| old.tenant != tenant || !subjects.contains(old.subject.as_str()));
        all.extend(subjects.iter().map(|subject| of(tenant, subject)));
        if all.iter().filter(|one| one.tenant == tenant).count() > OF_TENANT_MAX {
            all.retain(|one| one.tenant != tenant);
            all.push(of(tenant, ""));
        }
        if all.len() > WITHDRAWALS_MAX {
            all = vec![of("", "")];
        }
        Some(v1::Signing { revision, keys: self.rights.signing.keys.clone(), withdrawals: all })
    }

    /// Without what no ticket needs any more; none: there is no such thing.
    pub(super) fn forget(&self, now_ms: u64) -> Option<v1::Signing> {
        // IMPORTANT: the record that lacks a withdrawal must itself say that those tickets have expired.
        let (now_ms, old) = (now_ms.min(self.access_time_ms()), &self.rights.signing);
        let first = old.keys.iter().rposition(|key| key.signs_from_ms.saturating_add(EXPIRED_MS) <= now_ms);
        let keys = old.keys[first.unwrap_or(0)..].to_vec();
        let withdrawals: Vec<_> =
            old.withdrawals.iter().filter(|one| one.until_ms > now_ms).cloned().collect();
        let is_less = keys.len() < old.keys.len() || withdrawals.len() < old.withdrawals.len();
        is_less.then(|| v1::Signing { revision: self.next_revision(), keys, withdrawals })
    }
}
