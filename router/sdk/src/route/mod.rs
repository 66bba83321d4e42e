//! Routes: the pure table, its copy on disk, and the task that keeps it fresh.

mod cache;
mod cache_file;
mod discover;
mod group;
mod live;
mod shards;
mod subscribe;
mod table;
#[cfg(test)]
mod tests;
mod wrong_port;

pub(crate) use cache::Cache;
pub(crate) use discover::{Discovery, Resolved, discover, resolve, table_error};
pub(crate) use group::take_groups;
pub(crate) use live::LiveRoute;
pub(crate) use subscribe::subscribe;
pub(crate) use table::{RouteTable, ShardRoute, pick};
pub(crate) use wrong_port::{ExpectedPort, PortCheck};
