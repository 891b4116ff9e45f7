//! The fields of Consul's structs that the types of `tribune-api` do not have. They are always
//! empty here, so the encoder writes them as nil.

/// Returns the fields to encode as nil for the Rust struct that is called `name`.
pub(super) fn of(name: &str) -> &'static [&'static str] {
    match name {
        "NodeService" => &["LocallyRegisteredAsSidecar"],
        "ConnectProxy" => &["MutualTLSMode"],
        "ServiceConnect" => &["SidecarService"],
        "CoordinateEntry" => &["Partition"],
        "CaRoot" => &["RotatedOutAt", "SigningCert", "SigningKey"],
        "ChainRow" => &["EnvoyExtensions"],
        "ChainTarget" => &["Locality", "PrioritizeByLocality"],
        "IssuedCertificate" => &["PrivateKeyPEM", "Kind", "KindURI", "ServerURI"],
        _ => &[],
    }
}
