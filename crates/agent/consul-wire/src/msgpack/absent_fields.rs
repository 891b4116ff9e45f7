//! The fields of Consul's structs that the types of `tribune-api` do not have. They are always
//! empty here, so the encoder writes them as nil.

/// Returns the fields that Consul's Go version of a struct has, but that the Rust struct called
/// `name` lacks. Consul's servers always send every field, so the encoder adds these with the value
/// nil.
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
