//! Judging tickets by the last trust record.
//!
//! Invariant: neither its version nor, within an incarnation, its time goes back, in whatever order records come.

use crate::sign::signed_part;
use crate::{Pass, Refused, TICKET_BYTES_MAX};
use prost::Message;
use ring::signature::{ED25519, UnparsedPublicKey};
use std::collections::HashMap;
use std::sync::Arc;
use undb_proto::v1;

/// The last trust record. The default has none, and refuses every ticket. Clones are cheap.
#[derive(Clone, Debug, Default)]
pub struct Verifier {
    now_ms: u64,
    known: Arc<Known>,
}

#[derive(Debug, Default)]
struct Known {
    trust: v1::Trust,
    /// By tenant and subject: the lowest revision that counts.
    floors: HashMap<String, HashMap<String, u64>>,
}

/// What a trust record has brought.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Learned {
    Nothing,
    /// Worth writing down now and then.
    Time,
    /// Keys or withdrawals: to be written down at once.
    Version,
}

impl Verifier {
    /// Takes a record from the control plane, or from the own disk, unless it is older.
    pub fn learn(&mut self, trust: &v1::Trust) -> Learned {
        let order = |trust: &v1::Trust| trust.version.map(|version| (version.incarnation, version.revision));
        let (ours, theirs) = (order(&self.known.trust), order(trust));
        let is_foreign = ours.is_some() && trust.cluster_id != self.known.trust.cluster_id;
        let is_unused = ours.is_none() && trust.keys.is_empty();
        if is_foreign || is_unused || theirs < ours || (theirs > ours && trust.only_time) {
            return Learned::Nothing;
        }
        if theirs == ours {
            let is_later = trust.now_ms > self.now_ms;
            self.now_ms = self.now_ms.max(trust.now_ms);
            return if is_later { Learned::Time } else { Learned::Nothing };
        }
        let mut floors: HashMap<String, HashMap<String, u64>> = HashMap::new();
        for withdrawal in &trust.withdrawals {
            let of_tenant = floors.entry(withdrawal.tenant.clone()).or_default();
            let floor = of_tenant.entry(withdrawal.subject.clone()).or_default();
            *floor = withdrawal.revision.max(*floor);
        }
        // Metadata that was rebuilt has a time of its own, and no older ticket counts.
        let goes_on = ours.map(|order| order.0) == theirs.map(|order| order.0);
        self.now_ms = if goes_on { self.now_ms.max(trust.now_ms) } else { trust.now_ms };
        self.known = Arc::new(Known { trust: trust.clone(), floors });
        Learned::Version
    }

    /// True: it had the record of another cluster, and has none now. The empty name says nothing.
    pub fn forget_unless_of(&mut self, cluster_id: &str) -> bool {
        let is_foreign =
            self.version().is_some() && !cluster_id.is_empty() && self.known.trust.cluster_id != cluster_id;
        if is_foreign {
            *self = Self::default();
        }
        is_foreign
    }

    /// None: it has no record.
    pub fn version(&self) -> Option<v1::TrustVersion> {
        self.known.trust.version
    }

    /// The control plane's time, as last heard.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// The record, for somebody who has the version `known`; whole, as for the disk, with none.
    pub fn trust(&self, known: Option<v1::TrustVersion>) -> Option<v1::Trust> {
        let (trust, now_ms) = (&self.known.trust, self.now_ms);
        let version = Some(trust.version?);
        Some(match known == version {
            true => {
                let cluster_id = trust.cluster_id.clone();
                v1::Trust { cluster_id, version, now_ms, only_time: true, ..Default::default() }
            }
            false => v1::Trust { now_ms, ..trust.clone() },
        })
    }

    /// Checks the signature, and all that `check` does.
    pub fn verify(&self, ticket: &[u8]) -> Result<Pass, Refused> {
        if ticket.len() > TICKET_BYTES_MAX {
            return Err(Refused::Forged);
        }
        let signed = v1::SignedTicket::decode(ticket).map_err(|_| Refused::Forged)?;
        let key = self.key(signed.key_id)?;
        UnparsedPublicKey::new(&ED25519, &key.key[..])
            .verify(&signed_part(&signed.body), &signed.signature)
            .map_err(|_| Refused::Forged)?;
        let ticket = v1::Ticket::decode(signed.body).map_err(|_| Refused::Forged)?;
        if ticket.cluster_id != self.known.trust.cluster_id {
            return Err(Refused::Forged);
        }
        let pass = Pass::new(ticket, signed.key_id);
        self.check(&pass).map(|()| pass)
    }

    /// Whether a ticket that was verified still counts.
    pub fn check(&self, pass: &Pass) -> Result<(), Refused> {
        let ticket = pass.ticket();
        self.key(pass.key_id)?;
        if ticket.expires_at_ms <= self.now_ms {
            return Err(Refused::Expired);
        }
        if self.is_withdrawn(pass) { Err(Refused::Withdrawn) } else { Ok(()) }
    }

    /// Whatever the time: for what began under the ticket, and may outlive it.
    pub fn is_withdrawn(&self, pass: &Pass) -> bool {
        let ticket = pass.ticket();
        let floor = |tenant: &str, subject: &str| {
            self.known.floors.get(tenant).and_then(|floors| floors.get(subject)).copied().unwrap_or(0)
        };
        let floor = floor("", "").max(floor(&ticket.tenant, "")).max(floor(&ticket.tenant, &ticket.subject));
        // Metadata that was restored may have forgotten a withdrawal.
        let is_of_before = ticket.incarnation < self.version().unwrap_or_default().incarnation;
        is_of_before || ticket.revision < floor || self.key(pass.key_id).is_err()
    }

