//! The configuration keys for access control, TLS, the mesh's certificates and peers.
//!
//! Each row has the form `[field] "key" Type "default" [marks] : "description";`. A key with a
//! field name is stored in that field of `SecurityConfig`. The marks mean:
//! - `used`: the key has no field, but code reads it by name. A key with neither has no effect.
//! - `reload`: a reload of the configuration applies a new value.
//! - `guards`: a security setting that the agent enforces.
//! - `refused(why)`: a security setting that the agent lacks, so turning it on is an error.
//! - `idle(why)`: a security setting that the agent can ignore without harm.
//! - `one_of(values)`: the allowed values. `flag(name)`: the command-line flag that sets the key.

use super::row::{KeyType, Row, keys, settings};
use super::values;

const NO_AUTO_CONFIG: &str = "this release has no auto_config, and clients would start without the \
    keys and certificates of their servers. Remove it, and write the settings into their files";
const NO_MANAGED_SERVICE_PROVIDER: &str = "only Consul Enterprise has it, so anybody could \
    bootstrap. Remove it, and set acl.tokens.initial_management";

settings! { SecurityConfig "Access control, TLS, the mesh's certificates and peers."
    is_hardened "hardened" Bool "false" flag("hardened") guards
        : "deny by default, and require TLS and encrypted gossip";
    acl_enabled "acl.enabled" Bool "false" guards : "check permissions of every request";
    acl_default_policy "acl.default_policy" Text "allow" one_of("allow, deny") guards
        : "the policy without a matching rule: allow or deny";
    acl_down_policy "acl.down_policy" Text "extend-cache" guards
        one_of("allow, deny, extend-cache, async-cache")
        : "the policy while no server answers: allow, deny, extend-cache or async-cache";
    acl_token_ttl "acl.token_ttl" Duration "30s"
        : "how long a client agent caches a token's permissions";
    acl_policy_ttl "acl.policy_ttl" Duration "30s" : "the same, if it is shorter";
    acl_role_ttl "acl.role_ttl" Duration "30s" : "the same, if it is shorter";
    acl_key_list_policy "acl.enable_key_list_policy" Bool "false" guards
        : "listing keys needs the list permission";
    acl_token_replication "acl.enable_token_replication" Bool "false"
        : "copy all tokens from the primary datacenter, and allow local ones";
    acl_token_persistence "acl.enable_token_persistence" Bool "false"
        : "keep tokens set by the API on disk";
    acl_initial_file "acl.initial_file" Path ""
        : "server: first policies and tokens of a new cluster; deleted once they are stored";
    "acl.tokens.initial_management" Secret "" used
        : "token with all permissions, created by the leader";
    "acl.tokens.agent" Secret "" used reload : "token a client agent uses to update its node";
    "acl.tokens.agent_recovery" Secret "" used reload
        : "token that manages the agent while no server answers";
    "acl.tokens.default" Secret "" used reload : "token for requests that carry none";
    "acl.tokens.replication" Secret "" used reload
        : "token that copies from the primary datacenter";
    "acl.tokens.config_file_service_registration" Secret "" used reload
        : "token that registers services defined in files";
    "acl.tokens.dns" Secret "" used reload : "token for DNS and load balancers";
    "acl.tokens.managed_service_provider" Objects "" : "only in Consul Enterprise";
    "acl.msp_disable_bootstrap" Bool "false" refused(NO_MANAGED_SERVICE_PROVIDER)
        : "only in Consul Enterprise";

    "tls.defaults.ca_file" Text "" used reload guards : "CA certificate to check peers with";
    "tls.defaults.ca_path" Text "" used reload guards
        : "directory of CA certificates to check peers with";
    "tls.defaults.cert_file" Text "" used reload guards : "the agent's certificate";
    "tls.defaults.key_file" Text "" used reload guards : "private key of the agent's certificate";
    "tls.defaults.tls_min_version" Text "TLSv1_2" used reload guards
        : "minimum TLS version";
    "tls.defaults.tls_cipher_suites" Text "" used reload guards
        : "cipher suites, separated by commas";
    "tls.defaults.tls_ecdh_curves" Text "" used reload guards
        : "groups of the key exchange, separated by commas";
    "tls.defaults.verify_incoming" Bool "false" used reload guards
        : "ask clients for a certificate";
    "tls.defaults.verify_outgoing" Bool "false" used reload guards
        : "check certificates of servers";

    "tls.internal_rpc.ca_file" Text "" used reload guards
        : "as in tls.defaults, for traffic within the cluster and for checks";
    "tls.internal_rpc.ca_path" Text "" used reload guards
        : "as in tls.defaults, for traffic within the cluster and for checks";
    "tls.internal_rpc.cert_file" Text "" used reload guards
        : "as in tls.defaults, for traffic within the cluster and for checks";
    "tls.internal_rpc.key_file" Text "" used reload guards
        : "as in tls.defaults, for traffic within the cluster and for checks";
    "tls.internal_rpc.tls_min_version" Text "" used reload guards
        : "as in tls.defaults, for traffic within the cluster";
    "tls.internal_rpc.tls_cipher_suites" Text "" used reload guards
        : "as in tls.defaults, for traffic within the cluster";
    "tls.internal_rpc.tls_ecdh_curves" Text "" used reload guards
        : "as in tls.defaults, for traffic within the cluster";
    "tls.internal_rpc.verify_incoming" Bool "" used reload guards
        : "as in tls.defaults, for traffic within the cluster";
    "tls.internal_rpc.verify_outgoing" Bool "" used reload guards
        : "as in tls.defaults, for traffic within the cluster";
    "tls.internal_rpc.verify_server_hostname" Bool "false" used reload guards
        : "a server's certificate must name it as a server of the datacenter";

    "tls.https.ca_file" Text "" used reload guards : "as in tls.defaults, for HTTPS";
    "tls.https.ca_path" Text "" used reload guards : "as in tls.defaults, for HTTPS";
    "tls.https.cert_file" Text "" used reload guards : "as in tls.defaults, for HTTPS";
    "tls.https.key_file" Text "" used reload guards : "as in tls.defaults, for HTTPS";
    "tls.https.tls_min_version" Text "" used reload guards : "as in tls.defaults, for HTTPS";
    "tls.https.tls_cipher_suites" Text "" used reload guards : "as in tls.defaults, for HTTPS";
    "tls.https.tls_ecdh_curves" Text "" used reload guards : "as in tls.defaults, for HTTPS";
    "tls.https.verify_incoming" Bool "" used reload guards : "as in tls.defaults, for HTTPS";
    "tls.https.verify_outgoing" Bool "" reload idle("it only listens")
        : "as in tls.defaults, for HTTPS";

    "tls.grpc.ca_file" Text "" used reload guards : "as in tls.defaults, for gRPC";
    "tls.grpc.ca_path" Text "" used reload guards : "as in tls.defaults, for gRPC";
    "tls.grpc.cert_file" Text "" used reload guards : "as in tls.defaults, for gRPC";
    "tls.grpc.key_file" Text "" used reload guards : "as in tls.defaults, for gRPC";
    "tls.grpc.tls_min_version" Text "" used reload guards : "as in tls.defaults, for gRPC";
    "tls.grpc.tls_cipher_suites" Text "" used reload guards : "as in tls.defaults, for gRPC";
    "tls.grpc.tls_ecdh_curves" Text "" used reload guards : "as in tls.defaults, for gRPC";
    "tls.grpc.verify_incoming" Bool "" used reload guards : "as in tls.defaults, for gRPC";
    "tls.grpc.use_auto_cert" Bool "false" used reload guards
        : "serve gRPC with the certificate of auto_encrypt or auto_config";

    "server_name" Text "" used guards
        : "default server name of checks, with enable_agent_tls_for_checks";
    "enable_agent_tls_for_checks" Bool "false" used guards : "checks use the agent's certificate";
    gets_certificate "auto_encrypt.tls" Bool "false" guards
        : "client: get certificates from the servers";
    signs_certificates "auto_encrypt.allow_tls" Bool "false" guards
        : "server: give clients certificates";
    certificate_names "auto_encrypt.dns_san" List ""
        : "additional DNS names of the client's certificate";
    certificate_addresses "auto_encrypt.ip_san" List ""
        : "additional addresses of the client's certificate";
    "auto_encrypt.token" Secret "" used : "client: token that gets the certificate for a new node";

    "audit.enabled" Bool "false" used guards : "log requests that change or refuse something";
    "audit.reads" Bool "false" used guards : "log all reads too";
    "audit.sink" Objects "" used : "the files of the audit log, by name";
    "audit.rpc_enabled" Bool "false" : "log requests between agents too";

    "auto_config.enabled" Bool "false" refused(NO_AUTO_CONFIG)
        : "client: get the configuration from the servers";
    "auto_config.intro_token" Secret "" : "token the client introduces itself with";
    "auto_config.intro_token_file" Text ""
        : "file that holds the token the client introduces itself with";
    "auto_config.server_addresses" List "" : "servers to get the configuration from";
    "auto_config.dns_sans" List "" : "additional DNS names of the client's certificate";
    "auto_config.ip_sans" List "" : "additional addresses of the client's certificate";
    "auto_config.authorization.enabled" Bool "false" refused(NO_AUTO_CONFIG)
        : "server: give clients their configuration";
    "auto_config.authorization.static.allow_reuse" Bool "false"
        : "allow an intro token to be reused";
    "auto_config.authorization.static.oidc_discovery_url" Text ""
        : "OIDC discovery URL for verifying intro tokens";
    "auto_config.authorization.static.oidc_discovery_ca_cert" Text ""
        : "CA certificate of oidc_discovery_url";
    "auto_config.authorization.static.jwks_url" Text "" : "JWKS URL for verifying intro tokens";
    "auto_config.authorization.static.jwks_ca_cert" Text "" : "CA certificate of jwks_url";
    "auto_config.authorization.static.jwt_validation_pub_keys" List ""
        : "public keys for verifying intro tokens";
    "auto_config.authorization.static.jwt_supported_algs" List "" : "signatures that are accepted";
    "auto_config.authorization.static.bound_audiences" List "" : "audiences that are accepted";
    "auto_config.authorization.static.bound_issuer" Text "" : "issuer that is accepted";
    "auto_config.authorization.static.claim_assertions" List "" : "conditions for the claims";
    "auto_config.authorization.static.claim_mappings" Map "" : "names of claims with one value";
    "auto_config.authorization.static.list_claim_mappings" Map ""
        : "names of claims with several values";
    "auto_config.authorization.static.expiration_leeway" Duration "0s"
        : "tolerance at the end of validity";
    "auto_config.authorization.static.not_before_leeway" Duration "0s"
        : "tolerance at the start of validity";
    "auto_config.authorization.static.clock_skew_leeway" Duration "0s"
        : "tolerance for clock skew";

    connect_enabled "connect.enabled" Bool "true" : "certificates and intentions of the mesh";
    runs_sidecars "connect.run_sidecars" Bool "false"
        : "the agent runs the sidecar proxies of its services";
    "connect.ca_provider" Text "consul" one_of("consul, vault, aws-pca")
        : "who signs certificates: consul, vault or aws-pca";
    "connect.ca_config" Object "" used : "settings of the CA";
    "connect.enable_mesh_gateway_wan_federation" Bool "false"
        : "reach other datacenters through mesh gateways";
    "connect.enable_serverless_plugin" Bool "false" : "proxies may call functions";
    "peering.enabled" Bool "true" : "peering with other clusters";
    "peering.test_allow_peer_registrations" Bool "false"
        : "for tests: accept registrations of peers";
    default_intention_policy "default_intention_policy" Text "" one_of("allow, deny") guards
        : "the policy without a matching intention: allow or deny";
    has_central_service_config "enable_central_service_config" Bool "true"
        : "services take defaults from configuration entries";
    "config_entries.bootstrap" Objects "" used reload
        : "configuration entries that a new leader writes if they are missing";
    "xds.update_max_per_second" Float "250" reload : "updates to proxies per second";
}
