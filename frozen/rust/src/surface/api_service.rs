//! The items of `api::service`.

use std::collections::BTreeMap;

use tribune_client::api;

use super::{Auto, Data, Json};

all_fields! { api::service::AgentService =>
    kind: String, id: String, service: String, tags: Vec<String>, meta: api::catalog::TextMap,
    port: i64, ports: Option<Vec<api::service::ServicePort>>, address: String, socket_path: String,
    tagged_addresses: Option<BTreeMap<String, api::service::ServiceAddress>>,
    weights: api::service::Weights, enable_tag_override: bool, create_index: u64, modify_index: u64,
    content_hash: String, proxy: Option<api::service::proxy::AgentProxy>,
    connect: Option<api::service::proxy::ServiceConnect>, peer_name: String,
    ai: Option<Box<api::service::ai::ServiceAi>>, datacenter: String,
    locality: Option<api::catalog::Locality>
}
implements! { api::service::AgentService => Auto + Data + Json + Default }

all_fields! { api::service::NodeService =>
    kind: String, id: String, service: String, tags: Option<Vec<String>>, address: String,
    tagged_addresses: Option<BTreeMap<String, api::service::ServiceAddress>>,
    meta: Option<api::catalog::TextMap>, port: i64, ports: Option<Vec<api::service::ServicePort>>,
    socket_path: String, weights: Option<api::service::Weights>, enable_tag_override: bool,
    locality: Option<api::catalog::Locality>, proxy: api::service::proxy::ConnectProxy,
    connect: api::service::proxy::ServiceConnect, ai: Option<Box<api::service::ai::ServiceAi>>,
    peer_name: String, create_index: u64, modify_index: u64
}
implements! { api::service::NodeService => Auto + Data + Json + Default }

all_fields! { api::service::ServiceAddress => address: String, port: i64 }
implements! { api::service::ServiceAddress => Auto + Data + Json + Default + Eq }

all_fields! { api::service::ServiceDefinition =>
    kind: String, id: String, name: String, tags: Option<Vec<String>>, address: String,
    tagged_addresses: Option<BTreeMap<String, api::service::ServiceAddress>>,
    meta: Option<api::catalog::TextMap>, port: i64, ports: Option<Vec<api::service::ServicePort>>,
    socket_path: String, check: Option<api::agent::CheckDefinition>,
    checks: Option<Vec<api::agent::CheckDefinition>>, weights: Option<api::service::Weights>,
    token: String, enable_tag_override: bool, locality: Option<api::catalog::Locality>,
    proxy: Option<api::service::proxy::ConnectProxy>,
    connect: Option<api::service::proxy::ServiceConnect>,
    ai: Option<Box<api::service::ai::ServiceAi>>
}
implements! { api::service::ServiceDefinition => Auto + Data + Json + Default }
fn service_service_definition_new(
    name: impl Into<String>,
    port: u16,
) -> api::service::ServiceDefinition {
    api::service::ServiceDefinition::new(name, port)
}

all_fields! { api::service::ServiceNode =>
    id: String, node: String, address: String, datacenter: String,
    tagged_addresses: Option<api::catalog::TextMap>, node_meta: Option<api::catalog::TextMap>,
    service_kind: String, service_id: String, service_name: String,
    service_tags: Option<Vec<String>>, service_address: String,
    service_tagged_addresses: Option<BTreeMap<String, api::service::ServiceAddress>>,
    service_weights: api::service::Weights, service_meta: Option<api::catalog::TextMap>,
    service_port: i64, service_ports: Option<Vec<api::service::ServicePort>>,
    service_socket_path: String, service_enable_tag_override: bool,
    service_proxy: api::service::proxy::ConnectProxy,
    service_connect: api::service::proxy::ServiceConnect,
    service_locality: Option<api::catalog::Locality>,
    service_ai: Option<Box<api::service::ai::ServiceAi>>, peer_name: String, create_index: u64,
    modify_index: u64
}
implements! { api::service::ServiceNode => Auto + Data + Json + Default }

