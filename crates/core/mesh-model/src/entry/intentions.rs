//! The configuration entry `service-intentions`, which holds all intentions for one destination.
//!
//! An intention says whether one service, the *source*, may call another, the *destination*.
//!
//! In `objects!`, the string after each field is its JSON key. `[Always]` marks a field that is
//! encoded even if it is empty, and `[NoEffect]` one that is stored but that no proxy applies.

use tribune_ordering::Order as _;

use super::{KindOf, StringMap};
use crate::WILDCARD;
use crate::codec::{Field as _, Keyword, NullableList, keywords, objects};

objects! {
    pub struct ServiceIntentions {
        pub kind: KindOf<ServiceIntentions> = "Kind",
        pub name: String = "Name",
        pub sources: NullableList<IntentionSource> = "Sources" [Always],
        pub jwt: Option<JwtRequirement> = "JWT",
        pub meta: StringMap = "Meta",
    }

    /// The intention for one calling service. A valid one has either an action or permissions.
    pub struct IntentionSource {
        pub name: String = "Name" [Always],
        pub action: Keyword<Action> = "Action",
        pub permissions: Vec<Permission> = "Permissions",
        /// Of the intentions that match a call, the one with the highest precedence decides. The
        /// servers compute this value.
        pub precedence: i64 = "Precedence" [Always],
        pub legacy_id: String = "LegacyID",
        pub source_type: Keyword<SourceType> = "Type" [Always],
        pub description: String = "Description",
        pub legacy_meta: StringMap = "LegacyMeta",
        pub legacy_create_time: String = "LegacyCreateTime",
        pub legacy_update_time: String = "LegacyUpdateTime",
        pub peer: String = "Peer" [NoEffect],
        pub sameness_group: String = "SamenessGroup",
    }

    /// Allows or denies the HTTP requests that match it.
    pub struct Permission {
        pub action: Keyword<Action> = "Action" [Always],
        pub http: Option<HttpPermission> = "HTTP",
        pub jwt: Option<JwtRequirement> = "JWT",
    }

    pub struct HttpPermission {
        pub path_exact: String = "PathExact",
        pub path_prefix: String = "PathPrefix",
        pub path_regex: String = "PathRegex",
        pub headers: Vec<HeaderPermission> = "Header",
        pub methods: Vec<String> = "Methods",
    }

    pub struct HeaderPermission {
        pub name: String = "Name" [Always],
        pub present: bool = "Present",
        pub exact: String = "Exact",
        pub prefix: String = "Prefix",
        pub suffix: String = "Suffix",
        pub contains: String = "Contains",
        pub regex: String = "Regex",
        pub invert: bool = "Invert",
        pub ignore_case: bool = "IgnoreCase",
    }

    pub struct JwtRequirement {
        pub providers: Vec<RequiredJwt> = "Providers",
    }

    pub struct RequiredJwt {
        pub name: String = "Name",
        pub verify_claims: Vec<JwtClaim> = "VerifyClaims",
    }

    pub struct JwtClaim {
        pub path: Vec<String> = "Path",
        pub value: String = "Value",
    }
}

keywords! {
    pub enum Action {
        Allow = "allow",
        Deny = "deny",
    }

    pub enum SourceType {
        Consul = "consul",
    }
}

impl Action {
    pub fn of(allows: bool) -> Action {
        if allows { Action::Allow } else { Action::Deny }
    }
}

impl ServiceIntentions {
    pub fn new(destination: &str, sources: Vec<IntentionSource>) -> ServiceIntentions {
        ServiceIntentions {
            name: destination.to_owned(),
            sources: sources.into(),
            ..ServiceIntentions::default()
        }
    }

    /// Returns true if calls from `source`, which is one of this entry's sources, require a JWT.
    pub fn needs_jwt(&self, source: &IntentionSource) -> bool {
        self.jwt.is_set()
            || source
                .permissions
                .iter()
                .any(|permission| permission.jwt.is_set())
    }

    /// Computes precedences, fills in source types, puts HTTP methods in upper case, and moves the
    /// wildcard source to the end.
    pub(super) fn fill_defaults(&mut self) {
        for source in self.sources.iter_mut() {
            source.precedence = precedence(&source.name, &self.name);
            source.source_type = source.source_type.or(SourceType::Consul.into());
            let http_permissions = source
                .permissions
                .iter_mut()
                .filter_map(|permission| permission.http.as_mut());
            for method in http_permissions.flat_map(|http| &mut http.methods) {
                *method = method.to_uppercase();
            }
        }
        self.sources.order_by_key(|source| source.name == WILDCARD);
    }
}

/// Ranks an intention: an exact destination counts for more than an exact source.
/// Source: Consul 2.1 documentation, "Service mesh intentions".
fn precedence(source: &str, destination: &str) -> i64 {
    match (source, destination) {
        (WILDCARD, WILDCARD) => 5,
        (_, WILDCARD) => 6,
        (WILDCARD, _) => 8,
        _ => 9,
    }
}
