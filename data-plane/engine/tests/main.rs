//! The integration tests of this crate. They form one program, so that they are compiled and linked once.

mod support;

mod conformance;
mod golden;
mod request_id_cache;
mod requests;
mod trees;
