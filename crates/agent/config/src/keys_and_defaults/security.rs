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
        help("deny requests by default, and require TLS and encrypted gossip")
        : "Turns on access control with a default of deny, and requires encrypted gossip and \
           verified TLS between agents. The agent refuses to start if another setting contradicts \
           this, or would open plain HTTP to other machines. Use it in production.";
    acl_enabled "acl.enabled" Bool "false" guards
        : "Turns on access control, so that every request is checked against the permissions of \
           its token. Set it on all agents, together with `acl.default_policy`.";
    acl_default_policy "acl.default_policy" Text "allow" one_of("allow, deny") guards
        : "Decides requests that no rule of their token covers. Use `\"deny\"` in production. Use \
           `\"allow\"` while you hand out tokens in a running cluster.";
    acl_down_policy "acl.down_policy" Text "extend-cache" guards
        one_of("allow, deny, extend-cache, async-cache")
        : "Decides what a token may do when its cached permissions have expired and no server is \
           reachable. `\"extend-cache\"` keeps the last known permissions, and `\"async-cache\"` \
           also refreshes them in the background so that no request waits. `\"deny\"` refuses \
           everything, and `\"allow\"` permits everything except managing ACLs.";
    acl_token_ttl "acl.token_ttl" Duration "30s"
        : "How long a client agent caches the permissions of a token before it asks a server \
           again. The agent uses the shortest of this value, `acl.policy_ttl` and \
           `acl.role_ttl`.";
    acl_policy_ttl "acl.policy_ttl" Duration "30s"
        : "Limits how long a client agent caches the permissions of a token. Tribune has no \
           separate cache for policies, so the shortest of this value, `acl.token_ttl` and \
           `acl.role_ttl` applies to everything.";
    acl_role_ttl "acl.role_ttl" Duration "30s"
        : "Limits how long a client agent caches the permissions of a token. Tribune has no \
           separate cache for roles, so the shortest of this value, `acl.token_ttl` and \
           `acl.policy_ttl` applies to everything.";
    acl_key_list_policy "acl.enable_key_list_policy" Bool "false" guards
        : "Requires the `list` permission to list keys or read them recursively. Without this \
           setting, `read` is enough.";
    acl_token_replication "acl.enable_token_replication" Bool "false"
        : "Makes the servers of a secondary datacenter replicate all global tokens from the \
           primary, and allows local tokens. Turn it on so that every token keeps working while \
           the primary is unreachable. It needs `acl.tokens.replication`.";
    acl_token_persistence "acl.enable_token_persistence" Bool "false"
        : "Saves the tokens that you set with `tribune acl set-agent-token` in `data_dir`, so that \
           they survive a restart.";
    acl_initial_file "acl.initial_file" Path ""
        : "A file with the first policies and tokens of a new cluster, which `tribune setup` \
           writes for its servers. The first leader stores them, and each server then deletes its \
           file.";
    "acl.tokens.initial_management" Secret "" used
        : "The secret of a token with all permissions, which the leader creates in a new cluster. \
           Set it on the servers, to a UUID, if you want to choose the secret instead of running \
           `tribune acl bootstrap`.";
    "acl.tokens.agent" Secret "" used reload
        : "The token with which a client agent registers its own node and the node's checks. \
           Create it with `-node-identity=NAME:DATACENTER`. Servers do not need one.";
    "acl.tokens.agent_recovery" Secret "" used reload
        : "A secret of your choice that permits commands such as `tribune members` and `tribune \
           reload` on this agent, even when no server is reachable. Use a different one on each \
           machine.";
    "acl.tokens.default" Secret "" used reload
        : "The token for requests that carry none, and the fallback for the agent, DNS and \
           registration tokens. Anyone who can reach the agent gets its permissions, so it is best \
           left unset.";
    "acl.tokens.replication" Secret "" used reload
        : "The token with which servers replicate data from another datacenter: ACLs and \
           configuration entries from the primary, and the keys in `kv_replication`. Set it on the \
           servers that receive the data.";
    "acl.tokens.config_file_service_registration" Secret "" used reload
        : "The token that registers the services in the agent's configuration files, unless they \
           have their own `service.token`. It needs `service:write` on those services.";
    "acl.tokens.dns" Secret "" used reload
        : "The token with which the agent answers DNS queries, and with which its load balancers \
           find instances. Create it with `-templated-policy=builtin/dns`.";
    "acl.tokens.managed_service_provider" Objects "" : "Only in Consul Enterprise.";
    "acl.msp_disable_bootstrap" Bool "false" refused(NO_MANAGED_SERVICE_PROVIDER)
        : "Only Consul Enterprise can turn off ACL bootstrapping, and ignoring that request would \
           let anyone bootstrap access control. Set `acl.tokens.initial_management` instead.";

    "tls.defaults.ca_file" Text "" used reload guards
        : "A PEM file with the CA certificates that the agent trusts when it verifies servers and \
           clients.";
    "tls.defaults.ca_path" Text "" used reload guards
        : "A directory of PEM files with trusted CA certificates, as an alternative to \
           `ca_file`.";
    "tls.defaults.cert_file" Text "" used reload guards
        : "A PEM file with the certificate that the agent presents. It needs `key_file`.";
    "tls.defaults.key_file" Text "" used reload guards
        : "A PEM file with the private key for `cert_file`.";
    "tls.defaults.tls_min_version" Text "TLSv1_2" used reload guards
        : "The oldest TLS version that the agent accepts: `\"TLSv1_2\"` or `\"TLSv1_3\"`. The \
           names of older versions are accepted, but the agent never uses anything older than TLS \
           1.2.";
    "tls.defaults.tls_cipher_suites" Text "" used reload guards
        : "The cipher suites to allow with TLS 1.2, separated by commas. The suites of TLS 1.3 are \
           always enabled. Set it only if a security policy requires it.";
    "tls.defaults.tls_ecdh_curves" Text "" used reload guards
        : "The groups to allow for the key exchange, separated by commas. The list must include at \
           least one of `X25519`, `P-256` and `P-384`.";
    "tls.defaults.verify_incoming" Bool "false" used reload guards
        : "Requires every client to present a certificate from the trusted CA. This also covers \
           HTTPS and gRPC, so use `tls.internal_rpc.verify_incoming` if only agents have \
           certificates.";
    "tls.defaults.verify_outgoing" Bool "false" used reload guards
        : "Makes the agent connect to servers over TLS, and verify their certificates against the \
           trusted CA.";

    "tls.internal_rpc.ca_file" Text "" used reload guards
        : "A PEM file with the CA certificates to trust for connections between agents.";
    "tls.internal_rpc.ca_path" Text "" used reload guards
        : "A directory of PEM files with the CA certificates to trust for connections between \
           agents.";
    "tls.internal_rpc.cert_file" Text "" used reload guards
        : "A PEM file with the certificate that the agent presents for connections between \
           agents.";
    "tls.internal_rpc.key_file" Text "" used reload guards
        : "A PEM file with the private key for `tls.internal_rpc.cert_file`.";
    "tls.internal_rpc.tls_min_version" Text "" used reload guards
        : "The oldest TLS version to accept for connections between agents.";
    "tls.internal_rpc.tls_cipher_suites" Text "" used reload guards
        : "The TLS 1.2 cipher suites to allow for connections between agents, separated by \
           commas.";
    "tls.internal_rpc.tls_ecdh_curves" Text "" used reload guards
        : "The key exchange groups to allow for connections between agents, separated by commas.";
    "tls.internal_rpc.verify_incoming" Bool "" used reload guards
        : "Makes a server accept only agents that present a certificate from the trusted CA.";
    "tls.internal_rpc.verify_outgoing" Bool "" used reload guards
        : "Makes the agent connect to servers over TLS, and verify their certificates against the \
           trusted CA.";
    "tls.internal_rpc.verify_server_hostname" Bool "false" used reload guards
        : "Accepts a server only if its certificate has a server's name, such as \
           `server.dc1.consul`. Turn it on so that a client agent's certificate cannot be used to \
           pose as a server. It implies `verify_outgoing`.";

    "tls.https.ca_file" Text "" used reload guards
        : "A PEM file with the CA certificates to trust for HTTPS.";
    "tls.https.ca_path" Text "" used reload guards
        : "A directory of PEM files with the CA certificates to trust for HTTPS.";
    "tls.https.cert_file" Text "" used reload guards
        : "A PEM file with the certificate that the agent presents for HTTPS. Set it to give \
           browsers a certificate from a public CA.";
    "tls.https.key_file" Text "" used reload guards
        : "A PEM file with the private key for `tls.https.cert_file`.";
    "tls.https.tls_min_version" Text "" used reload guards
        : "The oldest TLS version to accept for HTTPS.";
    "tls.https.tls_cipher_suites" Text "" used reload guards
        : "The TLS 1.2 cipher suites to allow for HTTPS, separated by commas.";
    "tls.https.tls_ecdh_curves" Text "" used reload guards
        : "The key exchange groups to allow for HTTPS, separated by commas.";
    "tls.https.verify_incoming" Bool "" used reload guards
        : "Requires HTTPS clients, including browsers and the `tribune` command, to present a \
           certificate from the trusted CA.";
    "tls.https.verify_outgoing" Bool "" reload idle("it only listens")
        : "The HTTPS port makes no outgoing connections.";

    "tls.grpc.ca_file" Text "" used reload guards
        : "A PEM file with the CA certificates to trust for gRPC.";
    "tls.grpc.ca_path" Text "" used reload guards
        : "A directory of PEM files with the CA certificates to trust for gRPC.";
    "tls.grpc.cert_file" Text "" used reload guards
        : "A PEM file with the certificate that the agent presents for gRPC.";
    "tls.grpc.key_file" Text "" used reload guards
        : "A PEM file with the private key for `tls.grpc.cert_file`.";
    "tls.grpc.tls_min_version" Text "" used reload guards
        : "The oldest TLS version to accept for gRPC.";
    "tls.grpc.tls_cipher_suites" Text "" used reload guards
        : "The TLS 1.2 cipher suites to allow for gRPC, separated by commas.";
    "tls.grpc.tls_ecdh_curves" Text "" used reload guards
        : "The key exchange groups to allow for gRPC, separated by commas.";
    "tls.grpc.verify_incoming" Bool "" used reload guards
        : "Requires gRPC clients to present a certificate from the trusted CA. Because a server \
           may open the gRPC TLS port by default, `tls.https.verify_incoming` also turns this on. \
           To keep the two separate, set this key, `ports.grpc_tls` or `addresses.grpc_tls` \
           yourself.";
    "tls.grpc.use_auto_cert" Bool "false" used reload guards
        : "Serves gRPC over TLS with the certificate from `auto_encrypt.tls`, if no certificate \
           file is configured.";

    "server_name" Text "" used guards
        : "The name that health checks expect in a certificate, unless they set \
           `check.tls_server_name`. It applies only with `enable_agent_tls_for_checks`.";
    "enable_agent_tls_for_checks" Bool "false" used guards
        : "Makes health checks use the CA and the certificate of `tls.internal_rpc` instead of the \
           system's CAs. Turn it on if your services require a client certificate, or have \
           certificates from that CA.";
    gets_certificate "auto_encrypt.tls" Bool "false" guards
        : "Makes a client agent get its certificate from the servers, and renew it automatically. \
           The agent still needs `tls.defaults.ca_file` to verify the servers.";
    signs_certificates "auto_encrypt.allow_tls" Bool "false" guards
        : "Makes a server sign certificates for client agents that have `auto_encrypt.tls`. The \
           server needs a certificate of its own.";
    certificate_names "auto_encrypt.dns_san" List ""
        : "Additional DNS names for the client agent's certificate. Set them if other machines \
           call the agent's HTTPS port by name. A name cannot contain a wildcard or the label \
           \"server\".";
    certificate_addresses "auto_encrypt.ip_san" List ""
        : "Additional IP addresses for the client agent's certificate. Set them if other machines \
           call the agent's HTTPS port by address.";
    "auto_encrypt.token" Secret "" used
        : "A token that new client agents can share, so that you need not create \
           `acl.tokens.agent` for each one. An agent uses it to get its certificate and a token of \
           its own, which it saves in `data_dir`. The shared token needs the policy \
           `tribune-new-node`, like the one that `tribune setup` creates.";

    "audit.enabled" Bool "false" used guards
        : "Writes an [audit log](../user/security/audit.md) of requests that change something, \
           return secrets or are refused. Without an `audit.sink`, the log is `audit/audit.json` \
           in `data_dir`.";
    "audit.reads" Bool "false" used guards
        : "Records ordinary reads in the audit log too. Expect the log to grow much faster.";
    "audit.sink" Objects "" used
        : "A file that receives the audit log, written as `sink \"NAME\" { ... }`. Repeat the \
           block to write several files.";
    "audit.rpc_enabled" Bool "false" : "The audit log does not record requests between agents.";

    "auto_config.enabled" Bool "false" refused(NO_AUTO_CONFIG)
        : "Tribune has no `auto_config`, so a client agent would start without its keys and \
           certificates. Use `tribune setup` and `auto_encrypt` instead.";
    "auto_config.intro_token" Secret "" : "Settings of `auto_config`, which Tribune does not have.";
    "auto_config.intro_token_file" Text ""
        : "Settings of `auto_config`, which Tribune does not have.";
    "auto_config.server_addresses" List ""
        : "Settings of `auto_config`, which Tribune does not have.";
    "auto_config.dns_sans" List "" : "Settings of `auto_config`, which Tribune does not have.";
    "auto_config.ip_sans" List "" : "Settings of `auto_config`, which Tribune does not have.";
    "auto_config.authorization.enabled" Bool "false" refused(NO_AUTO_CONFIG)
        : "Tribune's servers do not hand out configuration to client agents. Use `tribune setup` \
           and `auto_encrypt` instead.";
    "auto_config.authorization.static.allow_reuse" Bool "false"
        : "Settings of `auto_config`, which Tribune does not have.";
    "auto_config.authorization.static.oidc_discovery_url" Text ""
        : "Settings of `auto_config`, which Tribune does not have.";
    "auto_config.authorization.static.oidc_discovery_ca_cert" Text ""
        : "Settings of `auto_config`, which Tribune does not have.";
    "auto_config.authorization.static.jwks_url" Text ""
        : "Settings of `auto_config`, which Tribune does not have.";
    "auto_config.authorization.static.jwks_ca_cert" Text ""
        : "Settings of `auto_config`, which Tribune does not have.";
    "auto_config.authorization.static.jwt_validation_pub_keys" List ""
        : "Settings of `auto_config`, which Tribune does not have.";
    "auto_config.authorization.static.jwt_supported_algs" List ""
        : "Settings of `auto_config`, which Tribune does not have.";
    "auto_config.authorization.static.bound_audiences" List ""
        : "Settings of `auto_config`, which Tribune does not have.";
    "auto_config.authorization.static.bound_issuer" Text ""
        : "Settings of `auto_config`, which Tribune does not have.";
    "auto_config.authorization.static.claim_assertions" List ""
        : "Settings of `auto_config`, which Tribune does not have.";
    "auto_config.authorization.static.claim_mappings" Map ""
        : "Settings of `auto_config`, which Tribune does not have.";
    "auto_config.authorization.static.list_claim_mappings" Map ""
        : "Settings of `auto_config`, which Tribune does not have.";
    "auto_config.authorization.static.expiration_leeway" Duration "0s"
        : "Settings of `auto_config`, which Tribune does not have.";
    "auto_config.authorization.static.not_before_leeway" Duration "0s"
        : "Settings of `auto_config`, which Tribune does not have.";
    "auto_config.authorization.static.clock_skew_leeway" Duration "0s"
        : "Settings of `auto_config`, which Tribune does not have.";

    connect_enabled "connect.enabled" Bool "true"
        : "Turns on the service mesh, with its certificate authority and its intentions. Turn it \
           off on the servers if you do not want the cluster to issue certificates to services.";
    runs_sidecars "connect.run_sidecars" Bool "false"
        : "Makes the agent run the sidecar proxies of its services itself, so that you do not have \
           to start `tribune connect proxy` for each one.";
    "connect.ca_provider" Text "consul" one_of("consul, vault, aws-pca")
        : "The mesh always uses the built-in CA.";
    "connect.ca_config" Object "" used
        : "The settings of the built-in certificate authority. Set them on the servers. Keys other \
           than the following three cause a warning and have no effect.";
    "connect.enable_mesh_gateway_wan_federation" Bool "false"
        : "Mesh gateways, cluster peering and serverless functions are not supported.";
    "connect.enable_serverless_plugin" Bool "false"
        : "Mesh gateways, cluster peering and serverless functions are not supported.";
    "peering.enabled" Bool "true"
        : "Mesh gateways, cluster peering and serverless functions are not supported.";
    "peering.test_allow_peer_registrations" Bool "false"
        : "Mesh gateways, cluster peering and serverless functions are not supported.";
    default_intention_policy "default_intention_policy" Text "" one_of("allow, deny") guards
        : "Decides calls in the mesh that no intention matches. Set it on the servers; a client \
           agent can only make it stricter.";
    has_central_service_config "enable_central_service_config" Bool "true"
        : "Merges the `proxy-defaults` and `service-defaults` configuration entries into the \
           proxies that are registered with this agent. Turn it off only if each registration \
           should stand on its own.";
    "config_entries.bootstrap" Objects "" used reload
        : "Configuration entries, such as `proxy-defaults`, that the leader creates if they do not \
           exist. Set it on the servers of the primary datacenter, since it has no effect \
           elsewhere. Existing entries are not updated, so use `tribune config write` for later \
           changes.";
    "xds.update_max_per_second" Float "250" reload
        : "Tuning for the way that Consul's servers configure proxies.";
}
