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
    "acl.disabled_ttl" Duration "" idle("acl.enabled decides") : "has no effect";
    "acl_agent_master_token" Secret "" now("acl.tokens.agent_recovery") : "old name";
    "acl_agent_token" Secret "" now("acl.tokens.agent") : "old name";
    "acl_datacenter" Text "" now("primary_datacenter") implies("acl.enabled")
        : "old name";
    "acl_default_policy" Text "" now("acl.default_policy") : "old name";
    "acl_disabled_ttl" Duration "" idle("acl.enabled decides") : "has no effect";
    "acl_down_policy" Text "" now("acl.down_policy") : "old name";
    "acl_enable_key_list_policy" Bool "" now("acl.enable_key_list_policy") : "old name";
    "acl_enforce_version_8" Bool "" idle("acl.enabled decides") : "has no effect";
    "acl_master_token" Secret "" now("acl.tokens.initial_management") : "old name";
    "acl_replication_token" Secret "" now("acl.tokens.replication") : "old name";
    "acl_token" Secret "" now("acl.tokens.default") : "old name";
    "acl_ttl" Duration "" now("acl.token_ttl") : "old name";
    "acl.tokens.agent_master" Secret "" now("acl.tokens.agent_recovery") : "old name";
    "acl.tokens.master" Secret "" now("acl.tokens.initial_management") : "old name";
    "ca_file" Text "" now("tls.defaults.ca_file") reload : "old name";
    "ca_path" Text "" now("tls.defaults.ca_path") reload : "old name";
    "cert_file" Text "" now("tls.defaults.cert_file") reload : "old name";
    "enable_acl_replication" Bool "" now("acl.enable_token_replication") : "old name";
    "key_file" Text "" now("tls.defaults.key_file") reload : "old name";
    "non_voting_server" Bool "" flag("non-voting-server") now("read_replica")
        : "old name of -read-replica";
    "raft_boltdb.nofreelistsync" Bool "" now("raft_logstore.boltdb.no_freelist_sync") : "old name";
    "start_join" List "" flag("join") now("retry_join") : "old name of -retry-join";
    "start_join_wan" List "" flag("join-wan") now("retry_join_wan") : "old name of -retry-join-wan";
    "tls_cipher_suites" Text "" now("tls.defaults.tls_cipher_suites") reload : "old name";
    "tls_min_version" Text "" now("tls.defaults.tls_min_version") reload : "old name";
    "tls_prefer_server_cipher_suites" Bool "" : "has no effect";
    "ui" Bool "" now("ui_config.enabled") used : "old name";
    "ui_content_path" Text "" now("ui_config.content_path") used : "old name";
    "ui_dir" Text "" now("ui_config.dir") used : "old name";
    "verify_incoming" Bool "" now("tls.defaults.verify_incoming") reload : "old name";
    "verify_incoming_https" Bool "" now("tls.https.verify_incoming") reload : "old name";
    "verify_incoming_rpc" Bool "" now("tls.internal_rpc.verify_incoming") reload : "old name";
    "verify_outgoing" Bool "" now("tls.defaults.verify_outgoing") reload : "old name";
    "verify_server_hostname" Bool "" now("tls.internal_rpc.verify_server_hostname") reload
        : "old name";
};
