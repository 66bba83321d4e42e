//! The integration tests of this crate. They form one program, so that they are compiled and linked once.

mod support;

mod backup_leases;
mod bulk;
mod compare;
mod durability;
mod encryption;
mod faults;
mod garbage;
mod idle;
mod limits;
mod moves;
mod older_disk;
mod recovery;
mod reshape;
mod snapshots;
mod three_stores;
mod tiers;
mod transactions;
mod written;
