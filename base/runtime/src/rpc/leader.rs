//! Finding the one process of several that answers: the leader of a group, the holder of a lease.
//!
//! ```text
//! configured members, in turn ── does not lead, names who does ──> that one, until it fails ──> in turn
//! ```
//! For callers that know only a list of addresses. Access and routing follow metadata, so they read who holds the
//! control lease and search for nobody. The SDK's admin calls go to any access process; none of those leads.

use super::{AuthChannel, auth_channel};
use crate::{Credentials, RuntimeError};
use parking_lot::Mutex;

/// Clients of the members; none connects before it is used.
pub struct Leader<C> {
    credentials: Credentials,
    client: fn(AuthChannel) -> C,
    // Leaf lock.
    inner: Mutex<Inner<C>>,
}

struct Inner<C> {
    /// Configured ones first; behind them the last one that a member named.
    known: Vec<(String, C)>,
    current: usize,
    configured: usize,
}

impl<C: Clone> Leader<C> {
    /// `client` makes a client of a channel.
    pub fn new(
        addresses: &[String],
        credentials: Credentials,
        client: fn(AuthChannel) -> C,
    ) -> Result<Self, RuntimeError> {
        let mut known = Vec::new();
        for address in addresses {
            known.push((address.clone(), client(auth_channel(address, credentials.clone())?)));
        }
        if known.is_empty() {
            let reason = "no member is configured".into();
            return Err(RuntimeError::Address { address: String::new(), reason });
        }
        let inner = Inner { configured: known.len(), known, current: 0 };
        Ok(Self { credentials, client, inner: Mutex::new(inner) })
    }

    /// The member to ask now.
    pub fn current(&self) -> (String, C) {
        let inner = self.inner.lock();
        inner.known[inner.current].clone()
    }

    /// A member did not answer: the next one is asked.
    pub fn failed(&self, address: &str) {
        let mut inner = self.inner.lock();
        // Others may have turned to the next one already.
        if inner.known[inner.current].0 == address {
            inner.current = (inner.current + 1) % inner.configured;
        }
    }

    /// A member does not lead, and may know who does.
    pub fn redirected(&self, from: &str, leader: &str) {
        if leader.is_empty() || leader == from {
            return self.failed(from);
        }
        let mut inner = self.inner.lock();
        if let Some(at) = inner.known.iter().position(|(known, _)| known == leader) {
            inner.current = at;
            return;
        }
        let Ok(channel) = auth_channel(leader, self.credentials.clone()) else { return };
        // One at a time: in the course of years there are many.
        let configured = inner.configured;
        inner.known.truncate(configured);
        inner.known.push((leader.to_owned(), (self.client)(channel)));
        inner.current = configured;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_one_that_is_named_is_asked_until_it_fails() {
        let addresses = ["127.0.0.1:1", "127.0.0.1:2"].map(String::from);
        let leader = Leader::new(&addresses, Credentials::default(), |_| ()).expect("addresses");
        let asked = || leader.current().0;
        assert_eq!(asked(), "127.0.0.1:1");
        leader.redirected("127.0.0.1:1", "127.0.0.1:3");
        assert_eq!(asked(), "127.0.0.1:3");
        leader.failed("127.0.0.1:1");
        assert_eq!(asked(), "127.0.0.1:3", "that was known");
        leader.failed("127.0.0.1:3");
        assert_eq!(asked(), "127.0.0.1:2");
        leader.redirected("127.0.0.1:2", "");
        assert_eq!(asked(), "127.0.0.1:1");
        leader.redirected("127.0.0.1:1", "not an address");
        assert_eq!(asked(), "127.0.0.1:1");
    }
}
