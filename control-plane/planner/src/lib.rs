//! Forecasts of load and size, and capacity plans, as pure functions.
