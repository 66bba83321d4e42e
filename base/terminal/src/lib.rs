//! What the CLI and the importer share to deal with a person: text, notes on stderr, progress and standard input.
//!
//! It never knows a command, an exit code or a cluster.

pub mod bytes_text;
pub mod output;
pub mod progress;
pub mod stdin;
