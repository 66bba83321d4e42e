//! Graphs and push-down against real stores. The tests share one `undb dev`; each has tables of its own.

pub mod world;

pub mod doors;
mod import;
mod pushdown;
mod reads;
mod tck;
mod writes;
