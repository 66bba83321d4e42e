//! The integration tests of this crate. They form one program, so that they are compiled and linked once.

mod support;

mod basic;
mod cold;
mod crash;
mod end_segment;
mod faults;
mod golden;
mod many_segments;
mod model;
mod recycle;
mod salvage;
