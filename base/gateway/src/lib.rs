//! The public gRPC gateway (docs/develop/gateway.md), generated from `proto/`. Proxies serve it, and the SDK can call it.
//!
//! Fields may be added, but never changed or reused.

/// Version 1 of the service.
pub mod v1 {
    #![allow(clippy::all, missing_docs)]
    include!("../generated/undb.gateway.v1.rs");
}

/// The encoded `FileDescriptorSet` of the service.
pub const DESCRIPTOR: &[u8] = include_bytes!("../generated/descriptor.bin");

/// The trailer with the code of an error.
pub const ERROR_CODE_TRAILER: &str = "undb-error-code";
/// The trailer with an encoded [`v1::Error`].
pub const ERROR_TRAILER: &str = "undb-error-bin";
/// The most keys in a `MultiGetRequest`.
pub const MULTI_GET_KEYS_MAX: usize = 10_000;
/// The most gets in a `StreamGetsRequest`.
pub const STREAM_GETS_MAX: usize = 256;
/// The largest value that `StreamGets` returns.
pub const STREAM_VALUE_BYTES_MAX: usize = 64 << 10;
