//! The console's pages, served from generated usage and a simulated control plane. Time is paused in these tests.

mod browser;
mod cluster;
mod escaping;
mod heat_map;
mod keys;
mod lists;
mod outages;
mod plans;
mod rights;
