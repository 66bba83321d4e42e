//! Distributed tracing: the W3C trace context, spans, and the bounded queue that an exporter drains.
//!
//! ```text
//! traceparent -> Span::request (proxy) -> Span::client (SDK) -> Header.traceparent -> Span::follow (store)
//!                       `------------------------`-------> Tracer: sampler, rate limit, queue -> exporter
//! ```
//! ## Invariants
//! - Until [`install`] is called, a span allocates nothing and reads no clock. Only the `undb` binary calls it, so an
//!   application that uses the SDK passes its context on and records nothing.
//! - Recording never waits for the exporter. A span that exceeds a limit is dropped and counted.
//! - Names and error codes are `&'static str`, so they cannot contain a key or a value.

mod context;
mod span;
mod tracer;

pub use context::{TraceContext, Traced, current, is_sampled, with_trace_context};
pub use span::{Attribute, FinishedSpan, Span, SpanKind};
pub use tracer::{Sampler, count_dropped, install};
