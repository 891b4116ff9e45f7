//! Decodes an HTTP request into a `Call`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::StatusCode;
use serde::Deserialize;
use tribune_http_api::{HttpError, access};
use tribune_http_server::params::{Params, decode_percent};
use tribune_registry::http::HttpRequest;
use tribune_registry::{Effect, Operation};

use crate::instance::{InstanceInfo, InstanceKey, Status};
use crate::list::Selection;
use crate::registration::{Edit, StatusEdit};
use crate::{catalog, xml};

/// The largest registration. Eureka's clients send about a kilobyte.
const REGISTRATION_BYTES_MAX: usize = 256 << 10;
const BYTE_ORDER_MARK: char = '\u{feff}';

#[derive(Debug, PartialEq)]
pub enum Call {
    Read(Selection),
    Register(Box<InstanceInfo>),
    Instance(InstanceKey, InstanceCall),
}

/// A call about an instance that is registered already.
#[derive(Debug, PartialEq)]
pub enum InstanceCall {
    /// A heartbeat, with the client's `lastDirtyTimestamp`, or 0 if it has sent none.
    Renew {
        dirty_ms: i64,
    },
    Cancel,
    Edit(Edit),
}

/// The body of a registration.
#[derive(Deserialize)]
struct Envelope {
    instance: InstanceInfo,
}

impl Call {
    /// # Errors
    /// 404 for a request that Tribune does not serve, and 400 for an invalid one.
    pub fn decode(request: &HttpRequest) -> Result<Call, HttpError> {
        let segments = segments(&request.path)?;
        let segments: Vec<&str> = segments.iter().map(String::as_str).collect();
        let route = match segments.as_slice() {
            ["eureka", "v2", route @ ..] | ["eureka", route @ ..] => route,
            _ => return Err(unsupported()),
        };
        match (request.method.as_str(), route) {
            ("GET", route) => selection(route).map(Call::Read),
            ("POST", ["apps", app]) => {
                let info = registration(app, &request.body)?;
                Ok(Call::Register(Box::new(info)))
            }
            (method, ["apps", app, id, action @ ..]) => {
                let call = instance_call(method, action, &request.params)?;
                Ok(Call::Instance(key(app, id), call))
            }
            _ => Err(unsupported()),
        }
    }

    pub fn operation(&self) -> Operation {
        let (name, effect, app) = match self {
            Call::Read(selection) => ("Eureka.Fetch", Effect::Read, selection.app()),
            Call::Register(info) => ("Eureka.Register", Effect::Write, info.app.as_str()),
            Call::Instance(key, call) => {
                let (name, effect) = match call {
                    InstanceCall::Renew { .. } => ("Eureka.Renew", Effect::Renewal),
                    InstanceCall::Cancel => ("Eureka.Cancel", Effect::Write),
                    InstanceCall::Edit(Edit::Metadata(_)) => ("Eureka.SetMetadata", Effect::Write),
                    InstanceCall::Edit(_) => ("Eureka.SetStatus", Effect::Write),
                };
                (name, effect, key.app.as_str())
            }
        };
        let operation = Operation {
            name,
            effect,
            subject_kind: "service",
            subject: catalog::service_name(app).to_string(),
            details: Vec::new(),
        };
        match self {
            Call::Read(_) => operation,
            Call::Register(info) => operation.with("instance", info.key().id),
            Call::Instance(
                key,
                InstanceCall::Edit(Edit::Override(edit) | Edit::RemoveOverride(edit)),
            ) => operation
                .with("instance", &key.id)
                .with("status", edit.status.name()),
            Call::Instance(key, _) => operation.with("instance", &key.id),
        }
    }
}

/// Returns the secret of the client's token. That is the password of Basic authentication, or else
/// a token in one of the headers that the HTTP API accepts.
pub fn password(request: &HttpRequest) -> String {
    let basic_password = || {
        let (scheme, encoded) = request.header("authorization").split_once(' ')?;
        if !scheme.eq_ignore_ascii_case("basic") {
            return None;
        }
        let credentials = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
        let (_user, password) = credentials.split_once(':')?;
        Some(password.to_owned())
    };
    basic_password().unwrap_or_else(|| {
        let caller = access::caller(&Params::default(), &request.headers);
        caller.expose().to_owned()
    })
}

