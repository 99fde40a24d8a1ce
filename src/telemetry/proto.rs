//! The messages of OTLP 1.x, with the fields that narun uses. Pure.
//!
//! The three signals nest their items in the same way and with the same field numbers, so one generic [`Request`]
//! serves for all. A field of a `oneof` is declared as optional, which has the same encoding.

use std::fmt::Debug;

use prost::Message;

use narun_core::time::Wall;
use narun_engine::view::View;

/// A message that can be a field of another.
pub(crate) trait Part: Message + Default + Debug {}

impl<T: Message + Default + Debug> Part for T {}

/// `Export{Logs,Metrics,Trace}ServiceRequest`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Request<Item: Part> {
    #[prost(message, repeated, tag = "1")]
    pub(crate) resources: Vec<OfResource<Item>>,
}

/// `Resource{Logs,Metrics,Spans}`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct OfResource<Item: Part> {
    #[prost(message, required, tag = "1")]
    resource: Resource,
    /// A repeated field, of which narun sends one.
    #[prost(message, required, tag = "2")]
    scope: OfScope<Item>,
}

/// `Scope{Logs,Metrics,Spans}`.
#[derive(Clone, PartialEq, Message)]
struct OfScope<Item: Part> {
    #[prost(message, required, tag = "1")]
    scope: InstrumentationScope,
    #[prost(message, repeated, tag = "2")]
    items: Vec<Item>,
}

#[derive(Clone, PartialEq, Message)]
struct Resource {
    #[prost(message, repeated, tag = "1")]
    attributes: Vec<KeyValue>,
}

