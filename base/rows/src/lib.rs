//! Records seen as rows: how a data model lays them out, and what a store filters beside the data.

mod filter;
mod value;

pub use filter::{Compare, Filter};
pub use value::{Fields, Name, Value};
