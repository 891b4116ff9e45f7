//! The version of this program, and that of the Consul release with which it is compatible. Clients
//! choose their behaviour by the latter.

/// The Consul release with which the API, the command line and the configuration are compatible.
pub const CONSUL_VERSION: &str = "2.1.0";
/// The version of the `tribune` program.
pub const TRIBUNE_VERSION: &str = "0.5.0";
/// The commit of this build. Empty unless `TRIBUNE_REVISION` was set at build time.
pub const REVISION: &str = match option_env!("TRIBUNE_REVISION") {
    Some(revision) => revision,
    None => "",
};
/// The release date in RFC 3339 format. A build that does not know its commit reports this date.
pub const BUILD_DATE: &str = "2026-11-23T00:00:00Z";
