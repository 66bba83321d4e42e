//! The W3C trace context, and how it follows a future.

use futures::future::Either;
use std::fmt;
use tokio::task::futures::TaskLocalFuture;

/// The length of a `traceparent` of version 00. Later versions may append fields.
const TRACEPARENT_LEN: usize = 55;

tokio::task_local! {
    static CURRENT: TraceContext;
}

/// A position in a distributed trace. It is displayed as a W3C `traceparent`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceContext {
    pub(super) trace_id: u128,
    pub(super) span_id: u64,
    pub(super) is_sampled: bool,
}

impl TraceContext {
    /// Parses the value of a W3C `traceparent` header. Returns `None` if it is malformed.
    pub fn parse(traceparent: &str) -> Option<Self> {
        let (known, rest) = traceparent.split_at_checked(TRACEPARENT_LEN)?;
        let mut fields = known.split('-');
        let mut field = |digits: usize| hex(fields.next()?, digits);
        let (version, trace_id, span_id, flags) = (field(2)?, field(32)?, field(16)?, field(2)?);
        let ends_well = rest.is_empty() || (version > 0 && rest.starts_with('-'));
        let is_valid = ends_well && version != 0xff && trace_id != 0 && span_id != 0;
        is_valid.then_some(Self { trace_id, span_id: span_id as u64, is_sampled: flags & 1 == 1 })
    }
}

fn hex(text: &str, digits: usize) -> Option<u128> {
    if text.len() != digits || !text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')) {
        return None;
    }
    u128::from_str_radix(text, 16).ok()
}

impl fmt::Display for TraceContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{:032x}-{:016x}-{:02x}", self.trace_id, self.span_id, u8::from(self.is_sampled))
    }
}

/// A future that may carry a trace context.
pub type Traced<F> = Either<F, TaskLocalFuture<TraceContext, F>>;

/// Makes every request that `future` sends to a store a part of the trace `context`. With `None`, the future runs
/// unchanged. Tasks that the future spawns do not inherit the context.
pub fn with_trace_context<F: Future>(context: Option<TraceContext>, future: F) -> Traced<F> {
    match context {
        Some(context) => Either::Right(CURRENT.scope(context, future)),
        None => Either::Left(future),
    }
}

/// The context of the future that is being polled.
pub fn current() -> Option<TraceContext> {
    CURRENT.try_with(|context| *context).ok()
}

/// Returns true if the current task belongs to a trace that is recorded.
pub fn is_sampled() -> bool {
    current().is_some_and(|context| context.is_sampled)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = "00-00112233445566778899aabbccddeeff-0123456789abcdef-01";

    #[test]
    fn a_traceparent_is_parsed_and_displayed() {
        let context = TraceContext::parse(GOOD).expect("well formed");
        assert_eq!((context.span_id, context.is_sampled), (0x0123_4567_89ab_cdef, true));
        assert_eq!(context.to_string(), GOOD);
        assert_eq!(TraceContext::parse(&format!("07{}-more", &GOOD[2..])), Some(context));
        let unsampled = TraceContext::parse(&format!("{}02", &GOOD[..53]));
        assert_eq!(unsampled, Some(TraceContext { is_sampled: false, ..context }));
    }

    #[test]
    fn a_malformed_traceparent_is_ignored() {
        for text in [
            String::new(),
            GOOD[..54].to_owned(),
            GOOD.to_uppercase(),
            GOOD.replace('-', "_"),
            GOOD.replace("-0011", "-+011"),
            GOOD.replace("0123456789abcdef", &"0".repeat(16)),
            GOOD.replace("00112233445566778899aabbccddeeff", &"0".repeat(32)),
            format!("{GOOD}-more"),
            format!("ff{}", &GOOD[2..]),
            format!("07{}more", &GOOD[2..]),
            format!("{}é", &GOOD[..54]),
        ] {
            assert_eq!(TraceContext::parse(&text), None, "{text}");
        }
    }
}
