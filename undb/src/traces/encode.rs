//! Converts finished spans to the protobuf messages of OTLP.

use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, InstrumentationScope, KeyValue};
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1 as otlp;
use prost::Message;
use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};
use undb_runtime::trace::{Attribute, FinishedSpan, SpanKind};

/// Describes the process that the spans come from.
pub fn resource(attributes: &BTreeMap<String, String>) -> Resource {
    let attributes = attributes.iter().map(|(name, value)| key_value(name, Attribute::Text(value.clone())));
    Resource { attributes: attributes.collect(), ..Default::default() }
}

/// Returns the body of an export request.
pub fn request(resource: Resource, spans: Vec<FinishedSpan>) -> Vec<u8> {
    let scope = InstrumentationScope { name: "undb".into(), ..Default::default() };
    let spans = spans.into_iter().map(span).collect();
    let scope_spans = vec![otlp::ScopeSpans { scope: Some(scope), spans, ..Default::default() }];
    let resource_spans =
        vec![otlp::ResourceSpans { resource: Some(resource), scope_spans, ..Default::default() }];
    ExportTraceServiceRequest { resource_spans }.encode_to_vec()
}

fn span(span: FinishedSpan) -> otlp::Span {
    let kind = match span.kind {
        SpanKind::Server => otlp::span::SpanKind::Server,
        SpanKind::Client => otlp::span::SpanKind::Client,
        SpanKind::Internal => otlp::span::SpanKind::Internal,
    };
    let error_type = span.error.map(|code| ("error.type", Attribute::Text(code.to_owned())));
    let attributes = span.attributes.into_iter().chain(error_type);
    let failed =
        |code: &str| otlp::Status { message: code.to_owned(), code: otlp::status::StatusCode::Error as i32 };
    otlp::Span {
        trace_id: span.trace_id.to_be_bytes().to_vec(),
        span_id: span.span_id.to_be_bytes().to_vec(),
        parent_span_id: span.parent_id.map(|id| id.to_be_bytes().to_vec()).unwrap_or_default(),
        name: format!("{} {}", span.layer, span.operation),
        kind: kind as i32,
        start_time_unix_nano: unix_nanos(span.start),
        end_time_unix_nano: unix_nanos(span.end),
        attributes: attributes.map(|(name, value)| key_value(name, value)).collect(),
        status: span.error.map(failed),
        ..Default::default()
    }
}

fn key_value(name: &str, value: Attribute) -> KeyValue {
    let value = match value {
        Attribute::Number(number) => Value::IntValue(i64::try_from(number).unwrap_or(i64::MAX)),
        Attribute::Text(text) => Value::StringValue(text),
    };
    KeyValue { key: name.to_owned(), value: Some(AnyValue { value: Some(value) }), ..Default::default() }
}

fn unix_nanos(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos() as u64)
}
