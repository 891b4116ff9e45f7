//! The security settings that a migration from Consul to Tribune must keep. The table gives each
//! setting's keys in configuration files, and where an agent shows it in `/v1/agent/self`.
//!
//! Invariant: each security-related configuration key is here, or a test gives the reason why not.
//! Source: `DebugConfig` in `agent/self` of Consul 1.8.7, and in the recording status/basic. The
//! `since` versions come from Consul's documentation.

use tribune_archive::ConsulVersion;

/// The JSON pointer to the gossip encryption key in an agent's `DebugConfig`. The agent shows
/// "hidden" there whether or not it has a key. [`super::SecuritySettings`] therefore replaces that
/// value with a boolean from the agent's statistics, which says whether gossip is encrypted.
pub(super) const GOSSIP_KEY: &str = "/EncryptKey";
// The JSON pointers that show whether ACLs, HTTPS and gRPC with TLS are in use.
const ACL: &str = "/ACLsEnabled";
const HTTPS: &str = "/HTTPSAddrs";
const GRPC_TLS: &str = "/GRPCTLSAddrs";

pub(super) struct Setting {
    /// The setting's key in configuration files, followed by any other keys that have the same
    /// effect. A [`Form::Listener`] has exactly three keys: for its port, for its address, and for
    /// the address to use if none is set.
    pub keys: &'static [&'static str],
    /// The JSON pointers at which different Consul versions show the setting in `DebugConfig`. If
    /// `form` is `Switch` or `Presence`, the setting is on if it is on at any pointer. Otherwise,
    /// the first value that is found counts.
    pub pointers: &'static [&'static str],
    pub form: Form,
    /// The first Consul version that has the setting. Earlier versions behave like its default.
    pub since: ConsulVersion,
    /// A JSON pointer to another value in `DebugConfig` that this setting depends on. For example,
    /// `acl.down_policy` has no effect unless ACLs are enabled. A value that is missing, empty or
    /// `false` counts as disabled.
    pub needs: Option<&'static str>,
}

/// How the values of a setting are normalized for comparison, since files and different Consul
/// versions write the same value in different ways.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// A setting that is either on or off.
    Switch,
    Text,
    /// A numeric limit, for which some values mean "unlimited".
    Limit,
    /// A setting that only has to be set on both Consul's and Tribune's servers, or on neither. Its
    /// values cannot be compared: file paths differ between machines, and Consul 1.8 shows cipher
    /// suites as numbers.
    Presence,
    /// A list of strings whose order does not matter.
    List,
    /// A list of IP networks.
    Networks,
    /// A minimum TLS version. All values up to TLS 1.2 count as equal, because Tribune supports
    /// nothing below 1.2 and could never match a lower minimum exactly. So a difference is reported
    /// only if one side requires TLS 1.3 and the other does not.
    TlsVersion,
    /// The mode of rate limiting: disabled, permissive or enforcing.
    RateMode,
    /// A listening port. The port number does not affect security, so the comparison of Consul's
    /// and Tribune's servers looks only at who can connect: nobody, the same machine, or other
    /// machines.
    Listener,
}

impl Setting {
    const fn new(
        keys: &'static [&'static str],
        form: Form,
        pointers: &'static [&'static str],
    ) -> Setting {
        Setting {
            keys,
            pointers,
            form,
            since: ConsulVersion::OLDEST,
            needs: None,
        }
    }

    const fn since(self, major: u16, minor: u16) -> Setting {
        Setting {
            since: ConsulVersion::new(major, minor),
            ..self
        }
    }

    const fn needs(self, pointer: &'static str) -> Setting {
        Setting {
            needs: Some(pointer),
            ..self
        }
    }

    pub fn key(&self) -> &'static str {
        self.keys.first().copied().unwrap_or_default()
    }
}

pub(super) fn all() -> impl Iterator<Item = &'static Setting> {
    [ACCESS, GOSSIP, SERVER_PORT, OTHER_TLS, HTTP, LIMITS]
        .into_iter()
        .flatten()
}

