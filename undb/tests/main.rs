//! The integration tests of this crate. They form one program, so that they are compiled and linked once.

mod harness;

mod backup;
mod balance;
mod bench;
mod changes;
mod cli;
mod compat;
mod completions;
mod dev;
mod encryption;
mod full_disk;
mod gate;
mod gateway;
mod graph;
mod http;
mod import;
mod import_redis;
mod limits;
mod links;
mod lost_quorum;
mod lost_store;
mod moving;
mod planner;
mod plans;
mod recover;
mod relay;
mod split_holds;
mod storage;
mod stores;
mod tls;
mod traces;
mod workers;
