//! The version of this program, and that of the Consul release with which it is compatible. Clients
//! choose their behaviour by the latter.

/// The Consul release that answers, command line and configuration are compatible with.
pub const CONSUL_VERSION: &str = "2.1.0";
/// The version of the `tribune` program.
pub const TRIBUNE_VERSION: &str = "0.5.0";
/// The commit of the build, if the environment of the build names it.
pub const REVISION: &str = match option_env!("TRIBUNE_REVISION") {
    Some(revision) => revision,
    None => "",
};
/// RFC 3339: the day of the release, for a build that does not know its commit.
pub const BUILD_DATE: &str = "2026-11-23T00:00:00Z";