const ACCESS: &[Setting] = &[
    Setting::new(&["acl.enabled"], Form::Switch, &[ACL]),
    Setting::new(
        &["acl.default_policy"],
        Form::Text,
        &["/ACLResolverSettings/ACLDefaultPolicy", "/ACLDefaultPolicy"],
    )
    .needs(ACL),
    Setting::new(
        &["acl.down_policy"],
        Form::Text,
        &["/ACLResolverSettings/ACLDownPolicy", "/ACLDownPolicy"],
    )
    .needs(ACL),
    Setting::new(
        &["acl.enable_key_list_policy"],
        Form::Switch,
        &["/ACLEnableKeyListPolicy"],
    )
    .needs(ACL),
    Setting::new(
        &["default_intention_policy"],
        Form::Text,
        &["/DefaultIntentionPolicy"],
    )
    .since(1, 19),
    Setting::new(
        &["enable_script_checks"],
        Form::Switch,
        &["/EnableRemoteScriptChecks"],
    ),
    Setting::new(
        &["enable_local_script_checks", "enable_script_checks"],
        Form::Switch,
        &["/EnableLocalScriptChecks", "/EnableRemoteScriptChecks"],
    ),
    Setting::new(&["enable_debug"], Form::Switch, &["/EnableDebug"]),
];

const GOSSIP: &[Setting] = &[
    Setting::new(&["encrypt"], Form::Presence, &[GOSSIP_KEY]),
    Setting::new(
        &["encrypt_verify_incoming"],
        Form::Switch,
        &[
            "/StaticRuntimeConfig/EncryptVerifyIncoming",
            "/EncryptVerifyIncoming",
        ],
    )
    .needs(GOSSIP_KEY),
    Setting::new(
        &["encrypt_verify_outgoing"],
        Form::Switch,
        &[
            "/StaticRuntimeConfig/EncryptVerifyOutgoing",
            "/EncryptVerifyOutgoing",
        ],
    )
    .needs(GOSSIP_KEY),
    Setting::new(
        &["serf_lan_allowed_cidrs"],
        Form::Networks,
        &["/SerfAllowedCIDRsLAN"],
    ),
    Setting::new(
        &["serf_wan_allowed_cidrs"],
        Form::Networks,
        &["/SerfAllowedCIDRsWAN"],
    ),
];

const SERVER_PORT: &[Setting] = &[
    Setting::new(
        &["tls.internal_rpc.verify_incoming"],
        Form::Switch,
        &[
            "/TLS/InternalRPC/VerifyIncoming",
            "/VerifyIncoming",
            "/VerifyIncomingRPC",
        ],
    ),
    Setting::new(
        &[
            "tls.internal_rpc.verify_outgoing",
            "tls.internal_rpc.verify_server_hostname",
        ],
        Form::Switch,
        &[
            "/TLS/InternalRPC/VerifyOutgoing",
            "/TLS/InternalRPC/VerifyServerHostname",
            "/VerifyOutgoing",
            "/VerifyServerHostname",
        ],
    ),
    Setting::new(
        &["tls.internal_rpc.verify_server_hostname"],
        Form::Switch,
        &[
            "/TLS/InternalRPC/VerifyServerHostname",
            "/VerifyServerHostname",
        ],
    ),
    Setting::new(
        &["tls.internal_rpc.ca_file", "tls.internal_rpc.ca_path"],
        Form::Presence,
        &[
            "/TLS/InternalRPC/CAFile",
            "/TLS/InternalRPC/CAPath",
            "/CAFile",
            "/CAPath",
        ],
    ),
    Setting::new(
        &["tls.internal_rpc.cert_file"],
        Form::Presence,
        &["/TLS/InternalRPC/CertFile", "/CertFile"],
    ),
    Setting::new(
        &["tls.internal_rpc.tls_min_version"],
        Form::TlsVersion,
        &["/TLS/InternalRPC/TLSMinVersion", "/TLSMinVersion"],
    ),
    Setting::new(
        &["tls.internal_rpc.tls_cipher_suites"],
        Form::Presence,
        &["/TLS/InternalRPC/CipherSuites", "/TLSCipherSuites"],
    ),
    Setting::new(
        &["auto_encrypt.allow_tls"],
        Form::Switch,
        &["/AutoEncryptAllowTLS"],
    ),
    Setting::new(
        &["auto_config.authorization.enabled"],
        Form::Switch,
        &["/AutoConfig/Authorizer/Enabled"],
    )
    .since(1, 9),
];

