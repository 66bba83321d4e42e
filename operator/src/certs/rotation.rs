//! The tokens of a ControlPlane and their staged rotation. Pure.
//!
//! A process accepts every line of its token file, sends the first line, and rereads the file while it runs.
//!
//! ```text
//! stage       lines       ends
//! Idle        old         when a rotation is requested
//! Trusting    old, new    after an hour, when every Pod accepts the new token
//! Switching   new, old    when the callers' Secrets are seen to hold the new token
//! Retiring    new, old    after an hour, when every caller sends the new token
//! Idle        new
//! ```
//! The lines and the stage are in one Secret, so each step is one write. An operator that restarts reads the stage and
//! continues. An outage of the operator can only make a stage longer.

use super::decide::SPREAD_SECONDS;
use super::secrets::{Data, bytes, number, text};
use base64::Engine;

pub(super) const CLIENT: &str = "token";
pub(super) const ADMIN: &str = "admin-token";
const NEXT_CLIENT: &str = "next.token";
const NEXT_ADMIN: &str = "next.admin-token";
const TRUSTING_SINCE: &str = "next.since";
const SWITCHING: &str = "switching";
const RETIRING_SINCE: &str = "previous.since";
const ROTATED_FOR: &str = "rotated-for";
const TOKEN_BYTES: usize = 32;

/// A token for clients and a token for administrators.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Pair {
    pub client: String,
    pub admin: String,
}

impl Pair {
    pub fn generate() -> Self {
        Self { client: new_token(), admin: new_token() }
    }
}

fn new_token() -> String {
    base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(rand::random::<[u8; TOKEN_BYTES]>())
}

/// The lines of an entry, without blank ones.
pub(super) fn lines(data: &Data, key: &str) -> Vec<String> {
    let text = data.get(key).map(|entry| String::from_utf8_lossy(&entry.0)).unwrap_or_default();
    text.lines().map(str::trim).filter(|line| !line.is_empty()).map(String::from).collect()
}

/// Whether the servers accept this line. They refuse a whole file if they refuse one of its lines.
pub(super) fn is_token(line: &str) -> bool {
    (8..=8192).contains(&line.len()) && line.bytes().all(|byte| byte.is_ascii_graphic())
}

#[derive(Clone, PartialEq, Eq)]
enum Stage {
    Idle,
    Trusting { next: Pair, since: u64 },
    Switching,
    Retiring { since: u64 },
}

/// The content of the Secret `NAME-token`.
pub(super) struct Tokens {
    /// Never empty.
    client: Vec<String>,
    /// Never empty.
    admin: Vec<String>,
    stage: Stage,
    /// The value of the annotation that the last rotation was for.
    rotated_for: String,
}

/// What the next step depends on.
pub(super) struct Inputs<'a> {
    /// The tokens in the user's Secret, if there is a usable one.
    pub provided: Option<&'a Pair>,
    /// Whether the operator generates the tokens. It does not if the spec names a Secret.
    pub may_generate: bool,
    /// The value of the annotation. A new value that is not empty requests a rotation.
    pub request: &'a str,
    /// The tokens in the callers' Secrets.
    pub published: Option<&'a Pair>,
    pub now: u64,
}

impl Tokens {
    /// Starts without a rotation. Both lists must have a line.
    pub fn new(client: Vec<String>, admin: Vec<String>, rotated_for: &str) -> Self {
        Self { client, admin, stage: Stage::Idle, rotated_for: rotated_for.into() }
    }

    /// Continues the rotation that the Secret records.
    pub fn resume(client: Vec<String>, admin: Vec<String>, data: &Data) -> Self {
        let next = text(data, NEXT_CLIENT).zip(text(data, NEXT_ADMIN));
        let stage = match (next.zip(number(data, TRUSTING_SINCE)), number(data, RETIRING_SINCE)) {
            (Some(((client, admin), since)), _) => Stage::Trusting { next: Pair { client, admin }, since },
            (None, Some(since)) => Stage::Retiring { since },
            (None, None) if data.contains_key(SWITCHING) => Stage::Switching,
            (None, None) => Stage::Idle,
        };
        Self { client, admin, stage, rotated_for: text(data, ROTATED_FOR).unwrap_or_default() }
    }

