//! The integration tests of this crate. They form one program, so that they are compiled and linked once.

mod cache;
mod device;
mod encrypted;
mod ext4;
mod os;
mod overlay;
mod sim;
mod written;
