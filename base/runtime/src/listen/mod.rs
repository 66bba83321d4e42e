//! Accepting connections: one way for every port of every role, so that nobody who reaches a port can
//! stop what the process does for others.
//!
//! ```text
//! accept ──> New ── TLS handshake ── first byte ── first call that a check lets through ──> Client | Peer
//!             │      5 s              10 s
//!             `── room or memory is needed: the oldest New one of the busiest source is closed
//! ```
//! Who knows the token has left `New` a moment after connecting. Who does not stays there, is heard
//! slowly, and can only push out its like. Clients may fill three quarters of the room: the cluster's own processes
//! find the rest.
//!
//! Invariants: connections and the files of the process together never need more descriptors than there
//! are; a listener with TLS never hands on a connection without it.
//!
//! Where to look: how many -> `slots`; how long -> `connection`; how fast -> `pace`; HTTP -> `http`.

#[cfg(feature = "server")]
mod connection;
mod descriptors;
#[cfg(feature = "server")]
mod handshake;
#[cfg(feature = "server")]
pub mod http;
#[cfg(feature = "server")]
mod in_progress;
#[cfg(feature = "server")]
mod listener;
mod pace;
mod peer;
#[cfg(feature = "server")]
mod plain;
mod slots;
#[cfg(feature = "server")]
mod unread;
mod unused;

#[cfg(feature = "server")]
pub use connection::Connection;
pub use descriptors::raise_descriptor_limit;
#[cfg(feature = "server")]
pub use listener::Listener;
pub use pace::Pace;
pub use peer::Peer;
pub use slots::{Full, Standing, descriptors_beside_listeners};
pub use unused::unused_address;

/// What a port speaks: it decides how a peer without TLS is told what is wrong, and how long one may be
/// silent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Speaks {
    /// gRPC; client certificates are asked for.
    Rpc,
    /// HTTP.
    Http,
    /// The Redis protocol.
    Resp,
    /// Bolt, the protocol of graph drivers.
    Bolt,
}

impl Speaks {
    fn name(self) -> &'static str {
        match self {
            Self::Rpc => "rpc",
            Self::Http => "http",
            Self::Resp => "resp",
            Self::Bolt => "bolt",
        }
    }
}

/// Why a connection was not taken, or was ended by us; a label of the metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reason {
    /// It made room for a newer one before it was let in.
    PushedOut,
    /// There was no room, and nobody to push out.
    NoRoom,
    /// As many clients as may be are there.
    TooManyClients,
    /// The process has no descriptor left.
    Descriptors,
    /// No TLS, or not in time.
    Handshake,
    /// It said nothing.
    Silent,
    /// Nothing moved for too long.
    Idle,
    /// It does not read its answers.
    Stalled,
    /// It tried too many wrong tokens.
    Guessing,
}

impl Reason {
    const ALL: [Self; 9] = [
        Self::PushedOut,
        Self::NoRoom,
        Self::TooManyClients,
        Self::Descriptors,
        Self::Handshake,
        Self::Silent,
        Self::Idle,
        Self::Stalled,
        Self::Guessing,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::PushedOut => "pushed_out",
            Self::NoRoom => "no_room",
            Self::TooManyClients => "too_many_clients",
            Self::Descriptors => "descriptors",
            Self::Handshake => "handshake",
            Self::Silent => "silent",
            Self::Idle => "idle",
            Self::Stalled => "stalled",
            Self::Guessing => "guessing",
        }
    }
}

fn count(speaks: Speaks, reason: Reason, by: u64) {
    metrics::counter!("undb_connections_refused_total", "protocol" => speaks.name(), "reason" => reason.name())
        .increment(by);
}