    pub fn data(&self) -> Data {
        let mut data =
            Data::from([bytes(CLIENT, &self.client.join("\n")), bytes(ADMIN, &self.admin.join("\n"))]);
        match &self.stage {
            Stage::Idle => {}
            Stage::Trusting { next, since } => data.extend([
                bytes(NEXT_CLIENT, &next.client),
                bytes(NEXT_ADMIN, &next.admin),
                bytes(TRUSTING_SINCE, &since.to_string()),
            ]),
            Stage::Switching => data.extend([bytes(SWITCHING, "true")]),
            Stage::Retiring { since } => data.extend([bytes(RETIRING_SINCE, &since.to_string())]),
        }
        if !self.rotated_for.is_empty() {
            data.extend([bytes(ROTATED_FOR, &self.rotated_for)]);
        }
        data
    }

    /// The tokens that callers send.
    pub fn current(&self) -> Pair {
        let first = |lines: &[String]| lines.first().cloned().unwrap_or_default();
        Pair { client: first(&self.client), admin: first(&self.admin) }
    }

    /// Takes at most one step, and describes it if users should know of it.
    pub fn advance(&mut self, inputs: &Inputs<'_>) -> Option<&'static str> {
        let has_spread = |since: u64| inputs.now >= since.saturating_add(SPREAD_SECONDS);
        if !inputs.may_generate {
            // The request must not start a rotation later, when the spec no longer names a Secret.
            self.rotated_for = inputs.request.into();
        }
        match self.stage.clone() {
            Stage::Idle => {
                let next = self.requested(inputs)?;
                self.rotated_for = inputs.request.into();
                Some(self.trust(next, inputs.now))
            }
            Stage::Trusting { next, since } => {
                // No caller has the pending tokens yet, so the user may still correct them.
                if let Some(provided) = inputs.provided.filter(|provided| **provided != next) {
                    withdraw(&mut self.client, &next.client);
                    withdraw(&mut self.admin, &next.admin);
                    return Some(self.trust(provided.clone(), inputs.now));
                }
                if !self.client.contains(&next.client) || !self.admin.contains(&next.admin) {
                    // Somebody has removed a line, so the Pods need their hour again.
                    return Some(self.trust(next, inputs.now));
                }
                if !has_spread(since) {
                    return None;
                }
                self.client.sort_by_key(|line| *line != next.client);
                self.admin.sort_by_key(|line| *line != next.admin);
                self.stage = Stage::Switching;
                Some("tokens: callers now get the new tokens, and the old ones are accepted for another hour")
            }
            Stage::Switching => {
                if inputs.published == Some(&self.current()) {
                    self.stage = Stage::Retiring { since: inputs.now };
                }
                None
            }
            Stage::Retiring { since } if has_spread(since) => {
                self.client.truncate(1);
                self.admin.truncate(1);
                self.stage = Stage::Idle;
                Some("tokens: the old tokens are no longer accepted")
            }
            Stage::Retiring { .. } => None,
        }
    }

    /// The tokens to rotate to, if a rotation is due.
    fn requested(&self, inputs: &Inputs<'_>) -> Option<Pair> {
        let current = self.current();
        if !inputs.may_generate {
            return inputs.provided.filter(|provided| **provided != current).cloned();
        }
        if inputs.request.is_empty() || inputs.request == self.rotated_for {
            return None;
        }
        Some(Pair::generate())
    }

    fn trust(&mut self, next: Pair, now: u64) -> &'static str {
        for (lines, token) in [(&mut self.client, &next.client), (&mut self.admin, &next.admin)] {
            if !lines.contains(token) {
                lines.push(token.clone());
            }
        }
        self.stage = Stage::Trusting { next, since: now };
        "tokens: the new tokens are now accepted, and callers get them in an hour"
    }
}

/// Removes a token, unless it is the one that callers send.
fn withdraw(lines: &mut Vec<String>, token: &str) {
    if lines.first().is_some_and(|first| first != token) {
        lines.retain(|line| line != token);
    }
}