all_fields! { api::service::ServicePort => name: String, port: i64, default: bool }
implements! { api::service::ServicePort => Auto + Data + Json + Default + Eq }

all_fields! { api::service::Weights => passing: i64, warning: i64 }
implements! { api::service::Weights => Auto + Data + Json + Copy + Default + Eq }
const _: api::service::Weights = api::service::Weights::ONE;

all_fields! { api::service::ai::AiAgent =>
    inference: Option<api::service::ai::AiAgentInference>,
    mcp: Option<api::service::ai::AiAgentMcp>,
    rate_limits: Option<api::service::ai::AiAgentRateLimits>,
    interceptor: Option<api::service::ai::AiAgentInterceptor>
}
implements! { api::service::ai::AiAgent => Auto + Data + Json + Default }

all_fields! { api::service::ai::AiAgentHitl => port: i64, approval_timeout: String }
implements! { api::service::ai::AiAgentHitl => Auto + Data + Json + Default }

all_fields! { api::service::ai::AiAgentInference =>
    specialization: Option<Vec<String>>, vendor: String
}
implements! { api::service::ai::AiAgentInference => Auto + Data + Json + Default }

all_fields! { api::service::ai::AiAgentInterceptor => port: i64 }
implements! { api::service::ai::AiAgentInterceptor => Auto + Data + Json + Default }

all_fields! { api::service::ai::AiAgentMcp =>
    port: i64, hitl: Option<api::service::ai::AiAgentHitl>
}
implements! { api::service::ai::AiAgentMcp => Auto + Data + Json + Default }

all_fields! { api::service::ai::AiAgentRateLimits =>
    tool_calls_per_minute: i64, tool_calls_per_hour: i64
}
implements! { api::service::ai::AiAgentRateLimits => Auto + Data + Json + Default }

all_fields! { api::service::ai::AiInferenceModel =>
    protocol: String, path: String, defaults: Option<api::service::ai::AiModelDefaults>
}
implements! { api::service::ai::AiInferenceModel => Auto + Data + Json + Default }

all_fields! { api::service::ai::AiMcpServer =>
    transport: String, path: String, protocol_version: String
}
implements! { api::service::ai::AiMcpServer => Auto + Data + Json + Default }

all_fields! { api::service::ai::AiModelDefaults => max_tokens: i64, temperature: f64 }
implements! { api::service::ai::AiModelDefaults => Auto + Data + Json + Default }

all_fields! { api::service::ai::ServiceAi =>
    role: String, inference_model: Option<api::service::ai::AiInferenceModel>,
    mcp_server: Option<api::service::ai::AiMcpServer>, agent: Option<api::service::ai::AiAgent>
}
implements! { api::service::ai::ServiceAi => Auto + Data + Json + Default }

all_fields! { api::service::proxy::AccessLogs =>
    enabled: bool, disable_listener_logs: bool, kind: String, path: String, json_format: String,
    text_format: String
}
implements! { api::service::proxy::AccessLogs => Auto + Data + Json + Default + Eq }

all_fields! { api::service::proxy::AgentExpose =>
    checks: bool, paths: Option<Vec<api::service::proxy::AgentExposePath>>
}
implements! { api::service::proxy::AgentExpose => Auto + Data + Json + Default + Eq }

all_fields! { api::service::proxy::AgentExposePath =>
    listener_port: i64, path: String, local_path_port: i64, protocol: String,
    parsed_from_check: bool
}
implements! { api::service::proxy::AgentExposePath => Auto + Data + Json + Default + Eq }