/// Splits a path, and decodes its segments. Clients differ in where they put slashes, so empty
/// segments do not count.
fn segments(path: &str) -> Result<Vec<String>, HttpError> {
    let mut segments = Vec::new();
    for segment in path.split('/').filter(|segment| !segment.is_empty()) {
        let decoded = decode_percent(segment.as_bytes())
            .and_then(|bytes| String::from_utf8(bytes.into_owned()).ok())
            .ok_or_else(|| HttpError::bad("the path is not percent-encoded UTF-8"))?;
        segments.push(decoded);
    }
    Ok(segments)
}

fn key(app: &str, id: &str) -> InstanceKey {
    InstanceKey {
        app: app.to_uppercase(),
        id: id.to_owned(),
    }
}

fn selection(route: &[&str]) -> Result<Selection, HttpError> {
    Ok(match *route {
        ["apps"] => Selection::All,
        ["apps", "delta"] => Selection::Delta,
        ["apps", app] => Selection::App(app.to_uppercase()),
        ["apps", app, id] => Selection::Instance(key(app, id)),
        ["instances", id] => Selection::Id(id.to_owned()),
        ["vips", name] => Selection::Vip(name.to_owned()),
        ["svips", name] => Selection::SecureVip(name.to_owned()),
        _ => return Err(unsupported()),
    })
}

fn instance_call(
    method: &str,
    action: &[&str],
    params: &Params,
) -> Result<InstanceCall, HttpError> {
    let edit = match (method, action) {
        ("PUT", []) => {
            let dirty_ms = dirty_ms(params)?;
            return Ok(InstanceCall::Renew { dirty_ms });
        }
        ("DELETE", []) => return Ok(InstanceCall::Cancel),
        ("PUT", ["status"]) => Edit::Override(status_edit(params.get("value"), params)?),
        ("DELETE", ["status"]) => {
            let value = params.find("value").unwrap_or(Status::Unknown.name());
            Edit::RemoveOverride(status_edit(value, params)?)
        }
        ("PUT", ["metadata"]) => {
            let entry = |name: &str| (name.to_owned(), params.get(name).to_owned());
            Edit::Metadata(params.names().map(entry).collect())
        }
        _ => return Err(unsupported()),
    };
    Ok(InstanceCall::Edit(edit))
}

fn status_edit(value: &str, params: &Params) -> Result<StatusEdit, HttpError> {
    let status = value.parse().map_err(|()| {
        HttpError::bad("value must be UP, DOWN, STARTING, OUT_OF_SERVICE or UNKNOWN")
    })?;
    Ok(StatusEdit {
        status,
        dirty_ms: dirty_ms(params)?,
    })
}

fn dirty_ms(params: &Params) -> Result<i64, HttpError> {
    match params.get("lastDirtyTimestamp") {
        "" => Ok(0),
        text => text
            .parse()
            .map_err(|_| HttpError::bad("lastDirtyTimestamp is not a number")),
    }
}

/// Decodes and validates the body of a registration for `app`. The messages are Eureka's.
fn registration(app: &str, body: &[u8]) -> Result<InstanceInfo, HttpError> {
    let mut info = decode_body(body)?;
    info.app = info.app.to_uppercase();
    info.app_group_name = info.app_group_name.map(|name| name.to_uppercase());
    // Java's clients send "na" for an absent value.
    info.sid.take_if(|sid| sid == "na");
    let required = [
        (info.key().id, "Missing instanceId"),
        (info.host_name.clone(), "Missing hostname"),
        (info.ip_addr.clone(), "Missing ip address"),
        (info.app.clone(), "Missing appName"),
    ];
    for (value, message) in required {
        if value.trim().is_empty() {
            return Err(HttpError::bad(message));
        }
    }
    let expected = app.to_uppercase();
    if info.app != expected {
        let sent = info.app;
        let message = format!("Mismatched appName, expecting {expected} but was {sent}");
        return Err(HttpError::bad(message));
    }
    let Some(center) = &mut info.data_center_info else {
        return Err(HttpError::bad("Missing dataCenterInfo"));
    };
    if center.name.is_empty() {
        return Err(HttpError::bad("Missing dataCenterInfo Name"));
    }
    if !center.has_known_name() {
        let message = "the name of dataCenterInfo must be MyOwn, Amazon or Netflix";
        return Err(HttpError::bad(message));
    }
    center.use_known_class();
    Ok(info)
}