    fn key(&self, key_id: u64) -> Result<&v1::PublicKey, Refused> {
        self.known.trust.keys.iter().find(|key| key.key_id == key_id).ok_or(Refused::UnknownKey)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Signer;

    fn signer(key_id: u64, seed: u8) -> Signer {
        Signer::new(key_id, &[seed; 32]).expect("32 bytes")
    }

    fn trust(revision: u64, now_ms: u64, withdrawn: &[(&str, &str)]) -> v1::Trust {
        let withdrawal = |(tenant, subject): &(&str, &str)| v1::Withdrawal {
            tenant: tenant.to_string(),
            subject: subject.to_string(),
            revision,
            until_ms: 0,
        };
        v1::Trust {
            cluster_id: "c".into(),
            version: Some(v1::TrustVersion { incarnation: 1, revision }),
            now_ms,
            only_time: false,
            keys: vec![signer(1, 1).public_key()],
            withdrawals: withdrawn.iter().map(withdrawal).collect(),
        }
    }

    fn ticket(revision: u64) -> v1::Ticket {
        let (cluster_id, tenant, subject) = ("c".into(), "shop".into(), "ann".into());
        let lasting = v1::Ticket { incarnation: 1, expires_at_ms: 1000, ..Default::default() };
        v1::Ticket { cluster_id, tenant, subject, revision, ..lasting }
    }

    fn knowing(trust: &v1::Trust) -> Verifier {
        let mut verifier = Verifier::default();
        assert_eq!(verifier.learn(trust), Learned::Version);
        verifier
    }

    #[test]
    fn only_what_a_trusted_key_has_signed_for_this_cluster_counts() {
        let verifier = knowing(&trust(5, 0, &[]));
        let judge = |by: Signer, ticket| verifier.verify(&by.sign(&ticket).expect("small")).err();
        assert_eq!(judge(signer(1, 1), ticket(5)), None);
        assert_eq!(judge(signer(1, 2), ticket(5)), Some(Refused::Forged));
        assert_eq!(judge(signer(2, 2), ticket(5)), Some(Refused::UnknownKey));
        let foreign = v1::Ticket { cluster_id: "other".into(), ..ticket(5) };
        assert_eq!(judge(signer(1, 1), foreign), Some(Refused::Forged));
        let signed = signer(1, 1).sign(&ticket(5)).expect("small");
        assert!(Verifier::default().verify(&signed).is_err());
        for at in 0..signed.len() {
            let mut bad = signed.to_vec();
            bad[at] ^= 1;
            assert!(verifier.verify(&bad).is_err() && verifier.verify(&signed[..at]).is_err(), "byte {at}");
        }
    }

    #[test]
    fn a_withdrawal_ends_the_older_tickets_of_those_it_names() {
        let pass = |revision| Pass::new(ticket(revision), 1);
        for whom in [("shop", "ann"), ("shop", ""), ("", "")] {
            let verifier = knowing(&trust(6, 0, &[whom]));
            assert_eq!(verifier.check(&pass(5)), Err(Refused::Withdrawn));
            assert_eq!(verifier.check(&pass(6)), Ok(()));
        }
        assert_eq!(knowing(&trust(6, 0, &[("shop", "bob"), ("bank", "")])).check(&pass(5)), Ok(()));
        let version = Some(v1::TrustVersion { incarnation: 2, revision: 1 });
        let restored = knowing(&v1::Trust { version, ..trust(1, 0, &[]) });
        assert_eq!(restored.check(&pass(5)), Err(Refused::Withdrawn));
    }

    #[test]
    fn the_record_of_a_cluster_that_is_gone_makes_room_for_that_of_the_next() {
        let (mut verifier, pass) = (knowing(&trust(6, 0, &[])), Pass::new(ticket(6), 1));
        assert!(!verifier.forget_unless_of("") && !verifier.forget_unless_of("c"));
        assert_eq!(verifier.check(&pass), Ok(()));
        assert!(verifier.forget_unless_of("next") && verifier.check(&pass).is_err());
        let next = v1::Trust { cluster_id: "next".into(), ..trust(1, 0, &[]) };
        assert_eq!(verifier.learn(&next), Learned::Version);
    }

    #[test]
    fn time_and_version_never_go_back() {
        let (mut verifier, pass) = (knowing(&trust(6, 999, &[])), Pass::new(ticket(6), 1));
        assert_eq!(verifier.check(&pass), Ok(()));
        let later = knowing(&trust(6, 1000, &[])).trust(verifier.version()).expect("it has one");
        assert!(later.only_time && later.keys.is_empty());
        assert_eq!(verifier.learn(&later), Learned::Time);
        assert_eq!(verifier.learn(&trust(5, 2000, &[])), Learned::Nothing);
        assert_eq!(verifier.learn(&v1::Trust { only_time: true, ..trust(7, 0, &[]) }), Learned::Nothing);
        assert_eq!(verifier.learn(&trust(7, 10, &[])), Learned::Version);
        assert_eq!(verifier.check(&pass), Err(Refused::Expired));
    }
}
