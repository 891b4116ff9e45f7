//! Builds the configuration of Envoy's access log from `AccessLogs` in the `proxy-defaults` entry.
//! `message!` creates a protobuf message from the listed fields, with defaults for the others.

use serde_json::{Map, Value};
use tribune_mesh_model::plan::{LogSink, Plan};

use crate::messages::{AccessLog, ListValue, Struct, StructField, StructValue, message};

/// The fields of the default format. Source: Consul 2.1 documentation, "Access logs".
const HEADER_FIELDS: [(&str, &str); 7] = [
    ("method", "%REQ(:METHOD)%"),
    ("path", "%REQ(X-ENVOY-ORIGINAL-PATH?:PATH)%"),
    ("authority", "%REQ(:AUTHORITY)%"),
    ("user_agent", "%REQ(USER-AGENT)%"),
    ("request_id", "%REQ(X-REQUEST-ID)%"),
    ("x_forwarded_for", "%REQ(X-FORWARDED-FOR)%"),
    (
        "upstream_service_time",
        "%RESP(X-ENVOY-UPSTREAM-SERVICE-TIME)%",
    ),
];
/// The fields of the default format whose value is the Envoy variable of the same name in upper
/// case.
const VARIABLE_FIELDS: &str = "start_time duration protocol route_name bytes_received bytes_sent \
    response_code response_code_details response_flags connection_termination_details \
    requested_server_name downstream_local_address downstream_remote_address \
    downstream_peer_uri_san upstream_cluster upstream_host upstream_local_address \
    upstream_transport_failure_reason";

/// Returns the proxy's access log, or an empty list if logging is off.
pub(super) fn of(plan: &Plan) -> Vec<AccessLog> {
    let text_format = plan.envoy.log_text_format.trim_end();
    let log_format = if text_format.is_empty() {
        let json_format = json_log_format(plan);
        message!(LogFormat { json_format })
    } else {
        message!(LogFormat {
            text_format_source: message!(DataSource {
                inline_string: format!("{text_format}\n")
            })
        })
    };
    let typed_config = match &plan.access_log {
        LogSink::Off => return Vec::new(),
        LogSink::Stdout => message!(StdoutLog { log_format }).packed(),
        LogSink::Stderr => message!(StderrLog { log_format }).packed(),
        LogSink::File(path) => message!(FileLog { path, log_format }).packed(),
    };
    vec![message!(AccessLog {
        name: "access_log",
        typed_config
    })]
}

/// Returns the user's JSON format, or the default one if that is missing or not a JSON object.
fn json_log_format(plan: &Plan) -> Struct {
    match serde_json::from_slice(plan.envoy.log_json_format.as_bytes()) {
        Ok(user_fields) => to_struct(&user_fields),
        Err(_) => default_format(),
    }
}

fn default_format() -> Struct {
    let field = |key: &str, string_value: &str| -> StructField {
        message!(StructField {
            key,
            value: message!(StructValue { string_value })
        })
    };
    let of_headers = HEADER_FIELDS.iter().map(|(name, value)| field(name, value));
    let of_variables = VARIABLE_FIELDS
        .split(' ')
        .map(|name| field(name, &format!("%{}%", name.to_uppercase())));
    Struct {
        fields: of_headers.chain(of_variables).collect(),
    }
}

/// Converts a user's JSON log format, which can have any structure, to a protobuf `Struct`.
fn to_struct(fields: &Map<String, Value>) -> Struct {
    let fields = fields.iter().map(|(key, json)| {
        message!(StructField {
            key,
            value: to_struct_value(json)
        })
    });
    Struct {
        fields: fields.collect(),
    }
}

fn to_struct_value(json: &Value) -> StructValue {
    match json {
        Value::Object(fields) => message!(StructValue {
            struct_value: to_struct(fields)
        }),
        Value::Array(items) => message!(StructValue {
            list_value: ListValue {
                values: items.iter().map(to_struct_value).collect()
            }
        }),
        Value::String(text) => message!(StructValue { string_value: text }),
        other => message!(StructValue {
            string_value: other.to_string()
        }),
    }
}
