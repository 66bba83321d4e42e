//! Forecasts of load and size, and capacity plans, as pure functions.
//!
//! Nothing here reads a clock, a file or the network, so the same input always gives the same result.
//!
//! ```text
//! series.rs   hourly values, in which missing history is a gap and never a zero
//! forecast/   load by hour, the peak to provide for, growth in size, and the time until a limit
//! ```

mod forecast;
mod series;

pub use forecast::*;
pub use series::{Hour, Series};