all_fields! { api::service::proxy::AgentProxy =>
    envoy_extensions: Option<Vec<api::service::proxy::EnvoyExtension>>,
    destination_service_name: String, destination_service_id: String, local_service_address: String,
    local_service_port: i64, local_service_ports: Option<Vec<api::service::ServicePort>>,
    local_service_socket_path: String, mode: String,
    transparent_proxy: api::service::proxy::TransparentProxy,
    config: Option<serde_json::Map<String, serde_json::Value>>,
    upstreams: Option<Vec<api::service::proxy::AgentUpstream>>,
    mesh_gateway: api::service::proxy::MeshGateway, expose: api::service::proxy::AgentExpose,
    access_logs: api::service::proxy::AccessLogs
}
implements! { api::service::proxy::AgentProxy => Auto + Data + Json + Default }

all_fields! { api::service::proxy::AgentUpstream =>
    destination_type: String, destination_partition: String, destination_namespace: String,
    destination_peer: String, destination_name: String, destination_port: String,
    datacenter: String, local_bind_address: String, local_bind_port: i64,
    local_bind_socket_path: String, local_bind_socket_mode: String,
    config: Option<serde_json::Map<String, serde_json::Value>>,
    mesh_gateway: api::service::proxy::MeshGateway, centrally_configured: bool
}
implements! { api::service::proxy::AgentUpstream => Auto + Data + Json + Default }

all_fields! { api::service::proxy::ConnectProxy =>
    envoy_extensions: Option<Vec<api::service::proxy::EnvoyExtension>>,
    destination_service_name: String, destination_service_id: String, local_service_address: String,
    local_service_port: i64, local_service_ports: Option<Vec<api::service::ServicePort>>,
    local_service_socket_path: String, mode: String,
    config: Option<serde_json::Map<String, serde_json::Value>>,
    upstreams: Option<Vec<api::service::proxy::Upstream>>,
    mesh_gateway: api::service::proxy::MeshGateway, expose: api::service::proxy::Expose,
    transparent_proxy: api::service::proxy::TransparentProxy,
    access_logs: api::service::proxy::AccessLogs
}
implements! { api::service::proxy::ConnectProxy => Auto + Data + Json + Default }

all_fields! { api::service::proxy::EnvoyExtension =>
    name: String, required: bool, arguments: Option<serde_json::Map<String, serde_json::Value>>,
    consul_version: String, envoy_version: String
}
implements! { api::service::proxy::EnvoyExtension => Auto + Data + Json + Default }

all_fields! { api::service::proxy::Expose =>
    checks: bool, paths: Option<Vec<api::service::proxy::ExposePath>>
}
implements! { api::service::proxy::Expose => Auto + Data + Json + Default + Eq }

all_fields! { api::service::proxy::ExposePath =>
    listener_port: i64, path: String, local_path_port: i64, protocol: String,
    parsed_from_check: bool
}
implements! { api::service::proxy::ExposePath => Auto + Data + Json + Default + Eq }

all_fields! { api::service::proxy::MeshGateway => mode: String }
implements! { api::service::proxy::MeshGateway => Auto + Data + Json + Default + Eq }

all_fields! { api::service::proxy::ServiceConnect =>
    native: bool, sidecar_service: Option<Box<api::service::ServiceDefinition>>,
    peer_meta: Option<serde_json::Map<String, serde_json::Value>>
}
implements! { api::service::proxy::ServiceConnect => Auto + Data + Json + Default }

all_fields! { api::service::proxy::TransparentProxy =>
    outbound_listener_port: i64, dialed_directly: bool
}
implements! { api::service::proxy::TransparentProxy => Auto + Data + Json + Default + Eq }

all_fields! { api::service::proxy::Upstream =>
    destination_type: String, destination_namespace: String, destination_partition: String,
    destination_peer: String, destination_name: String, destination_port: String,
    datacenter: String, local_bind_address: String, local_bind_port: i64,
    local_bind_socket_path: String, local_bind_socket_mode: String,
    config: Option<serde_json::Map<String, serde_json::Value>>,
    mesh_gateway: api::service::proxy::MeshGateway, centrally_configured: bool
}
implements! { api::service::proxy::Upstream => Auto + Data + Json + Default }
