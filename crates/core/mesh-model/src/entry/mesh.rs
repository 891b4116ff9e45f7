//! The configuration entry `mesh`, which holds the TLS and HTTP settings for all proxies.
//!
//! Each field is followed by its JSON key. `[NoEffect]` marks a field that is stored, but that no
//! proxy applies. `[Always]` marks one that is encoded even if it is false or empty.

use super::{KindOf, StringMap};
use crate::codec::{Keyword, keywords, objects};

objects! {
    pub struct Mesh {
        pub kind: KindOf<Mesh> = "Kind",
        pub transparent_proxy: MeshTransparentProxy = "TransparentProxy" [NoEffect],
        pub allows_permissive_tls: bool = "AllowEnablingPermissiveMutualTLS" [NoEffect],
        pub validate_clusters: bool = "ValidateClusters" [NoEffect],
        pub tls: Option<MeshTls> = "TLS",
        pub http: Option<MeshHttp> = "HTTP",
        pub peering: Option<MeshPeering> = "Peering" [NoEffect],
        pub meta: StringMap = "Meta",
    }

    pub struct MeshTransparentProxy {
        pub mesh_destinations_only: bool = "MeshDestinationsOnly" [Always],
    }

    pub struct MeshTls {
        pub incoming: Option<TlsSettings> = "Incoming",
        pub outgoing: Option<TlsSettings> = "Outgoing",
    }

    pub struct TlsSettings {
        pub min_version: Keyword<TlsVersion> = "TLSMinVersion",
        pub max_version: Keyword<TlsVersion> = "TLSMaxVersion" [NoEffect],
        pub cipher_suites: Vec<String> = "CipherSuites",
        pub ecdh_curves: Vec<String> = "ECDHCurves" [NoEffect],
    }

    pub struct MeshHttp {
        pub sanitizes_client_cert: bool = "SanitizeXForwardedClientCert" [Always],
        pub incoming: Option<IncomingHttp> = "Incoming",
    }

    pub struct IncomingHttp {
        pub normalization: Option<RequestNormalization> = "RequestNormalization",
    }

    pub struct RequestNormalization {
        pub disables_path_normalization: bool = "InsecureDisablePathNormalization" [NoEffect],
        pub merge_slashes: bool = "MergeSlashes",
        pub escaped_slashes: Keyword<EscapedSlashesAction> = "PathWithEscapedSlashesAction",
        pub underscores: Keyword<UnderscoresAction> = "HeadersWithUnderscoresAction",
    }

    pub struct MeshPeering {
        pub peer_through_mesh_gateways: bool = "PeerThroughMeshGateways",
    }
}

keywords! {
    pub enum TlsVersion {
        Auto = "TLS_AUTO",
        V1_0 = "TLSv1_0",
        V1_1 = "TLSv1_1",
        V1_2 = "TLSv1_2",
        V1_3 = "TLSv1_3",
    }

    pub enum EscapedSlashesAction {
        Default = "IMPLEMENTATION_SPECIFIC_DEFAULT",
        Keep = "KEEP_UNCHANGED",
        Reject = "REJECT_REQUEST",
        UnescapeAndRedirect = "UNESCAPE_AND_REDIRECT",
        UnescapeAndForward = "UNESCAPE_AND_FORWARD",
    }

    pub enum UnderscoresAction {
        Allow = "ALLOW",
        Reject = "REJECT_REQUEST",
        DropHeader = "DROP_HEADER",
    }
}

impl MeshHttp {
    pub fn normalization(&self) -> RequestNormalization {
        let incoming = self.incoming.as_ref();
        incoming
            .and_then(|incoming| incoming.normalization.clone())
            .unwrap_or_default()
    }
}
