//! The integration tests of this crate. They form one program, so that they are compiled and linked once.

mod support;

mod behaviour;
mod compression;
mod crash;
mod damage;
mod deleted;
mod faults;
mod filters;
mod golden;
mod ingest;
mod model;
