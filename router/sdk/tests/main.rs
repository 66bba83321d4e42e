//! The integration tests of this crate. They form one program, so that they are compiled and linked once.

mod cluster;

mod admin;
mod faults;
mod locks;
mod scenarios;
mod transactions;
