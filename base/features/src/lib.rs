//! Pins one set of Cargo features for the libraries of the workspace.
//!
//! Cargo enables the features that the selected packages ask for. Without this crate, `cargo run`, `cargo test -p CRATE`
//! and `cargo test --workspace` would each build a library such as tower with other features, and then build everything
//! above it again. This crate asks for the union of the features.
//!
//! Programs depend on it. Libraries have it as a dev-dependency only, so that users of the SDK do not get it.
//! Its dependencies are generated, and the gate fails when they are out of date: see its Cargo.toml.
