//! The rows of deprecated key names. A value under a deprecated name causes a warning, and is used
//! if the new name has no value.
//!
//! Each row has the form `"key" Type "default" marks : "documentation";`, with these marks:
//! - `now(key)` gives the new name, and `flag(name)` the command-line flag that sets the key.
//! - `implies(key)` names a boolean key that setting this one turns on.
//! - `idle(reason)` marks a security setting that the agent can safely ignore.
//! - `reload` means that a reload applies a new value, and `used` that code reads the key by name.

use super::row::{KeyType, Row, keys};

pub const ALIASES: &[Row] = keys! {
    "acl.disabled_ttl" Duration "" idle("acl.enabled decides")
        : "Left over from older versions of Consul.";
    "acl_agent_master_token" Secret "" now("acl.tokens.agent_recovery") : "Deprecated.";
    "acl_agent_token" Secret "" now("acl.tokens.agent") : "Deprecated.";
    "acl_datacenter" Text "" now("primary_datacenter") implies("acl.enabled") : "Deprecated.";
    "acl_default_policy" Text "" now("acl.default_policy") : "Deprecated.";
    "acl_disabled_ttl" Duration "" idle("acl.enabled decides")
        : "Left over from older versions of Consul.";
    "acl_down_policy" Text "" now("acl.down_policy") : "Deprecated.";
    "acl_enable_key_list_policy" Bool "" now("acl.enable_key_list_policy") : "Deprecated.";
    "acl_enforce_version_8" Bool "" idle("acl.enabled decides")
        : "Left over from older versions of Consul.";
    "acl_master_token" Secret "" now("acl.tokens.initial_management") : "Deprecated.";
    "acl_replication_token" Secret "" now("acl.tokens.replication") : "Deprecated.";
    "acl_token" Secret "" now("acl.tokens.default") : "Deprecated.";
    "acl_ttl" Duration "" now("acl.token_ttl") : "Deprecated.";
    "acl.tokens.agent_master" Secret "" now("acl.tokens.agent_recovery") : "Deprecated.";
    "acl.tokens.master" Secret "" now("acl.tokens.initial_management") : "Deprecated.";
    "ca_file" Text "" now("tls.defaults.ca_file") reload : "Deprecated.";
    "ca_path" Text "" now("tls.defaults.ca_path") reload : "Deprecated.";
    "cert_file" Text "" now("tls.defaults.cert_file") reload : "Deprecated.";
    "enable_acl_replication" Bool "" now("acl.enable_token_replication") : "Deprecated.";
    "key_file" Text "" now("tls.defaults.key_file") reload : "Deprecated.";
    "non_voting_server" Bool "" flag("non-voting-server") now("read_replica")
        help("has no effect: deprecated name of -read-replica")
        : "Deprecated.";
    "raft_boltdb.nofreelistsync" Bool "" now("raft_logstore.boltdb.no_freelist_sync")
        : "Deprecated.";
    "start_join" List "" flag("join") now("retry_join")
        help("deprecated name of -retry-join")
        : "Deprecated.";
    "start_join_wan" List "" flag("join-wan") now("retry_join_wan")
        help("deprecated name of -retry-join-wan")
        : "Deprecated.";
    "tls_cipher_suites" Text "" now("tls.defaults.tls_cipher_suites") reload : "Deprecated.";
    "tls_min_version" Text "" now("tls.defaults.tls_min_version") reload : "Deprecated.";
    "tls_prefer_server_cipher_suites" Bool "" : "Left over from older versions of Consul.";
    "ui" Bool "" now("ui_config.enabled") used : "Deprecated.";
    "ui_content_path" Text "" now("ui_config.content_path") used : "Deprecated.";
    "ui_dir" Text "" now("ui_config.dir") used : "Deprecated.";
    "verify_incoming" Bool "" now("tls.defaults.verify_incoming") reload : "Deprecated.";
    "verify_incoming_https" Bool "" now("tls.https.verify_incoming") reload : "Deprecated.";
    "verify_incoming_rpc" Bool "" now("tls.internal_rpc.verify_incoming") reload : "Deprecated.";
    "verify_outgoing" Bool "" now("tls.defaults.verify_outgoing") reload : "Deprecated.";
    "verify_server_hostname" Bool "" now("tls.internal_rpc.verify_server_hostname") reload
        : "Deprecated.";
};
