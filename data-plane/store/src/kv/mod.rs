//! The `Kv` service: sessions, reads, writes.

mod connection;
mod read;
mod reply;
mod server;
mod session;
mod write;

pub use server::KvServer;
