//! The configuration entries for peering, virtual addresses, inference and rate limits. None of
//! them has an effect on a proxy.
//!
//! In `objects!`, each field is followed by its JSON key. `[Always]` means that the field is
//! encoded even if it is empty. An `Opaque` field holds JSON that is stored but not interpreted.

use super::{EntryKind, KindOf, OpaqueMap, StringMap};
use crate::codec::{Opaque, objects};

objects! {
    pub struct ExportedServices {
        pub kind: KindOf<ExportedServices> = "Kind",
        pub name: String = "Name",
        pub services: Vec<ExportedService> = "Services",
        pub meta: StringMap = "Meta",
    }

    pub struct ExportedService {
        pub name: String = "Name" [Always],
        pub namespace: String = "Namespace",
        pub consumers: Vec<Consumer> = "Consumers",
    }

    /// One item in the response of `/v1/exported-services`.
    pub struct ApiExport {
        pub service: String = "Service" [Always],
        pub consumers: ApiConsumers = "Consumers",
    }

    pub struct ApiConsumers {
        pub peers: Vec<String> = "Peers" [Always],
    }

    pub struct Consumer {
        pub partition: String = "Partition",
        pub peer: String = "Peer",
        pub sameness_group: String = "SamenessGroup",
    }

    /// A list of exported services in the format of Consul's resource API.
    pub struct ExportResource {
        pub kind: KindOf<ExportResource> = "Kind",
        pub name: String = "Name",
        pub data: OpaqueMap = "Data",
        pub metadata: StringMap = "Metadata",
        pub owner: Opaque = "Owner",
    }

    pub struct SamenessGroup {
        pub kind: KindOf<SamenessGroup> = "Kind",
        pub name: String = "Name",
        pub default_for_failover: bool = "DefaultForFailover",
        pub include_local: bool = "IncludeLocal",
        pub members: Vec<Consumer> = "Members",
        pub meta: StringMap = "Meta",
    }

    pub struct InferenceGateway {
        pub kind: KindOf<InferenceGateway> = "Kind",
        pub name: String = "Name",
        pub processor: Opaque = "Processor",
        pub failover: Opaque = "Failover",
        pub request_timeout: String = "RequestTimeout",
        pub pii: Opaque = "PII",
        pub observability: Opaque = "Observability",
        pub meta: StringMap = "Meta",
    }

    pub struct RateLimit {
        pub kind: KindOf<RateLimit> = "Kind",
        pub name: String = "Name",
        pub config: Opaque = "Config",
        pub meta: StringMap = "Meta",
    }

    /// The virtual addresses that an operator has assigned to a service through
    /// `/v1/internal/service-virtual-ip`. Tribune stores them internally as a configuration entry,
    /// but users cannot write that entry through `/v1/config`.
    pub struct ManualAddresses {
        pub kind: KindOf<ManualAddresses> = "Kind",
        pub name: String = "Name",
        pub addresses: Vec<String> = "Addresses",
    }
}

impl EntryKind for ManualAddresses {
    const KIND: &'static str = crate::kind::MANUAL_ADDRESSES;
}

impl From<ExportedService> for ApiExport {
    fn from(export: ExportedService) -> ApiExport {
        let peers = export.consumers.into_iter().map(|consumer| consumer.peer);
        let consumers = ApiConsumers {
            peers: peers.filter(|peer| !peer.is_empty()).collect(),
        };
        ApiExport {
            service: export.name,
            consumers,
        }
    }
}