fn decode_body(body: &[u8]) -> Result<InstanceInfo, HttpError> {
    let unreadable = |cause: &dyn std::fmt::Display| {
        HttpError::bad(format!("cannot parse request body: {cause}"))
    };
    if body.len() > REGISTRATION_BYTES_MAX {
        let message = format!("a registration may have at most {REGISTRATION_BYTES_MAX} bytes");
        return Err(HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, message));
    }
    let text = str::from_utf8(body).map_err(|error| unreadable(&error))?;
    let text = text.trim_start_matches(BYTE_ORDER_MARK).trim_start();
    if text.starts_with('<') {
        let fields = xml::read(text).map_err(|error| unreadable(&error))?;
        return serde_json::from_value(fields).map_err(|error| unreadable(&error));
    }
    let envelope: Envelope = serde_json::from_str(text).map_err(|error| unreadable(&error))?;
    Ok(envelope.instance)
}

fn unsupported() -> HttpError {
    HttpError::new(
        StatusCode::NOT_FOUND,
        "Tribune serves only the requests of Eureka's clients, below /eureka/apps",
    )
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::document::{Document, Format};
    use crate::instance::{DataCenterInfo, Port};

    #[test]
    fn clients_may_send_numbers_and_flags_with_or_without_quotes() {
        let body = json!({ "instance": {
            "app": "web", "hostName": "h", "ipAddr": "10.0.0.1", "instanceId": null,
            "port": { "$": "8080", "@enabled": true }, "securePort": 443,
            "overriddenstatus": "UNKNOWN", "lastDirtyTimestamp": 7, "leaseInfo": null,
            "metadata": { "@class": "java.util.HashMap", "management.port": 9090 },
            "dataCenterInfo": { "@class": "com.example.Own", "name": "MyOwn" },
        }});
        let body = format!("{BYTE_ORDER_MARK}\r\n{body}");
        let info = registration("WEB", body.as_bytes()).unwrap();
        assert_eq!(info.key(), key("web", "h"));
        assert_eq!((info.port.number, info.port.is_enabled), (8080, true));
        assert!(!info.secure_port.is_enabled);
        assert_eq!(info.last_dirty_timestamp, 7);
        assert_eq!(json!(info.metadata), json!({ "management.port": "9090" }));
        assert_eq!(info.data_center_info, Some(DataCenterInfo::own()));
    }

    #[test]
    fn a_number_that_java_cannot_decode_is_refused() {
        for fields in [
            json!({ "leaseInfo": { "durationInSecs": 9_999_999_999_u64 } }),
            json!({ "lastDirtyTimestamp": u64::MAX }),
        ] {
            let body = json!({ "instance": fields }).to_string();
            assert!(decode_body(body.as_bytes()).is_err());
        }
    }

    #[test]
    fn deeply_nested_bodies_are_refused() {
        for (open, close) in [("<a>", "</a>"), (r#"{"instance":{"metadata":"#, "}}")] {
            let body = open.repeat(9000) + &close.repeat(9000);
            assert!(decode_body(body.as_bytes()).is_err());
        }
    }

    fn instances() -> impl Strategy<Value = InstanceInfo> {
        let text = "[a-z<>&\"'é](|[ -~é\r\n\t]{0,12}[a-z])";
        let metadata = prop::collection::btree_map("[a-z_.$/ é区€-]{1,8}", text, 0..4);
        (text, metadata, any::<u16>(), any::<bool>()).prop_map(
            |(name, metadata, number, is_enabled)| InstanceInfo {
                instance_id: name.clone(),
                host_name: name.clone(),
                vip_address: Some(name),
                port: Port { number, is_enabled },
                data_center_info: Some(DataCenterInfo::own()),
                metadata,
                ..InstanceInfo::default()
            },
        )
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn an_encoded_instance_decodes_to_itself(info in instances()) {
            for format in [Format::Json, Format::Xml] {
                let body = Document::Instance(Box::new(info.clone())).encode(format);
                prop_assert_eq!(&decode_body(&body).unwrap(), &info);
            }
        }

        #[test]
        fn a_damaged_body_causes_no_panic(info in instances(), at: usize, byte: u8) {
            for format in [Format::Json, Format::Xml] {
                let mut body = Document::Instance(Box::new(info.clone())).encode(format);
                let at = at % body.len();
                body[at] = byte;
                let _ = registration("", &body);
                prop_assert!(decode_body(&body[..at]).is_err());
            }
        }
    }
}
