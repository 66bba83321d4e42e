//! The integration tests of this crate. They form one program, so that they are compiled and linked once.

mod saved;
mod spec;
mod updates;
