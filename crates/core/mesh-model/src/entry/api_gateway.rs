//! The configuration entries of Consul's API gateway. Tribune stores them, but has no such gateway.
//!
//! In `objects!`, each field is followed by its JSON key. `[Always]` means that the field is
//! encoded even if it is zero or empty. A `NullableList` is `null` if it was never given, and
//! `Opaque` is JSON that Tribune stores without interpreting it.

use super::{
    GatewayTls, HeaderEdits, JwtRequirement, KindOf, SdsCertificate, ServiceTls, StringMap,
    UpstreamLimits,
};
use crate::Protocol;
use crate::codec::{Field as _, Keyword, Nanos, NullableList, Opaque, keywords, objects};

objects! {
    pub struct ApiGateway {
        pub kind: KindOf<ApiGateway> = "Kind",
        pub name: String = "Name",
        pub tls: Option<GatewayTls> = "TLS",
        pub listeners: NullableList<ApiListener> = "Listeners" [Always],
        pub defaults: Option<UpstreamLimits> = "Defaults",
        pub ext_authz: Option<ExternalAuthorization> = "ExtAuthz",
        pub status: EntryStatus = "Status",
        pub meta: StringMap = "Meta",
    }

    pub struct BoundApiGateway {
        pub kind: KindOf<BoundApiGateway> = "Kind",
        pub name: String = "Name",
        pub listeners: Opaque = "Listeners",
        pub services: Opaque = "Services",
        pub meta: StringMap = "Meta",
    }

    pub struct ApiListener {
        pub name: String = "Name" [Always],
        pub hostname: String = "Hostname" [Always],
        pub port: i64 = "Port" [Always],
        pub protocol: Keyword<Protocol> = "Protocol" [Always],
        pub tls: ApiListenerTls = "TLS",
        pub override_policy: Option<ApiPolicy> = "Override",
        pub default_policy: Option<ApiPolicy> = "Default",
        pub max_request_headers_kb: u32 = "MaxRequestHeadersKB",
    }

    pub struct ApiListenerTls {
        pub certificates: NullableList<EntryReference> = "Certificates" [Always],
        pub sds: Option<SdsCertificate> = "SDS",
        pub max_version: String = "MaxVersion" [Always],
        pub min_version: String = "MinVersion" [Always],
        pub cipher_suites: NullableList<String> = "CipherSuites" [Always],
    }

    pub struct ApiPolicy {
        pub jwt: Option<JwtRequirement> = "JWT",
    }

    pub struct ExternalAuthorization {
        pub enabled: bool = "Enabled" [Always],
    }

    pub struct EntryStatus {
        pub conditions: Opaque = "Conditions" [Always],
    }

    pub struct EntryReference {
        pub kind: String = "Kind" [Always],
        pub name: String = "Name" [Always],
        pub section_name: String = "SectionName" [Always],
    }

    pub struct HttpRoute {
        pub kind: KindOf<HttpRoute> = "Kind",
        pub name: String = "Name",
        pub parents: NullableList<EntryReference> = "Parents" [Always],
        pub rules: NullableList<HttpRouteRule> = "Rules" [Always],
        pub hostnames: NullableList<String> = "Hostnames" [Always],
        pub meta: StringMap = "Meta",
        pub status: EntryStatus = "Status",
    }

    pub struct HttpRouteRule {
        pub filters: RequestFilters = "Filters",
        pub response_filters: ResponseFilters = "ResponseFilters",
        pub matches: NullableList<HttpRouteMatch> = "Matches" [Always],
        pub services: NullableList<HttpRouteService> = "Services" [Always],
    }

    pub struct RequestFilters {
        pub headers: NullableList<HeaderEdits> = "Headers" [Always],
        pub url_rewrite: Option<UrlRewrite> = "URLRewrite" [Always],
        pub retry: Option<RetryFilter> = "RetryFilter" [Always],
        pub timeout: Option<TimeoutFilter> = "TimeoutFilter" [Always],
        pub jwt: Option<JwtRequirement> = "JWT" [Always],
        pub ext_proc: Vec<Opaque> = "ExtProc",
        pub ext_authz: Option<ExternalAuthorization> = "ExtAuthz",
    }

    pub struct ResponseFilters {
        pub headers: NullableList<HeaderEdits> = "Headers" [Always],
    }

    pub struct UrlRewrite {
        pub path: String = "Path" [Always],
    }

    pub struct RetryFilter {
        pub num_retries: u32 = "NumRetries" [Always],
        pub retry_on: NullableList<String> = "RetryOn" [Always],
        pub retry_on_status_codes: NullableList<u32> = "RetryOnStatusCodes" [Always],
        pub retry_on_connect_failure: bool = "RetryOnConnectFailure" [Always],
    }

    pub struct TimeoutFilter {
        pub request_timeout: Nanos = "RequestTimeout" [Always],
        pub idle_timeout: Nanos = "IdleTimeout" [Always],
    }

    pub struct HttpRouteMatch {
        pub headers: NullableList<NamedMatch> = "Headers" [Always],
        pub method: String = "Method" [Always],
        pub path: PathMatch = "Path",
        pub query: NullableList<NamedMatch> = "Query" [Always],
    }

    pub struct NamedMatch {
        pub test: String = "Match" [Always],
        pub name: String = "Name" [Always],
        pub value: String = "Value" [Always],
        pub invert: bool = "Invert",
    }

    pub struct PathMatch {
        pub test: Keyword<PathTest> = "Match" [Always],
        pub value: String = "Value" [Always],
    }

    pub struct HttpRouteService {
        pub name: String = "Name" [Always],
        pub weight: i64 = "Weight" [Always],
        pub filters: RequestFilters = "Filters",
        pub response_filters: ResponseFilters = "ResponseFilters",
        pub tls: Option<ServiceTls> = "TLS",
        pub limits: Option<UpstreamLimits> = "Limits",
    }

    pub struct TcpRoute {
        pub kind: KindOf<TcpRoute> = "Kind",
        pub name: String = "Name",
        pub parents: NullableList<EntryReference> = "Parents" [Always],
        pub services: NullableList<TcpRouteService> = "Services" [Always],
        pub meta: StringMap = "Meta",
        pub status: EntryStatus = "Status",
    }

    pub struct TcpRouteService {
        pub name: String = "Name" [Always],
        pub tls: Option<ServiceTls> = "TLS",
        pub limits: Option<UpstreamLimits> = "Limits",
    }

    pub struct InlineCertificate {
        pub kind: KindOf<InlineCertificate> = "Kind",
        pub name: String = "Name",
        pub certificate: String = "Certificate" [Always],
        pub private_key: String = "PrivateKey" [Always],
        pub meta: StringMap = "Meta",
    }

    pub struct FileSystemCertificate {
        pub kind: KindOf<FileSystemCertificate> = "Kind",
        pub name: String = "Name",
        pub certificate_file: String = "Certificate" [Always],
        pub private_key_file: String = "PrivateKey" [Always],
        pub meta: StringMap = "Meta",
    }
}

keywords! {
    pub enum PathTest {
        Exact = "exact",
        Prefix = "prefix",
        Regex = "regex",
    }
}

impl EntryStatus {
    /// Discards the status that a client has sent. Tribune has no API gateway, so no such entry is
    /// in effect, whatever its status claims.
    pub(super) fn clear(&mut self) {
        if self.is_set() {
            *self = EntryStatus::default();
        }
    }
}
