//! `service-resolver`: which instances get the traffic of a service, and how one is chosen.
//!
//! Each field is followed by its JSON key. `[NoEffect]` marks a field that is stored, but that no
//! proxy applies. `[OnlyEnvoy]` marks one that Envoy applies, and the built-in proxy does not.

use std::collections::BTreeMap;

use tribune_api::duration::GoDuration;

use super::{KindOf, StringMap};
use crate::codec::{Keyword, Nanos, keywords, objects};

objects! {
    pub struct ServiceResolver {
        pub connect_timeout: GoDuration = "ConnectTimeout",
        pub request_timeout: GoDuration = "RequestTimeout",
        pub kind: KindOf<ServiceResolver> = "Kind",
        pub name: String = "Name",
        pub default_subset: String = "DefaultSubset",
        pub subsets: BTreeMap<String, Subset> = "Subsets",
        pub redirect: Option<Redirect> = "Redirect",
        /// The failover settings by subset name. The key `*` applies to all other subsets.
        pub failover: BTreeMap<String, Failover> = "Failover",
        pub prioritize_by_locality: Option<LocalityPolicy> = "PrioritizeByLocality" [NoEffect],
        pub load_balancer: Option<Balancing> = "LoadBalancer",
        pub meta: StringMap = "Meta",
    }

    pub struct Subset {
        pub filter: String = "Filter",
        pub only_passing: bool = "OnlyPassing",
    }

    /// Where a resolver sends traffic instead. An empty field keeps the value of the original
    /// target.
    pub struct Redirect {
        pub service: String = "Service",
        pub subset: String = "ServiceSubset",
        pub namespace: String = "Namespace",
        pub partition: String = "Partition",
        pub datacenter: String = "Datacenter",
        pub peer: String = "Peer" [NoEffect],
        pub sameness_group: String = "SamenessGroup" [NoEffect],
    }

    pub struct Failover {
        pub service: String = "Service",
        pub subset: String = "ServiceSubset",
        pub namespace: String = "Namespace",
        pub datacenters: Vec<String> = "Datacenters",
        pub targets: Vec<Redirect> = "Targets",
        pub policy: Option<FailoverPolicy> = "Policy" [NoEffect],
        pub sameness_group: String = "SamenessGroup",
    }

    pub struct FailoverPolicy {
        pub mode: String = "Mode",
        pub regions: Vec<String> = "Regions",
    }

    pub struct LocalityPolicy {
        pub mode: String = "Mode",
    }

    pub struct Balancing {
        pub policy: Keyword<BalancingPolicy> = "Policy",
        pub ring_hash: Option<RingHashSizes> = "RingHashConfig" [OnlyEnvoy],
        pub least_request: Option<LeastRequestChoices> = "LeastRequestConfig" [OnlyEnvoy],
        pub hash_policies: Vec<HashPolicy> = "HashPolicies",
    }

    pub struct RingHashSizes {
        pub minimum: u32 = "MinimumRingSize",
        pub maximum: u32 = "MaximumRingSize",
    }

    pub struct LeastRequestChoices {
        pub choice_count: u32 = "ChoiceCount",
    }

    /// Selects what a hash-based balancer hashes: a part of the request, or the client's address.
    pub struct HashPolicy {
        pub field: Keyword<HashField> = "Field",
        /// The name of the header, cookie or query parameter whose value is hashed.
        pub field_value: String = "FieldValue",
        pub cookie: Option<HashCookie> = "CookieConfig" [OnlyEnvoy],
        pub source_ip: bool = "SourceIP",
        pub terminal: bool = "Terminal",
    }

    pub struct HashCookie {
        pub session: bool = "Session",
        pub ttl: Nanos = "TTL",
        pub path: String = "Path",
    }
}

keywords! {
    pub enum BalancingPolicy {
        Random = "random",
        RoundRobin = "round_robin",
        LeastRequest = "least_request",
        RingHash = "ring_hash",
        Maglev = "maglev",
    }

    pub enum HashField {
        Header = "header",
        Cookie = "cookie",
        QueryParameter = "query_parameter",
    }
}

impl ServiceResolver {
    /// Returns true if the resolver sets nothing but its name and `Meta`, and so has no effect.
    pub fn is_default(&self) -> bool {
        let without_settings = ServiceResolver {
            name: self.name.clone(),
            meta: self.meta.clone(),
            ..ServiceResolver::default()
        };
        *self == without_settings
    }
}

impl Balancing {
    pub fn uses_hash(&self) -> bool {
        matches!(
            self.policy.known(),
            Some(BalancingPolicy::RingHash | BalancingPolicy::Maglev)
        )
    }
}
