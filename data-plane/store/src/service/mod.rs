//! The gRPC services for clients.

pub(crate) mod bulk;
pub(crate) mod changes;
pub(crate) mod export;
pub(crate) mod forward;
pub(crate) mod kv;
pub(crate) mod relay;
pub(crate) mod snapshot;
pub(crate) mod transaction;
