//! Converts the settings that a proxy inherits from `proxy-defaults` and `service-defaults` into
//! the API types of its registration.

use tribune_api::proxy as api;

use super::{AccessLogs, EnvoyExtension, Expose, ExposePath, MeshGateway, TransparentProxy};
use crate::settings::raw_config;

impl From<&MeshGateway> for api::MeshGateway {
    fn from(MeshGateway { mode }: &MeshGateway) -> api::MeshGateway {
        api::MeshGateway {
            mode: mode.to_string(),
        }
    }
}

impl From<&Expose> for api::Expose {
    fn from(Expose { checks, paths }: &Expose) -> api::Expose {
        let paths = if paths.is_empty() {
            None
        } else {
            Some(paths.iter().map(api::ExposePath::from).collect())
        };
        api::Expose {
            checks: *checks,
            paths,
        }
    }
}

impl From<&ExposePath> for api::ExposePath {
    fn from(path: &ExposePath) -> api::ExposePath {
        api::ExposePath {
            listener_port: path.listener_port,
            path: path.path.clone(),
            local_path_port: path.local_path_port,
            protocol: path.protocol.to_string(),
            parsed_from_check: path.parsed_from_check,
        }
    }
}

impl From<&TransparentProxy> for api::TransparentProxy {
    fn from(settings: &TransparentProxy) -> api::TransparentProxy {
        api::TransparentProxy {
            outbound_listener_port: settings.outbound_listener_port,
            dialed_directly: settings.dialed_directly,
        }
    }
}

impl From<&AccessLogs> for api::AccessLogs {
    fn from(logs: &AccessLogs) -> api::AccessLogs {
        api::AccessLogs {
            enabled: logs.enabled,
            disable_listener_logs: logs.disable_listener_logs,
            kind: logs.sink.to_string(),
            path: logs.path.clone(),
            json_format: logs.json_format.clone(),
            text_format: logs.text_format.clone(),
        }
    }
}

impl From<&EnvoyExtension> for api::EnvoyExtension {
    fn from(extension: &EnvoyExtension) -> api::EnvoyExtension {
        api::EnvoyExtension {
            name: extension.name.clone(),
            required: extension.required,
            arguments: extension.arguments.as_ref().map(raw_config),
            consul_version: extension.consul_version.clone(),
            envoy_version: extension.envoy_version.clone(),
        }
    }
}
