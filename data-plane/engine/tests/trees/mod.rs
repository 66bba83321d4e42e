//! Trees over a real log: contents, garbage collection, crashes, formats.

mod changes;
mod compression;
mod contents;
mod convert;
mod crash;
mod damage;
mod faults;
mod format;
mod garbage;
mod install;
mod jobs;
mod limits;
mod link_marks;
mod link_model;
mod links;
mod many;
mod model;
mod no_wait;
mod recovery;
mod reshape;
mod shared;
mod space;
mod tide;
mod totals;
mod upkeep;
mod world;
