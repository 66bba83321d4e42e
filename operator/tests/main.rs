//! The integration tests of this crate. They form one program, so that they are compiled and linked once.

mod api_server;
mod chart;
mod crds;
mod crds_doc;
mod real_objects;
mod real_stores;
mod real_webhooks;
