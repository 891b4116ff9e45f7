//! Envoy's access log, as `AccessLogs` in `proxy-defaults` describes it.

use serde_json::{Value, json};
use tribune_mesh::Fields;
use tribune_mesh::plan::Plan;

use crate::messages::{AccessLog, ListValue, Struct, StructValue, message};

pub(super) fn of(plan: &Plan) -> Vec<AccessLog> {
    if plan.access_log.is_empty() {
        return Vec::new();
    }
    let settings = plan.proxy.at("AccessLogs");
    let log_format = match settings.text("TextFormat").trim_end() {
        "" => {
            let fields = settings.text("JSONFormat").parse().unwrap_or_else(|_| default_fields());
            message!(LogFormat { json_format: object(&fields) })
        }
        line => message!(LogFormat {
            text_format_source: message!(DataSource { inline_string: format!("{line}\n") })
        }),
    };
    let typed_config = match &*plan.access_log {
        "stdout" => message!(StdoutLog { log_format }).packed(),
        "stderr" => message!(StderrLog { log_format }).packed(),
        path => message!(FileLog { path, log_format }).packed(),
    };
    vec![message!(AccessLog { name: "access_log", typed_config })]
}

/// Source: Consul 2.1 documentation, "Access logs", for the names.
fn default_fields() -> Value {
    let mut fields = json!({
        "method": "%REQ(:METHOD)%",
        "path": "%REQ(X-ENVOY-ORIGINAL-PATH?:PATH)%",
        "authority": "%REQ(:AUTHORITY)%",
        "user_agent": "%REQ(USER-AGENT)%",
        "request_id": "%REQ(X-REQUEST-ID)%",
        "x_forwarded_for": "%REQ(X-FORWARDED-FOR)%",
        "upstream_service_time": "%RESP(X-ENVOY-UPSTREAM-SERVICE-TIME)%",
    });
    let operators = "start_time duration protocol route_name bytes_received bytes_sent \
        response_code response_code_details response_flags connection_termination_details \
        requested_server_name downstream_local_address downstream_remote_address \
        downstream_peer_uri_san upstream_cluster upstream_host upstream_local_address \
        upstream_transport_failure_reason";
    for name in operators.split(' ') {
        fields.set(name, format!("%{}%", name.to_uppercase()).into());
    }
    fields
}

fn object(fields: &Value) -> Struct {
    let field = |(key, it): (&str, _)| message!(StructField { key, value: value(it) });
    Struct { fields: fields.pairs("").into_iter().map(field).collect() }
}

fn value(json: &Value) -> StructValue {
    match json {
        Value::Object(_) => message!(StructValue { struct_value: object(json) }),
        Value::Array(all) => message!(StructValue {
            list_value: ListValue { values: all.iter().map(value).collect() }
        }),
        Value::String(text) => message!(StructValue { string_value: text }),
        other => message!(StructValue { string_value: other.to_string() }),
    }
}
