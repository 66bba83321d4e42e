//! Tickets: how they are signed and judged, and which keys they open (docs/operate/access-control.md).
//!
//! ```text
//! token --Login--> access: Signer::sign --ticket--> client --> store, router, proxy: Verifier::verify --> Pass
//!                  metadata --Trust, in heartbeats and routes--> Verifier::learn        Verifier::check, Pass::allows
//! ```
//! `verify` costs a signature, once for a session and ticket. `check` and `allows` cost a few comparisons.
//!
//! Never: I/O, async, a clock (the time is that of the last trust record), randomness.

mod error;
mod pass;
mod refusals;
mod sign;
mod stops;
mod token;
mod verify;

pub use error::Refused;
pub use pass::{Pass, Verb};
pub use refusals::{ADMINISTRATOR, CLIENT, REFUSALS_MAX, Refusal, Refusals, UNKNOWN, cut};
pub use sign::{
    Signer, TICKET_BYTES_MAX, TICKET_MS_MAX, is_ticket, read_unverified, ticket_of_text, ticket_text,
};
pub use stops::Stops;
pub use token::{is_service_account_token, is_user_secret, new_token, token_hash, token_id, user_of_token};
pub use verify::{Learned, Verifier};
