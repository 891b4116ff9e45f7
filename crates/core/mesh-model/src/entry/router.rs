//! The configuration entries `service-router` and `service-splitter`, which route HTTP requests.
//!
//! In `objects!` and `keywords!`, the string after `=` is the name in JSON. `[Always]` marks a
//! field that is encoded even if it is empty, and `[OnlyEnvoy]` one that the built-in proxy
//! ignores.

use tribune_api::duration::GoDuration;

use super::{KindOf, StringMap};
use crate::codec::{Keyword, NullableList, Percent, keywords, objects};

objects! {
    pub struct ServiceSplitter {
        pub kind: KindOf<ServiceSplitter> = "Kind",
        pub name: String = "Name",
        pub splits: NullableList<ServiceSplit> = "Splits" [Always],
        pub meta: StringMap = "Meta",
    }

    pub struct ServiceSplit {
        pub weight: Percent = "Weight" [Always],
        pub service: String = "Service",
        pub subset: String = "ServiceSubset",
        pub namespace: String = "Namespace",
        pub partition: String = "Partition",
        pub request_headers: Option<HeaderEdits> = "RequestHeaders",
        pub response_headers: Option<HeaderEdits> = "ResponseHeaders",
    }

    pub struct HeaderEdits {
        pub add: StringMap = "Add",
        pub set: StringMap = "Set",
        pub remove: Vec<String> = "Remove",
    }

    pub struct ServiceRouter {
        pub kind: KindOf<ServiceRouter> = "Kind",
        pub name: String = "Name",
        pub routes: NullableList<ServiceRoute> = "Routes" [Always],
        pub meta: StringMap = "Meta",
    }

    pub struct ServiceRoute {
        pub matcher: Option<RouteMatch> = "Match",
        pub destination: Option<RouteDestination> = "Destination",
    }

    pub struct RouteMatch {
        pub http: Option<HttpMatch> = "HTTP",
    }

    pub struct HttpMatch {
        pub path_exact: String = "PathExact",
        pub path_prefix: String = "PathPrefix",
        pub path_regex: String = "PathRegex",
        pub case_insensitive: bool = "CaseInsensitive",
        pub headers: Vec<HeaderMatch> = "Header",
        pub parameters: Vec<ParameterMatch> = "QueryParam",
        pub methods: Vec<String> = "Methods",
    }

    pub struct HeaderMatch {
        pub name: String = "Name" [Always],
        pub present: bool = "Present",
        pub exact: String = "Exact",
        pub prefix: String = "Prefix",
        pub suffix: String = "Suffix",
        pub regex: String = "Regex",
        pub invert: bool = "Invert",
    }

    pub struct ParameterMatch {
        pub name: String = "Name" [Always],
        pub present: bool = "Present",
        pub exact: String = "Exact",
        pub regex: String = "Regex",
    }

    pub struct RouteDestination {
        pub request_timeout: GoDuration = "RequestTimeout",
        pub idle_timeout: GoDuration = "IdleTimeout" [OnlyEnvoy],
        pub service: String = "Service",
        pub subset: String = "ServiceSubset",
        pub namespace: String = "Namespace",
        pub partition: String = "Partition",
        pub prefix_rewrite: String = "PrefixRewrite",
        pub num_retries: u32 = "NumRetries",
        pub retry_on_connect_failure: bool = "RetryOnConnectFailure",
        pub retry_on: Vec<Keyword<RetryCondition>> = "RetryOn",
        pub retry_on_status_codes: Vec<u32> = "RetryOnStatusCodes",
        pub request_headers: Option<HeaderEdits> = "RequestHeaders",
        pub response_headers: Option<HeaderEdits> = "ResponseHeaders",
    }
}

keywords! {
    pub enum RetryCondition {
        ServerError = "5xx",
        GatewayError = "gateway-error",
        Reset = "reset",
        ConnectFailure = "connect-failure",
        EnvoyRateLimited = "envoy-ratelimited",
        Retriable4xx = "retriable-4xx",
        RefusedStream = "refused-stream",
        Cancelled = "cancelled",
        DeadlineExceeded = "deadline-exceeded",
        Internal = "internal",
        ResourceExhausted = "resource-exhausted",
        Unavailable = "unavailable",
    }
}

impl ServiceRouter {
    pub fn destinations(&self) -> impl Iterator<Item = &RouteDestination> {
        self.routes
            .iter()
            .filter_map(|route| route.destination.as_ref())
    }

    /// Converts the HTTP methods in the conditions of the routes to upper case.
    pub(super) fn fill_defaults(&mut self) {
        let matchers = self
            .routes
            .iter_mut()
            .filter_map(|route| route.matcher.as_mut());
        let http_matches = matchers.filter_map(|matcher| matcher.http.as_mut());
        for method in http_matches.flat_map(|http| &mut http.methods) {
            *method = method.to_uppercase();
        }
    }
}

impl ServiceRoute {
    /// Returns the route's HTTP conditions. A route without any matches every request.
    pub fn http_match(&self) -> HttpMatch {
        self.matcher
            .as_ref()
            .and_then(|matcher| matcher.http.clone())
            .unwrap_or_default()
    }
}
