//! The `Kv` service: sessions, reads, writes. And `Export`, the long read of a backup.

mod connection;
mod export;
mod query;
mod read;
mod reply;
mod server;
mod session;
mod write;

pub use export::ExportServer;
pub use server::KvServer;
pub(crate) use server::room_for_held_up;
