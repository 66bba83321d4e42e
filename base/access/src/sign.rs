//! Signing tickets.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use prost::Message;
use ring::signature::{Ed25519KeyPair, KeyPair};
use undb_proto::v1;

/// Of a signed ticket: it fits a header.
pub const TICKET_BYTES_MAX: usize = 4096;
/// No ticket lives longer, so no withdrawal has to.
pub const TICKET_MS_MAX: u64 = 15 * 60 * 1000;

/// Signed before the body: a signature of ours means nothing else, and no later format.
const PURPOSE: &[u8] = b"undb ticket 1\0";

const TEXT_BEGINNING: &str = "undb-ticket.";

/// A key that signs.
pub struct Signer {
    key_id: u64,
    pair: Ed25519KeyPair,
}

impl Signer {
    /// None: the seed has not 32 bytes.
    pub fn new(key_id: u64, seed: &[u8]) -> Option<Self> {
        Some(Self { key_id, pair: Ed25519KeyPair::from_seed_unchecked(seed).ok()? })
    }

    /// What a trust record says of it.
    pub fn public_key(&self) -> v1::PublicKey {
        v1::PublicKey { key_id: self.key_id, key: Bytes::copy_from_slice(self.pair.public_key().as_ref()) }
    }

    /// None: it would be larger than [`TICKET_BYTES_MAX`].
    pub fn sign(&self, ticket: &v1::Ticket) -> Option<Bytes> {
        let body = ticket.encode_to_vec();
        let signature = Bytes::copy_from_slice(self.pair.sign(&signed_part(&body)).as_ref());
        let signed = v1::SignedTicket { body: body.into(), key_id: self.key_id, signature }.encode_to_vec();
        (signed.len() <= TICKET_BYTES_MAX).then(|| signed.into())
    }
}

/// What a ticket says of itself: for its holder, who has it from access. Never for a decision about somebody else.
pub fn read_unverified(ticket: &[u8]) -> Option<v1::Ticket> {
    v1::Ticket::decode(v1::SignedTicket::decode(ticket).ok()?.body).ok()
}

/// A ticket as a bearer token.
pub fn ticket_text(ticket: &[u8]) -> String {
    format!("{TEXT_BEGINNING}{}", URL_SAFE_NO_PAD.encode(ticket))
}

/// True for a bearer token that says that it is a ticket.
pub fn is_ticket(token: &str) -> bool {
    token.starts_with(TEXT_BEGINNING)
}

/// The way back from [`ticket_text`].
pub fn ticket_of_text(token: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(token.strip_prefix(TEXT_BEGINNING)?).ok()
}

pub(crate) fn signed_part(body: &[u8]) -> Vec<u8> {
    [PURPOSE, body].concat()
}
