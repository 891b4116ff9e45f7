//! The configuration entry `jwt-provider`. Tribune stores it, but proxies do not verify JWTs.
//!
//! Each field is followed by its key in JSON. A *key set* (JWKS) holds the public keys with which
//! the provider's JWTs can be verified.

use super::{KindOf, StringMap};
use crate::codec::{Nanos, objects};

objects! {
    pub struct JwtProvider {
        pub kind: KindOf<JwtProvider> = "Kind",
        pub name: String = "Name",
        pub key_set: Option<JsonWebKeySet> = "JSONWebKeySet",
        pub issuer: String = "Issuer",
        pub audiences: Vec<String> = "Audiences",
        pub locations: Vec<JwtLocation> = "Locations",
        pub forwarding: Option<JwtForwarding> = "Forwarding",
        pub clock_skew_seconds: i64 = "ClockSkewSeconds",
        pub cache: Option<JwtCache> = "CacheConfig",
        pub meta: StringMap = "Meta",
    }

    pub struct JsonWebKeySet {
        pub local: Option<LocalKeySet> = "Local",
        pub remote: Option<RemoteKeySet> = "Remote",
    }

    pub struct LocalKeySet {
        pub jwks: String = "JWKS",
        pub filename: String = "Filename",
    }

    pub struct RemoteKeySet {
        pub uri: String = "URI",
        pub request_timeout_ms: i64 = "RequestTimeoutMs",
        pub cache_duration: Nanos = "CacheDuration",
        pub fetch_asynchronously: bool = "FetchAsynchronously",
        pub use_sni: bool = "UseSNI",
        pub retry_policy: Option<KeySetRetries> = "RetryPolicy",
        pub cluster: Option<KeySetCluster> = "JWKSCluster",
    }

    pub struct KeySetRetries {
        pub num_retries: i64 = "NumRetries",
        pub back_off: Option<KeySetBackOff> = "RetryPolicyBackOff",
    }

    pub struct KeySetBackOff {
        pub base_interval: Nanos = "BaseInterval",
        pub max_interval: Nanos = "MaxInterval",
    }

    pub struct KeySetCluster {
        pub discovery_type: String = "DiscoveryType",
        pub tls: Option<KeySetTls> = "TLSCertificates",
        pub connect_timeout: Nanos = "ConnectTimeout",
    }

    pub struct KeySetTls {
        pub ca_provider: Option<KeySetCaProvider> = "CaCertificateProviderInstance",
        pub trusted_ca: Option<KeySetCa> = "TrustedCA",
    }

    pub struct KeySetCaProvider {
        pub instance_name: String = "InstanceName",
        pub certificate_name: String = "CertificateName",
    }

    pub struct KeySetCa {
        pub filename: String = "Filename",
        pub environment_variable: String = "EnvironmentVariable",
        pub inline_string: String = "InlineString",
        pub inline_bytes: String = "InlineBytes",
    }

    pub struct JwtLocation {
        pub header: Option<JwtHeader> = "Header",
        pub parameter: Option<JwtName> = "QueryParam",
        pub cookie: Option<JwtName> = "Cookie",
    }

    pub struct JwtHeader {
        pub name: String = "Name",
        pub value_prefix: String = "ValuePrefix",
        pub forward: bool = "Forward",
    }

    pub struct JwtName {
        pub name: String = "Name",
    }

    pub struct JwtForwarding {
        pub header_name: String = "HeaderName",
        pub pads_header: bool = "PadForwardPayloadHeader",
    }

    pub struct JwtCache {
        pub size: i64 = "Size",
    }
}

impl JwtProvider {
    /// The default for `ClockSkewSeconds`, which is the same as in Consul.
    pub(super) const CLOCK_SKEW_SECONDS: i64 = 30;
}
