//! What strangers can do as often as they like: counted, and logged without filling the log.

use undb_runtime::Unlogged;

/// Strangers that were refused, on all connections.
#[derive(Debug, Default)]
pub struct Logins {
    tokens: Unlogged,
    browsers: Unlogged,
}

impl Logins {
    /// Counts a wrong password or token that came over `protocol`.
    pub fn refused(&self, protocol: &'static str) {
        metrics::counter!("undb_proxy_logins_refused_total", "protocol" => protocol).increment(1);
        if let Some(count) = self.tokens.due() {
            tracing::warn!(count, protocol, "rejected logins with an invalid token");
        }
    }

    /// Counts a web page that was hung up on.
    pub fn browser(&self) {
        metrics::counter!("undb_proxy_browsers_refused_total").increment(1);
        if let Some(count) = self.browsers.due() {
            tracing::warn!(
                count,
                "web pages tried to send commands through a browser; closed their connections"
            );
        }
    }
}