const OTHER_TLS: &[Setting] = &[
    Setting::new(
        &["tls.https.verify_incoming"],
        Form::Switch,
        &[
            "/TLS/HTTPS/VerifyIncoming",
            "/VerifyIncoming",
            "/VerifyIncomingHTTPS",
        ],
    )
    .needs(HTTPS),
    Setting::new(
        &["tls.https.tls_min_version"],
        Form::TlsVersion,
        &["/TLS/HTTPS/TLSMinVersion", "/TLSMinVersion"],
    )
    .needs(HTTPS),
    Setting::new(
        &["tls.https.tls_cipher_suites"],
        Form::Presence,
        &["/TLS/HTTPS/CipherSuites", "/TLSCipherSuites"],
    )
    .needs(HTTPS),
    Setting::new(
        &["tls.grpc.verify_incoming"],
        Form::Switch,
        &["/TLS/GRPC/VerifyIncoming"],
    )
    .needs(GRPC_TLS),
    Setting::new(
        &["tls.grpc.tls_min_version"],
        Form::TlsVersion,
        &["/TLS/GRPC/TLSMinVersion"],
    )
    .needs(GRPC_TLS),
    Setting::new(
        &["tls.grpc.tls_cipher_suites"],
        Form::Presence,
        &["/TLS/GRPC/CipherSuites"],
    )
    .needs(GRPC_TLS),
];

const HTTP: &[Setting] = &[
    Setting::new(
        &["ports.http", "addresses.http", "client_addr"],
        Form::Listener,
        &["/HTTPAddrs"],
    ),
    Setting::new(
        &["ports.https", "addresses.https", "client_addr"],
        Form::Listener,
        &[HTTPS],
    ),
    Setting::new(
        &["ports.grpc", "addresses.grpc", "client_addr"],
        Form::Listener,
        &["/GRPCAddrs"],
    ),
    Setting::new(
        &["ports.dns", "addresses.dns", "client_addr"],
        Form::Listener,
        &["/DNSAddrs"],
    ),
    Setting::new(&["unix_sockets.mode"], Form::Text, &["/UnixSocketMode"]),
    Setting::new(
        &["http_config.allow_write_http_from"],
        Form::Networks,
        &["/AllowWriteHTTPFrom"],
    ),
    Setting::new(
        &["http_config.block_endpoints"],
        Form::List,
        &["/HTTPBlockEndpoints"],
    ),
    Setting::new(
        &["disable_http_unprintable_char_filter"],
        Form::Switch,
        &["/DisableHTTPUnprintableCharFilter"],
    ),
];

const LIMITS: &[Setting] = &[
    Setting::new(
        &["http_config.max_header_bytes"],
        Form::Limit,
        &["/HTTPMaxHeaderBytes"],
    )
    .since(1, 10),
    Setting::new(
        &["limits.http_max_conns_per_client"],
        Form::Limit,
        &["/HTTPMaxConnsPerClient"],
    ),
    Setting::new(
        &["limits.https_handshake_timeout"],
        Form::Text,
        &["/HTTPSHandshakeTimeout"],
    )
    .needs(HTTPS),
    Setting::new(
        &["limits.kv_max_value_size"],
        Form::Limit,
        &["/KVMaxValueSize"],
    ),
    Setting::new(&["limits.txn_max_req_len"], Form::Limit, &["/TxnMaxReqLen"]),
    Setting::new(
        &["limits.request_limits.mode"],
        Form::RateMode,
        &["/RequestLimitsMode"],
    )
    .since(1, 15),
    Setting::new(
        &["limits.request_limits.read_rate"],
        Form::Limit,
        &["/RequestLimitsReadRate"],
    )
    .since(1, 15),
    Setting::new(
        &["limits.request_limits.write_rate"],
        Form::Limit,
        &["/RequestLimitsWriteRate"],
    )
    .since(1, 15),
];
