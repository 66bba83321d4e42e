//! Transactions on real shards over trees in memory. They are unit tests so that the simulation can remove rules (`rules.rs`).

mod cases;
mod group;
mod history;
#[allow(dead_code)]
#[path = "../../../tests/support/mem_tree.rs"]
mod mem_tree;
mod public_bugs;
mod simulation;
mod snapshot_clients;
mod snapshot_rules;
mod snapshot_simulation;
