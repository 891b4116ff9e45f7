//! The way from a client to the gRPC port of its agent, as each bootstrap file spells it.

use std::net::IpAddr;

use serde_json::{Value, json};
use tribune_api::address::host_and_port;
use tribune_mesh::Fields;

use crate::messages::{UpstreamHttp, UpstreamTls, split_address};

const CLUSTER: &str = "local_agent";

pub struct AgentLink {
    /// A host and a port, or `unix://` and a path.
    pub address: String,
    /// Empty for the agent's default token.
    pub token: String,
    pub tls: Option<LinkTls>,
}

/// An empty field is not set.
#[derive(Default)]
pub struct LinkTls {
    /// Envoy gets the CA's certificates inline, since its container may lack the file.
    pub ca_pem: String,
    pub ca_file: String,
    pub cert_file: String,
    pub key_file: String,
    pub server_name: String,
}

impl AgentLink {
    /// Reads a bootstrap of `connect envoy`. None if it is something else.
    pub fn of_bootstrap(file: &Value) -> Option<AgentLink> {
        let first = |value: &Value| value.block().clone();
        let cluster =
            file.list("static_resources.clusters").iter().find(|it| it.text("name") == CLUSTER)?;
        let place =
            cluster.pointer("/load_assignment/endpoints/0/lb_endpoints/0/endpoint/address")?;
        let address =
            match (place.text("socket_address.address"), place.number("socket_address.port_value"))
            {
                ("", _) => format!("unix://{}", place.text("pipe.path")),
                (host, port) => host_and_port(host, port),
            };
        let tls = cluster.at("transport_socket.typed_config");
        let own = first(tls.at("common_tls_context.tls_certificates"));
        let tls = tls.has("").then(|| LinkTls {
            ca_pem: tls
                .text("common_tls_context.validation_context.trusted_ca.inline_string")
                .to_owned(),
            ca_file: String::new(),
            cert_file: own.text("certificate_chain.filename").to_owned(),
            key_file: own.text("private_key.filename").to_owned(),
            server_name: tls.text("sni").to_owned(),
        });
        let service = first(file.at("dynamic_resources.ads_config.grpc_services"));
        Some(AgentLink {
            address,
            token: first(service.at("initial_metadata")).text("value").to_owned(),
            tls,
        })
    }

    pub(super) fn grpc_server(&self) -> Value {
        let credentials = self.tls.as_ref().map_or(json!({ "type": "insecure" }), |tls| {
            let files = [
                ("ca_certificate_file", &*tls.ca_file),
                ("certificate_file", &tls.cert_file),
                ("private_key_file", &tls.key_file),
            ];
            let files = Value::from_iter(files.into_iter().filter(|(_, path)| !path.is_empty()));
            json!({ "type": "tls", "config": files })
        });
        let uri = self.address.replacen("unix://", "unix:", 1);
        json!({ "server_uri": uri, "channel_creds": [credentials], "server_features": ["xds_v3"] })
    }

    pub(super) fn envoy_ads(&self) -> Value {
        // By default, Envoy may wait 30 seconds before it notices that the agent is back.
        let retries =
            json!({ "retry_back_off": { "base_interval": "0.250s", "max_interval": "3s" } });
        let service = json!({
            "initial_metadata": [{ "key": "x-consul-token", "value": self.token }],
            "envoy_grpc": { "cluster_name": CLUSTER, "retry_policy": retries },
        });
        json!({
            "api_type": "DELTA_GRPC",
            "transport_api_version": "V3",
            "set_node_on_first_message_only": true,
            "grpc_services": [service],
        })
    }

    pub(super) fn envoy_cluster(&self) -> Value {
        let pings = json!({ "connection_keepalive": { "interval": "30s", "timeout": "20s" } });
        let http2 = json!({ "http2_protocol_options": pings });
        let options = json!({ "@type": UpstreamHttp::TYPE_URL, "explicit_http_config": http2 });
        let options = json!({ "envoy.extensions.upstreams.http.v3.HttpProtocolOptions": options });
        let mut cluster = cluster(CLUSTER, &self.address);
        cluster.set("typed_extension_protocol_options", options);
        if let Some(tls) = &self.tls {
            cluster.set(
                "transport_socket",
                json!({ "name": "tls", "typed_config": tls.envoy_context() }),
            );
        }
        cluster
    }
}

impl LinkTls {
    fn envoy_context(&self) -> Value {
        let mut validation = json!({ "trusted_ca": { "inline_string": self.ca_pem } });
        if !self.server_name.is_empty() {
            let name = |kind| json!({ "san_type": kind, "matcher": { "exact": self.server_name } });
            validation.set("match_typed_subject_alt_names", json!(["DNS", "IP_ADDRESS"].map(name)));
        }
        let versions = json!({ "tls_maximum_protocol_version": "TLSv1_3" });
        let mut context = json!({ "validation_context": validation, "tls_params": versions });
        if !self.cert_file.is_empty() {
            let [chain, key] =
                [&self.cert_file, &self.key_file].map(|it| json!({ "filename": it }));
            context.set(
                "tls_certificates",
                json!([{ "certificate_chain": chain, "private_key": key }]),
            );
        }
        json!({
            "@type": UpstreamTls::TYPE_URL,
            "sni": self.server_name,
            "common_tls_context": context,
        })
    }
}

pub(super) fn cluster(name: &str, place: &str) -> Value {
    let is_fixed = place.starts_with("unix://") || split_address(place).0.parse::<IpAddr>().is_ok();
    let endpoints = json!([{ "lb_endpoints": [{ "endpoint": { "address": address(place) } }] }]);
    json!({
        "name": name,
        "type": if is_fixed { "STATIC" } else { "STRICT_DNS" },
        "dns_lookup_family": "V4_PREFERRED",
        "load_assignment": { "cluster_name": name, "endpoints": endpoints },
    })
}

pub(super) fn address(text: &str) -> Value {
    match (text.strip_prefix("unix://"), split_address(text)) {
        (Some(path), _) => json!({ "pipe": { "path": path } }),
        (None, (host, port)) => {
            json!({ "socket_address": { "address": host, "port_value": port } })
        }
    }
}
