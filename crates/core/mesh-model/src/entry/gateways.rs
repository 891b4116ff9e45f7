//! The configuration entries `ingress-gateway`, which lets traffic into the service mesh, and
//! `terminating-gateway`, which lets the mesh call services outside of it.
//!
//! `objects!` declares structs with their JSON encoding. Each field is followed by its JSON key,
//! and by optional flags:
//! - `Always`: the field is encoded even if it is zero or empty.
//! - `OnlyEnvoy`: Envoy applies the field, but the built-in proxy does not.
//! - `NoEffect`: the field is stored, but no proxy applies it.

use super::{HeaderEdits, KindOf, PassiveHealthCheck, StringMap, TlsVersion};
use crate::Protocol;
use crate::codec::{Keyword, NullableList, objects};

objects! {
    pub struct IngressGateway {
        pub kind: KindOf<IngressGateway> = "Kind",
        pub name: String = "Name",
        pub tls: GatewayTls = "TLS",
        pub listeners: NullableList<IngressListener> = "Listeners" [Always],
        pub defaults: Option<IngressDefaults> = "Defaults",
        pub meta: StringMap = "Meta",
    }

    pub struct IngressDefaults {
        pub max_connections: u32 = "MaxConnections" [Always],
        pub max_pending_requests: u32 = "MaxPendingRequests" [Always, OnlyEnvoy],
        pub max_concurrent_requests: u32 = "MaxConcurrentRequests" [Always],
        pub passive_health_check: Option<PassiveHealthCheck> = "PassiveHealthCheck" [OnlyEnvoy],
    }

    pub struct GatewayTls {
        pub enabled: bool = "Enabled" [Always],
        pub sds: Option<SdsCertificate> = "SDS" [NoEffect],
        pub min_version: Keyword<TlsVersion> = "TLSMinVersion",
        pub max_version: Keyword<TlsVersion> = "TLSMaxVersion" [NoEffect],
        pub cipher_suites: Vec<String> = "CipherSuites",
    }

    pub struct SdsCertificate {
        pub cluster_name: String = "ClusterName",
        pub cert_resource: String = "CertResource",
    }

    pub struct ServiceTls {
        pub sds: Option<SdsCertificate> = "SDS" [NoEffect],
    }

    pub struct IngressListener {
        pub port: i64 = "Port" [Always],
        pub protocol: Keyword<Protocol> = "Protocol" [Always],
        pub tls: Option<GatewayTls> = "TLS",
        pub services: NullableList<IngressService> = "Services" [Always],
    }

    pub struct IngressService {
        pub name: String = "Name" [Always],
        pub hosts: NullableList<String> = "Hosts" [Always],
        pub tls: Option<ServiceTls> = "TLS",
        pub request_headers: Option<HeaderEdits> = "RequestHeaders",
        pub response_headers: Option<HeaderEdits> = "ResponseHeaders",
        pub max_connections: u32 = "MaxConnections",
        pub max_pending_requests: u32 = "MaxPendingRequests" [OnlyEnvoy],
        pub max_concurrent_requests: u32 = "MaxConcurrentRequests",
        pub passive_health_check: Option<PassiveHealthCheck> = "PassiveHealthCheck" [OnlyEnvoy],
        pub meta: StringMap = "Meta",
    }

    pub struct TerminatingGateway {
        pub kind: KindOf<TerminatingGateway> = "Kind",
        pub name: String = "Name",
        pub services: NullableList<LinkedService> = "Services" [Always],
        pub credential_injection: Option<CredentialInjection> = "CredentialInjection" [NoEffect],
        pub meta: StringMap = "Meta",
    }

    pub struct LinkedService {
        pub name: String = "Name",
        pub ca_file: String = "CAFile",
        pub cert_file: String = "CertFile",
        pub key_file: String = "KeyFile",
        pub sni: String = "SNI",
        pub disable_auto_host_rewrite: bool = "DisableAutoHostRewrite",
        pub credential: Option<InjectedCredential> = "Credential" [NoEffect],
    }

    pub struct CredentialInjection {
        pub socket_path: String = "UDSPath",
        pub message_timeout: String = "MessageTimeout",
    }

    pub struct InjectedCredential {
        pub mode: String = "Mode",
        pub binding_id: String = "BindingID",
    }
}

impl IngressGateway {
    /// The services of all listeners.
    pub fn services(&self) -> impl Iterator<Item = &IngressService> {
        self.listeners
            .iter()
            .flat_map(|listener| listener.services.iter())
    }
}