#[derive(Clone, PartialEq, Message)]
struct InstrumentationScope {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    version: String,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct KeyValue {
    #[prost(string, tag = "1")]
    pub(crate) key: String,
    #[prost(message, required, tag = "2")]
    pub(crate) value: AnyValue,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct AnyValue {
    #[prost(string, optional, tag = "1")]
    pub(crate) string: Option<String>,
    #[prost(bool, optional, tag = "2")]
    pub(crate) flag: Option<bool>,
    #[prost(int64, optional, tag = "3")]
    pub(crate) int: Option<i64>,
    #[prost(bytes = "vec", optional, tag = "7")]
    pub(crate) bytes: Option<Vec<u8>>,
}

/// `Export{Logs,Metrics,Trace}ServiceResponse`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Response {
    #[prost(message, required, tag = "1")]
    pub(crate) partial_success: PartialSuccess,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PartialSuccess {
    #[prost(int64, tag = "1")]
    pub(crate) rejected: i64,
}

/// The `SeverityNumber` of a warning.
pub(crate) const SEVERITY_WARN: i32 = 13;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct LogRecord {
    #[prost(fixed64, tag = "1")]
    pub(crate) time_unix_nano: u64,
    #[prost(int32, tag = "2")]
    pub(crate) severity_number: i32,
    #[prost(message, required, tag = "5")]
    pub(crate) body: AnyValue,
    #[prost(message, repeated, tag = "6")]
    pub(crate) attributes: Vec<KeyValue>,
    #[prost(fixed64, tag = "11")]
    pub(crate) observed_time_unix_nano: u64,
}

/// The `AggregationTemporality` of values that count from a fixed start.
pub(crate) const CUMULATIVE: i32 = 2;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Metric {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    #[prost(string, tag = "2")]
    pub(crate) description: String,
    #[prost(message, optional, tag = "5")]
    pub(crate) gauge: Option<Points<NumberDataPoint>>,
    #[prost(message, optional, tag = "7")]
    pub(crate) sum: Option<Points<NumberDataPoint>>,
    #[prost(message, optional, tag = "9")]
    pub(crate) histogram: Option<Points<HistogramDataPoint>>,
}

/// `Gauge`, `Sum` and `Histogram`. A field that one of them lacks keeps its default, and is not encoded.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Points<Point: Part> {
    #[prost(message, repeated, tag = "1")]
    pub(crate) data_points: Vec<Point>,
    #[prost(int32, tag = "2")]
    pub(crate) aggregation_temporality: i32,
    #[prost(bool, tag = "3")]
    pub(crate) is_monotonic: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct NumberDataPoint {
    #[prost(fixed64, tag = "2")]
    pub(crate) start_time_unix_nano: u64,
    #[prost(fixed64, tag = "3")]
    pub(crate) time_unix_nano: u64,
    #[prost(double, optional, tag = "4")]
    pub(crate) as_double: Option<f64>,
    #[prost(message, repeated, tag = "7")]
    pub(crate) attributes: Vec<KeyValue>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct HistogramDataPoint {
    #[prost(fixed64, tag = "2")]
    pub(crate) start_time_unix_nano: u64,
    #[prost(fixed64, tag = "3")]
    pub(crate) time_unix_nano: u64,
    #[prost(fixed64, tag = "4")]
    pub(crate) count: u64,
    #[prost(double, optional, tag = "5")]
    pub(crate) sum: Option<f64>,
    #[prost(fixed64, repeated, tag = "6")]
    pub(crate) bucket_counts: Vec<u64>,
    #[prost(double, repeated, tag = "7")]
    pub(crate) explicit_bounds: Vec<f64>,
    #[prost(message, repeated, tag = "9")]
    pub(crate) attributes: Vec<KeyValue>,
}

/// The `SpanKind` of an operation that is neither a request nor a message.
pub(crate) const KIND_INTERNAL: i32 = 1;

/// The `StatusCode` of a failure.
pub(crate) const STATUS_ERROR: i32 = 2;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Span {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) trace_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) span_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    pub(crate) parent_span_id: Vec<u8>,
    #[prost(string, tag = "5")]
    pub(crate) name: String,
    #[prost(int32, tag = "6")]
    pub(crate) kind: i32,
    #[prost(fixed64, tag = "7")]
    pub(crate) start_time_unix_nano: u64,
    #[prost(fixed64, tag = "8")]
    pub(crate) end_time_unix_nano: u64,
    #[prost(message, repeated, tag = "9")]
    pub(crate) attributes: Vec<KeyValue>,
    #[prost(message, optional, tag = "15")]
    pub(crate) status: Option<Status>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Status {
    #[prost(string, tag = "2")]
    pub(crate) message: String,
    #[prost(int32, tag = "3")]
    pub(crate) code: i32,
}

impl<Item: Part> OfResource<Item> {
    /// The items of the resource with this `service.name` and further attributes.
    pub(crate) fn new(view: &View, service: &str, more: impl IntoIterator<Item = KeyValue>, items: Vec<Item>) -> Self {
        let common = [text("service.name", service), text("narun.cluster.id", view.me.cluster.short())];
        let scope = InstrumentationScope { name: "narun".to_owned(), version: env!("CARGO_PKG_VERSION").to_owned() };
        Self {
            resource: Resource { attributes: common.into_iter().chain(more).collect() },
            scope: OfScope { scope, items },
        }
    }

    /// Encodes a request with only this resource. The concatenation of such requests is a request with all resources.
    pub(crate) fn encode_into(self, request: &mut Vec<u8>) {
        Request { resources: vec![self] }.encode(request).expect("a vector grows");
    }
}

pub(crate) fn text(key: &str, value: impl ToString) -> KeyValue {
    KeyValue { key: key.to_owned(), value: AnyValue { string: Some(value.to_string()), ..AnyValue::default() } }
}

pub(crate) fn int(key: &str, value: impl TryInto<i64>) -> KeyValue {
    let int = Some(value.try_into().unwrap_or(i64::MAX));
    KeyValue { key: key.to_owned(), value: AnyValue { int, ..AnyValue::default() } }
}

pub(crate) fn flag(key: &str) -> KeyValue {
    KeyValue { key: key.to_owned(), value: AnyValue { flag: Some(true), ..AnyValue::default() } }
}

/// The attribute that names this node.
pub(crate) fn host(view: &View) -> Option<KeyValue> {
    view.me.name.as_ref().map(|name| text("host.name", name))
}

pub(crate) fn nanos(at: Wall) -> u64 {
    at.0.saturating_mul(1_000_000)
}
