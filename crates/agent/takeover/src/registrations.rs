//! Decodes the files in which a Consul agent keeps a service, a check, or the last report for a TTL
//! check. The file names are hashes that differ between versions, so only the content is used.
//!
//! Source: files of Consul 1.8.7 in `testdata`. Fields of later versions have their names in the
//! HTTP API (Consul 2.1 documentation).

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tribune_agent_core::import::{ImportedCheck, ImportedService, TtlReport};
use tribune_api::agent::{CheckDefinition, ServiceDefinition};
use tribune_api::catalog::NodeService;
use tribune_api::catalog::rules::SIDECAR_SUFFIX;
use tribune_api::decode::parse::parse;
use tribune_api::decode::{DecodeError, Unknown, from_value};
use tribune_api::health::HealthCheck;
use tribune_api::{messages, text};
use tribune_state::catalog::CheckStatus;

/// The decoded content of one of Consul's registration files.
#[derive(Debug)]
pub struct Decoded<T> {
    pub item: T,
    /// An error that describes a field which is set in the file but unknown to Tribune.
    pub unknown_field: Option<DecodeError>,
}

/// Why a file cannot be used. The message never quotes a token.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    #[error(transparent)]
    Text(#[from] text::NotText),
    #[error(transparent)]
    Json(#[from] DecodeError),
    #[error("it has no {0}")]
    Missing(&'static str),
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ServiceFile {
    token: String,
    service: NodeService,
    locally_registered_as_sidecar: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct CheckFile {
    token: String,
    /// The check as it was when it was registered.
    check: HealthCheck,
    /// How to run the check. `None` for a maintenance check, which is never run.
    #[serde(rename = "ChkType")]
    definition: Option<CheckDefinition>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ReportFile {
    #[serde(rename = "CheckID")]
    check_id: String,
    status: String,
    output: String,
    /// When the check's TTL runs out, in seconds since the Unix epoch.
    expires: u64,
}

/// Fields in Consul's saved services and checks that need not be imported, because Tribune computes
/// their values itself. They are dropped before decoding. Each pair holds the JSON pointer of an
/// object and the name of a field in it.
const DERIVED_FIELDS: [(&str, &str); 3] = [
    ("", "Source"),
    ("/ChkType", "ProxyHTTP"),
    ("/ChkType", "ProxyGRPC"),
];

/// Decodes the file of a service.
pub fn service(bytes: &[u8]) -> Result<Decoded<ImportedService>, FormatError> {
    let Decoded {
        item,
        unknown_field,
    } = decode(bytes)?;
    let ServiceFile {
        token,
        service,
        locally_registered_as_sidecar,
    } = item;
    if service.id.is_empty() || service.service.is_empty() {
        return Err(FormatError::Missing("service with an ID and a name"));
    }
    let sidecar_of = if locally_registered_as_sidecar {
        service.id.strip_suffix(SIDECAR_SUFFIX).map(Into::into)
    } else {
        None
    };
    let definition = ServiceDefinition {
        kind: service.kind,
        id: service.id,
        name: service.service,
        tags: service.tags,
        address: service.address,
        tagged_addresses: service.tagged_addresses,
        meta: service.meta,
        port: service.port,
        ports: service.ports,
        socket_path: service.socket_path,
        check: None,
        checks: None,
        weights: service.weights,
        token,
        enable_tag_override: service.enable_tag_override,
        locality: service.locality,
        proxy: Some(service.proxy).filter(|proxy| *proxy != Default::default()),
        connect: Some(service.connect).filter(|connect| connect.native),
        ai: service.ai,
    };
    Ok(Decoded {
        item: ImportedService {
            definition,
            sidecar_of,
            is_new: true,
        },
        unknown_field,
    })
}

/// Decodes the file of a check.
pub fn check(bytes: &[u8]) -> Result<Decoded<ImportedCheck>, FormatError> {
    let Decoded {
        item: CheckFile {
            token,
            check,
            definition,
        },
        unknown_field,
    } = decode(bytes)?;
    if check.check_id.is_empty() {
        return Err(FormatError::Missing("check with an ID"));
    }
    let is_maintenance = check.check_id == messages::NODE_MAINTENANCE_CHECK
        || check
            .check_id
            .starts_with(messages::SERVICE_MAINTENANCE_CHECK);
    if definition.is_none() && !is_maintenance {
        return Err(FormatError::Missing("definition of its check"));
    }
    let definition = CheckDefinition {
        check_id: check.check_id,
        name: check.name,
        notes: check.notes,
        ..definition.unwrap_or_default()
    };
    let service = check.service_id.as_str().into();
    let token = token.as_str().into();
    let item = ImportedCheck {
        definition,
        service,
        token,
        is_maintenance,
        is_new: true,
    };
    Ok(Decoded {
        item,
        unknown_field,
    })
}

/// Decodes the file with the last status that was reported for a TTL check.
pub fn report(bytes: &[u8]) -> Result<Decoded<TtlReport>, FormatError> {
    let Decoded {
        item,
        unknown_field,
    } = decode(bytes)?;
    let ReportFile {
        check_id,
        status,
        output,
        expires,
    } = item;
    let status = CheckStatus::from(status.as_str());
    if check_id.is_empty() || matches!(status, CheckStatus::Other(_)) {
        return Err(FormatError::Missing("check ID with a status"));
    }
    let check = check_id.as_str().into();
    let expires_wall_ms = expires.saturating_mul(1000);
    Ok(Decoded {
        item: TtlReport {
            check,
            status,
            output,
            expires_wall_ms,
        },
        unknown_field,
    })
}

/// Decodes the JSON twice: first leniently for its content, then strictly to find an unknown field.
fn decode<T: DeserializeOwned + Default>(bytes: &[u8]) -> Result<Decoded<T>, FormatError> {
    let mut json = parse(text::read(bytes)?.as_bytes()).map_err(DecodeError::from)?;
    for (pointer, field) in DERIVED_FIELDS {
        if let Some(object) = json.pointer_mut(pointer).and_then(Value::as_object_mut) {
            object.shift_remove(field);
        }
    }
    let item = from_value(json.clone(), Unknown::Ignore)?;
    remove_empty_fields(&mut json);
    Ok(Decoded {
        item,
        unknown_field: from_value::<T>(json, Unknown::Refuse).err(),
    })
}

/// Removes all fields with empty or zero values. Consul also writes the fields of unused features,
/// and those should not cause a warning about unknown fields.
fn remove_empty_fields(json: &mut Value) {
    match json {
        Value::Array(items) => items.iter_mut().for_each(remove_empty_fields),
        Value::Object(fields) => fields.retain(|_, value| {
            remove_empty_fields(value);
            !is_empty_or_zero(value)
        }),
        _ => {}
    }
}

fn is_empty_or_zero(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(is_set) => !*is_set,
        Value::Number(number) => number.as_i64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
    }
}
