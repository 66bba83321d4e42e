//! A span in progress. It only notes timestamps; the spans of its phases are built from them when it ends.

use super::context::{TraceContext, Traced, current, with_trace_context};
use super::tracer::{Tracer, installed};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::SystemTime;

/// The side of a call that a span describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpanKind {
    /// A request that this process serves.
    Server,
    /// A request that this process sends.
    Client,
    /// A phase of a request.
    Internal,
}

/// The value of a span's attribute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Attribute {
    /// An id or a status code.
    Number(u64),
    /// A name. It is never a key or a value.
    Text(String),
}

/// A span that is ready for export.
#[derive(Clone, Debug)]
pub struct FinishedSpan {
    /// The trace that it belongs to.
    pub trace_id: u128,
    /// Its own id.
    pub span_id: u64,
    /// `None` for the root of a trace.
    pub parent_id: Option<u64>,
    /// The first word of its name, such as `redis` or `store`.
    pub layer: &'static str,
    /// The second word of its name, such as `get`.
    pub operation: &'static str,
    /// The side of the call.
    pub kind: SpanKind,
    /// When it began.
    pub start: SystemTime,
    /// When it ended.
    pub end: SystemTime,
    /// Its attributes, by name.
    pub attributes: Vec<(&'static str, Attribute)>,
    /// The error code, if the operation failed.
    pub error: Option<&'static str>,
}

/// A handle to a span. It does nothing unless its request is sampled, and the default handle never does anything.
/// The span ends at [`Span::end`], or when its last handle is dropped.
#[derive(Clone, Default)]
pub struct Span(Option<Arc<ActiveSpan>>);

struct ActiveSpan {
    tracer: &'static Tracer,
    context: TraceContext,
    /// `None` once the span has ended. This is a leaf lock.
    recording: Mutex<Option<Recording>>,
}

struct Recording {
    span: FinishedSpan,
    /// The name and start of each phase. A phase lasts until the next phase begins or the span ends.
    phases: Vec<(&'static str, SystemTime)>,
}

impl Span {
    /// Begins the span of a client's request. Without a `parent`, the sampler may start a new trace.
    pub fn request(layer: &'static str, operation: &'static str, parent: Option<TraceContext>) -> Self {
        let Some(tracer) = installed() else { return Self::default() };
        let trace_id = parent.map_or_else(|| rand::random::<u128>().max(1), |parent| parent.trace_id);
        if !tracer.sampler.samples(trace_id, parent.map(|parent| parent.is_sampled)) {
            return Self::default();
        }
        let parent_id = parent.map(|parent| parent.span_id);
        Self::begin(tracer, (layer, operation), SpanKind::Server, trace_id, parent_id)
    }

    /// Like [`Span::request`], but only continues a sampled trace and never starts one.
    pub fn follow(layer: &'static str, operation: &'static str, traceparent: &str) -> Self {
        let parent = TraceContext::parse(traceparent).filter(|parent| parent.is_sampled);
        if parent.is_some() { Self::request(layer, operation, parent) } else { Self::default() }
    }

    /// Begins the span of an outgoing request in the current trace. Also returns the `traceparent` to send with the
    /// request, which is empty if the request is not traced.
    pub fn client(layer: &'static str, operation: &'static str) -> (Self, String) {
        let Some(parent) = current().filter(|parent| parent.is_sampled) else {
            return (Self::default(), String::new());
        };
        // An application records nothing here, so the server's span becomes a child of the application's span.
        let Some(tracer) = installed() else { return (Self::default(), parent.to_string()) };
        let parent_id = Some(parent.span_id);
        let span = Self::begin(tracer, (layer, operation), SpanKind::Client, parent.trace_id, parent_id);
        let traceparent = span.context().map(|context| context.to_string()).unwrap_or_default();
        (span, traceparent)
    }

    fn begin(
        tracer: &'static Tracer,
        (layer, operation): (&'static str, &'static str),
        kind: SpanKind,
        trace_id: u128,
        parent_id: Option<u64>,
    ) -> Self {
        if !tracer.admit(trace_id) {
            return Self::default();
        }
        let (span_id, start) = (new_span_id(), SystemTime::now());
        let span = FinishedSpan {
            trace_id,
            span_id,
            parent_id,
            layer,
            operation,
            kind,
            start,
            end: start,
            attributes: Vec::new(),
            error: None,
        };
        let context = TraceContext { trace_id, span_id, is_sampled: true };
        let recording = Mutex::new(Some(Recording { span, phases: Vec::new() }));
        Self(Some(Arc::new(ActiveSpan { tracer, context, recording })))
    }

    fn context(&self) -> Option<TraceContext> {
        self.0.as_ref().map(|active| active.context)
    }

    /// Makes this span the parent of the requests that `future` sends.
    pub fn scope<F: Future>(&self, future: F) -> Traced<F> {
        with_trace_context(self.context(), future)
    }

    fn update(&self, change: impl FnOnce(&mut Recording)) {
        let Some(active) = &self.0 else { return };
        if let Some(recording) = active.recording.lock().as_mut() {
            change(recording);
        }
    }

    /// Ends the current phase, if there is one, and begins the phase `name`.
    pub fn phase(&self, name: &'static str) {
        self.update(|recording| recording.phases.push((name, SystemTime::now())));
    }

    /// Adds a numeric attribute.
    pub fn number(&self, name: &'static str, value: u64) {
        self.update(|recording| recording.span.attributes.push((name, Attribute::Number(value))));
    }

    /// Adds a text attribute, which must not be a key or a value.
    pub fn text(&self, name: &'static str, value: &str) {
        self.update(|recording| recording.span.attributes.push((name, Attribute::Text(value.to_owned()))));
    }

    /// Marks the operation as failed. Error messages are not recorded, because they can quote keys.
    pub fn fail(&self, code: &'static str) {
        self.update(|recording| recording.span.error = Some(code));
    }

    /// Ends the span for all of its handles.
    pub fn end(&self) {
        if let Some(active) = &self.0 {
            active.end();
        }
    }
}

impl ActiveSpan {
    fn end(&self) {
        let Some(Recording { mut span, phases }) = self.recording.lock().take() else { return };
        // The wall clock can step back, but no span may end before it starts.
        span.end = SystemTime::now().max(span.start);
        let mut end = span.end;
        for (operation, start) in phases.into_iter().rev() {
            let start = start.clamp(span.start, end);
            self.tracer.enqueue(FinishedSpan {
                span_id: new_span_id(),
                parent_id: Some(span.span_id),
                operation,
                kind: SpanKind::Internal,
                start,
                end,
                attributes: Vec::new(),
                error: None,
                ..span
            });
            end = start;
        }
        self.tracer.enqueue(span);
    }
}

impl Drop for ActiveSpan {
    fn drop(&mut self) {
        self.end();
    }
}

fn new_span_id() -> u64 {
    rand::random::<u64>().max(1)
}
