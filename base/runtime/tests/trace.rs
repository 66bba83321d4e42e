//! Tracing in a process that exports nothing, such as an application or a server with tracing off.

use futures::FutureExt;
use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use undb_runtime::trace::{Span, TraceContext, with_trace_context};

const SAMPLED: &str = "00-00112233445566778899aabbccddeeff-0123456789abcdef-01";

thread_local! {
    static ALLOCATIONS: Cell<usize> = const { Cell::new(0) };
}

struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

// SAFETY: every call is passed on to the system allocator unchanged.
#[allow(unsafe_code, reason = "an allocator cannot be implemented without it")]
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        unsafe { System.dealloc(pointer, layout) }
    }
}

async fn outgoing_traceparent() -> String {
    Span::client("sdk", "get").1
}

#[test]
fn spans_allocate_nothing_while_tracing_is_off() {
    let before = ALLOCATIONS.get();
    let proxy = Span::request("http", "GET", TraceContext::parse(SAMPLED));
    proxy.text("db.collection.name", "default");
    let sent = proxy.scope(outgoing_traceparent()).now_or_never();
    let store = Span::follow("store", "get", SAMPLED);
    store.phase("read");
    store.end();
    assert_eq!(ALLOCATIONS.get(), before);
    assert_eq!(sent.as_deref(), Some(""));
    std::hint::black_box(Box::new(1));
    assert_eq!(ALLOCATIONS.get(), before + 1, "the allocator counts");
}

#[test]
fn the_context_of_an_application_is_passed_on_only_if_it_is_sampled() {
    let sent =
        |text: &str| with_trace_context(TraceContext::parse(text), outgoing_traceparent()).now_or_never();
    assert_eq!(sent(SAMPLED).as_deref(), Some(SAMPLED));
    assert_eq!(sent(&format!("{}00", &SAMPLED[..53])).as_deref(), Some(""));
    assert_eq!(sent("malformed").as_deref(), Some(""));
}
