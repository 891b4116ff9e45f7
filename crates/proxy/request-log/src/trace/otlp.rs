//! The protobuf messages with which a proxy exports traces over OTLP, the OpenTelemetry protocol.
//! Only the fields that a proxy uses are declared.
//!
//! Concatenating protobuf messages merges them,
//! so each span is encoded once, and a batch is simply the bytes of its spans.
//!
//! Source: the numbers and types of the fields in opentelemetry-proto 1.5.

use prost::Message;

#[derive(Message)]
pub(super) struct ExportRequest {
    #[prost(message, optional, tag = "1")]
    pub resource_spans: Option<ResourceSpans>,
}

#[derive(Message)]
pub(super) struct ResourceSpans {
    #[prost(message, optional, tag = "1")]
    pub resource: Option<Resource>,
    /// An encoded [`ScopeSpans`].
    #[prost(bytes = "vec", tag = "2")]
    pub scope_spans: Vec<u8>,
}

#[derive(Message)]
pub(super) struct Resource {
    #[prost(message, repeated, tag = "1")]
    pub attributes: Vec<Attribute>,
}

#[derive(Message)]
pub(super) struct ScopeSpans {
    #[prost(message, optional, tag = "1")]
    pub scope: Option<Scope>,
    #[prost(message, repeated, tag = "2")]
    pub spans: Vec<Span>,
}

#[derive(Message)]
pub(super) struct Scope {
    #[prost(string, tag = "1")]
    pub name: String,
}

#[derive(Message)]
pub(super) struct Span {
    #[prost(bytes = "vec", tag = "1")]
    pub trace_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub span_id: Vec<u8>,
    #[prost(string, tag = "3")]
    pub trace_state: String,
    #[prost(bytes = "vec", tag = "4")]
    pub parent_span_id: Vec<u8>,
    #[prost(string, tag = "5")]
    pub name: String,
    #[prost(int32, tag = "6")]
    pub kind: i32,
    #[prost(fixed64, tag = "7")]
    pub start_ns: u64,
    #[prost(fixed64, tag = "8")]
    pub end_ns: u64,
    #[prost(message, repeated, tag = "9")]
    pub attributes: Vec<Attribute>,
    #[prost(message, optional, tag = "15")]
    pub status: Option<Status>,
    #[prost(fixed32, tag = "16")]
    pub flags: u32,
}

#[derive(Message)]
pub(super) struct Status {
    #[prost(string, tag = "2")]
    pub message: String,
    #[prost(int32, tag = "3")]
    pub code: i32,
}

#[derive(Message)]
pub(super) struct Attribute {
    #[prost(string, tag = "1")]
    pub key: String,
    #[prost(message, optional, tag = "2")]
    pub value: Option<Value>,
}

/// The value of an attribute. Exactly one of the fields is set.
#[derive(Message)]
pub(super) struct Value {
    #[prost(string, optional, tag = "1")]
    pub text: Option<String>,
    #[prost(uint64, optional, tag = "3")]
    pub number: Option<u64>,
}

#[derive(Message)]
pub(super) struct ExportResponse {
    #[prost(message, optional, tag = "1")]
    pub partial_success: Option<PartialSuccess>,
}

#[derive(Message)]
pub(super) struct PartialSuccess {
    #[prost(uint64, tag = "1")]
    pub rejected_spans: u64,
    #[prost(string, tag = "2")]
    pub error_message: String,
}

impl Attribute {
    pub fn text(key: &str, text: String) -> Attribute {
        Attribute {
            key: key.to_owned(),
            value: Some(Value {
                text: Some(text),
                number: None,
            }),
        }
    }

    pub fn number(key: &str, number: u64) -> Attribute {
        Attribute {
            key: key.to_owned(),
            value: Some(Value {
                text: None,
                number: Some(number),
            }),
        }
    }
}

pub(super) fn encode_span(span: Span) -> Vec<u8> {
    ScopeSpans {
        scope: None,
        spans: vec![span],
    }
    .encode_to_vec()
}

/// Encodes an export request. `spans` is the concatenated output of [`encode_span`].
pub(super) fn encode_request(resource: Vec<Attribute>, spans: &[u8]) -> Vec<u8> {
    let scope = Some(Scope {
        name: "tribune".to_owned(),
    });
    let mut scope_spans = ScopeSpans {
        scope,
        spans: Vec::new(),
    }
    .encode_to_vec();
    scope_spans.extend_from_slice(spans);
    let resource = Some(Resource {
        attributes: resource,
    });
    ExportRequest {
        resource_spans: Some(ResourceSpans {
            resource,
            scope_spans,
        }),
    }
    .encode_to_vec()
}

/// The `Span::kind` of a request that the proxy has received.
pub(super) const KIND_SERVER: i32 = 2;
/// The `Span::kind` of a request that the proxy has sent.
pub(super) const KIND_CLIENT: i32 = 3;
/// The `Status::code` of a span that has failed.
pub(super) const STATUS_ERROR: i32 = 2;
