//! gRPC the way every part of UNDB speaks it: windows large enough for values, no Nagle, and
//! keep-alives that notice a peer that went away without a word.

mod channel;
mod detour;
#[cfg(feature = "server")]
mod forward;
mod frames;
#[cfg(feature = "server")]
pub mod framing;
mod halves;
mod keep_alive;
mod leader;
#[cfg(feature = "server")]
mod serve;
#[cfg(feature = "server")]
pub mod spliced;
#[cfg(feature = "server")]
mod unfinished;

pub use channel::{AuthChannel, auth_channel, channel, channel_over, patient_channel, patient_channel_with};
pub use detour::{Detours, FORWARD_SERVICE, PROBE_PATH};
#[cfg(feature = "server")]
pub use forward::{forward, forwarding_target};
pub use halves::Halves;
pub use keep_alive::TransferProgress;
pub use leader::Leader;
#[cfg(feature = "server")]
pub use serve::{bind, serve, serve_over};

#[cfg(feature = "server")]
pub use tonic::service::Routes;
pub use tonic::transport::Channel;

/// Largest message in bytes; give it to each client and server with `max_decoding_message_size`
/// and `max_encoding_message_size`.
pub const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// What a caller can send of one call that nobody reads.
pub const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
