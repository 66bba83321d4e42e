//! Trees over a real log: contents, garbage collection, crashes, formats.

mod contents;
mod convert;
mod crash;
mod damage;
mod format;
mod garbage;
mod install;
mod shared;
mod space;
mod upkeep;
mod world;
