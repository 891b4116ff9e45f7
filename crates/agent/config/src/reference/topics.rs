//! The sections of the page, and the order of the keys in them.

use super::entries::is_inside;

/// A section of the page.
pub struct Topic {
    pub title: &'static str,
    /// Keys and blocks, separated by spaces. A block brings along the keys inside it, except those
    /// that are listed themselves.
    subjects: &'static str,
}

impl Topic {
    pub fn subjects(&self) -> impl Iterator<Item = &'static str> {
        self.subjects.split_whitespace()
    }
}

/// Returns the subject under which a key appears: the key itself, or else the innermost block
/// around it that a topic lists.
pub fn subject_of(key: &str) -> Option<&'static str> {
    TOPICS
        .iter()
        .flat_map(Topic::subjects)
        .filter(|subject| key == *subject || is_inside(key, subject))
        .max_by_key(|subject| subject.len())
}

pub const TOPICS: &[Topic] = &[
    Topic {
        title: "The node",
        subjects: "node_name node_id node_meta datacenter locality data_dir pid_file \
            auto_reload_config paths_relative_to_file leave_on_terminate skip_leave_on_interrupt",
    },
    Topic {
        title: "Servers and keepers",
        subjects: "server bootstrap_expect bootstrap keeper autopilot performance \
            raft_snapshot_threshold feature_gates",
    },
    Topic {
        title: "Addresses and ports",
        subjects: "bind_addr client_addr advertise_addr advertise_addr_ipv4 advertise_addr_ipv6 \
            tagged_addresses serf_lan addresses ports unix_sockets",
    },
    Topic {
        title: "Joining and gossip",
        subjects: "retry_join retry_interval retry_max rejoin_after_leave reconnect_timeout \
            gossip_label gossip_lan disable_coordinates sync_coordinate_interval_min",
    },
    Topic {
        title: "Several datacenters",
        subjects: "primary_datacenter retry_join_wan retry_interval_wan reconnect_timeout_wan \
            kv_replication advertise_addr_wan advertise_addr_wan_ipv4 advertise_addr_wan_ipv6 \
            translate_wan_addrs serf_wan gossip_wan",
    },
    Topic {
        title: "Securing the cluster",
        subjects: "hardened encrypt encrypt_verify_incoming encrypt_verify_outgoing \
            disable_keyring_file serf_lan_allowed_cidrs serf_wan_allowed_cidrs",
    },
    Topic {
        title: "Access control",
        subjects: "acl acl.tokens",
    },
    Topic {
        title: "TLS and certificates",
        subjects: "tls tls.defaults tls.internal_rpc tls.https tls.grpc auto_encrypt",
    },
    Topic {
        title: "The audit log",
        subjects: "audit",
    },
    Topic {
        title: "DNS",
        subjects: "domain alt_domain recursors dns_config",
    },
    Topic {
        title: "The HTTP API and the UI",
        subjects: "http_config disable_http_unprintable_char_filter disable_kv_key_validation \
            default_query_time max_query_time discovery_max_stale session_ttl_min ui_config",
    },
    Topic {
        title: "Limits on clients",
        subjects: "limits limits.request_limits",
    },
    Topic {
        title: "Service definitions",
        subjects: "service services ae_interval",
    },
    Topic {
        title: "Check definitions",
        subjects: "check checks",
    },
    Topic {
        title: "Settings for all checks",
        subjects: "enable_local_script_checks enable_script_checks check_update_interval \
            check_output_max_size discard_check_output check_first_run_delay \
            check_deregister_interval_min enable_agent_tls_for_checks server_name flap",
    },
    Topic {
        title: "The service mesh",
        subjects: "connect default_intention_policy enable_central_service_config config_entries",
    },
    Topic {
        title: "Sidecars and proxies",
        subjects: "service.connect service.proxy",
    },
    Topic {
        title: "Options of proxies and upstreams",
        subjects: "service.proxy.config service.proxy.upstreams.config",
    },
    Topic {
        title: "Watching for changes",
        subjects: "watches",
    },
    Topic {
        title: "Syncing files",
        subjects: "sync",
    },
    Topic {
        title: "Load balancers",
        subjects: "load_balancer",
    },
    Topic {
        title: "Front door listeners",
        subjects: "load_balancer.listen_https load_balancer.redirect_to_https \
            load_balancer.public_https_port load_balancer.listeners \
            load_balancer.health_listen load_balancer.shutdown_delay \
            load_balancer.proxy_protocol_from load_balancer.mesh_service \
            load_balancer.show_error_details",
    },
    Topic {
        title: "Front door certificates",
        subjects: "load_balancer.cert_file load_balancer.key_file load_balancer.certificates \
            load_balancer.certificate_dir load_balancer.acme load_balancer.client_ca_file \
            load_balancer.client_certificates",
    },
    Topic {
        title: "Front door routes",
        subjects: "load_balancer.routes load_balancer.middlewares load_balancer.transports",
    },
    Topic {
        title: "Front door routes from tags",
        subjects: "load_balancer.routes_from_tags load_balancer.allowed_hosts \
            load_balancer.allowed_user_files load_balancer.allowed_auth_urls \
            load_balancer.fabio_prefix load_balancer.traefik_prefix \
            load_balancer.traefik_enable_by_default load_balancer.traefik_default_rule \
            load_balancer.traefik_default_listeners load_balancer.traefik_connect_by_default \
            load_balancer.traefik_client_address load_balancer.traefik_shared_from \
            load_balancer.traefik_https_needs_tls load_balancer.tls_options",
    },
    Topic {
        title: "Front door logs and traces",
        subjects: "load_balancer.access_log load_balancer.request_id load_balancer.tracing",
    },
    Topic {
        title: "Backups",
        subjects: "backup",
    },
    Topic {
        title: "Logs and metrics",
        subjects: "log_level log_json log_file log_rotate_duration log_rotate_bytes \
            log_rotate_max_files enable_syslog syslog_facility enable_debug telemetry",
    },
    Topic {
        title: "Clients of Eureka and Nacos",
        subjects: "eureka nacos",
    },
    Topic {
        title: "Migrating from Consul",
        subjects: "serve_consul_agents start_in_standby",
    },
];
