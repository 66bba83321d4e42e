//! The integration tests of this crate. They form one program, so that they are compiled and linked once.

mod support;

mod asleep;
mod gate;
mod health;
mod members;
mod whole;
