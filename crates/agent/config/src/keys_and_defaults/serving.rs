//! The configuration keys for HTTP, DNS, limits, the UI, services and checks.
//!
//! Each `settings!` block defines a struct. A row is `field "key" Type "default" marks : "help";`,
//! and a row without a field adds only the key. The marks are:
//! - `flag("name")`: a flag of the `agent` command sets the key too.
//! - `reload`: a new value takes effect without a restart.
//! - `dev("value")`: the default under `-dev`. `one_of("a, b")`: the allowed values.
//! - `used`: the key has an effect despite having no field. Without this mark, it is ignored.
//! - `guards`: a security setting that the agent obeys. `idle("why")`: one that it safely ignores.

use super::row::{KeyType, Row, keys, settings};
use super::values;

settings! { DnsConfig "How DNS answers."
    domain "domain" Text "consul." flag("domain") : "DNS domain of the agent";
    alt_domain "alt_domain" Text "" flag("alt-domain") : "second DNS domain of the agent";
    allow_stale "dns_config.allow_stale" Bool "true" reload : "answer DNS without a leader";
    stale_max "dns_config.max_stale" Duration "87600h" reload
        : "without a leader, answer DNS only with data up to this age";
    node_ttl "dns_config.node_ttl" Duration "0s" reload : "TTL of answers about nodes";
    service_ttl "dns_config.service_ttl" Durations "" reload
        : "TTL of answers about services by name; * for all";
    only_passing "dns_config.only_passing" Bool "false" reload : "leave out services with warnings";
    prefers_zone "dns_config.prefer_zone" Bool "false" reload
        : "answer with the instances in the caller's zone or region, if there are any";
    udp_answers_max "dns_config.udp_answer_limit" Count "3" reload
        : "maximum number of records in a UDP response";
    a_records_max "dns_config.a_record_limit" Count "0" reload
        : "address records of an answer, 0 for no limit";
    enable_truncate "dns_config.enable_truncate" Bool "false" reload
        : "set the truncated flag on shortened responses";
    disable_compression "dns_config.disable_compression" Bool "false" reload
        : "disable name compression";
    node_meta_txt "dns_config.enable_additional_node_meta_txt" Bool "true" reload
        : "TXT records with the node's meta and its address";
    recursor_strategy "dns_config.recursor_strategy" Text "sequential" reload
        one_of("sequential, random") : "order of recursors: sequential or random";
    recursor_timeout "dns_config.recursor_timeout" Duration "2s" reload
        : "time a recursor may take";
    soa_refresh_s "dns_config.soa.refresh" Count "3600" reload
        : "refresh of the SOA record, in seconds";
    soa_retry_s "dns_config.soa.retry" Count "600" reload : "retry of the SOA record, in seconds";
    soa_expire_s "dns_config.soa.expire" Count "86400" reload
        : "expiry of the SOA record, in seconds";
    soa_min_ttl_s "dns_config.soa.min_ttl" Count "0" reload : "TTL of negative answers, in seconds";
    "dns_config.use_cache" Bool "false" reload : "answer from the agent's cache";
    "dns_config.cache_max_age" Duration "0s" reload : "older entries of the cache are refreshed";
    "dns_config.prefer_namespace" Bool "false" : "only in Consul Enterprise";
    "recursors" List "" flag("recursor") used reload : "DNS servers for other domains";
}

settings! { HttpConfig "How HTTP answers."
    block_endpoints "http_config.block_endpoints" List "" guards
        : "paths that are refused, by prefix";
    allow_write_from "http_config.allow_write_http_from" Cidrs "" flag("allow-write-http-from")
        guards
        : "networks that may write; all if empty";
    response_headers "http_config.response_headers" Map "" reload
        : "headers added to every response";
    use_cache "http_config.use_cache" Bool "true"
        : "answer from the agent's cache where a request allows it";
    header_bytes_max "http_config.max_header_bytes" Bytes "0" guards
        : "maximum size of request headers, in bytes; 128 KiB if 0";
    "http_config.read_header_timeout" Duration "10s" : "time limit for request headers";
    "http_config.read_timeout" Duration "30s" : "time limit for a request";
    "http_config.write_timeout" Duration "30s" : "time limit for a response";
    "http_config.idle_timeout" Duration "120s" : "time limit between two requests";
    disable_unprintable_char_filter "disable_http_unprintable_char_filter" Bool "false" guards
        : "accept paths with unprintable characters";
    disable_kv_key_validation "disable_kv_key_validation" Bool "false" guards
        : "accept any key in KV";
}

settings! { ChecksConfig "Services and checks of this agent."
    update_interval "check_update_interval" Duration "5m"
        : "how late a check's new output may be sent to the servers";
    output_bytes_max "check_output_max_size" Int "4096" flag("check_output_max_size")
        : "bytes of a check's output that are kept";
    deregister_after_min "check_deregister_interval_min" Duration "0s"
        : "shortest deregister_critical_service_after";
    first_run_delay "check_first_run_delay" Duration "0s"
        : "shortest wait before a check's first run, unless its interval is shorter";
    discard_output "discard_check_output" Bool "false" reload : "keep no output of checks";
    enable_scripts "enable_script_checks" Bool "false" flag("enable-script-checks") guards
        : "checks may run programs";
    enable_local_scripts "enable_local_script_checks" Bool "false"
        flag("enable-local-script-checks") guards : "checks defined in files may run programs";
    "service" Services "" used reload : "one service to register";
    "services" Services "" used reload : "services to register";
    "check" Checks "" used reload : "one check to register";
    "checks" Checks "" used reload : "checks to register";
    "watches" Objects "" used reload : "what to watch, and what to run or call when it changes";
    "sync" Objects "" used reload : "keeps a directory or a file up to date from keys and services";
    "load_balancer" Objects "" used reload : "balances the requests for a service";
    sync_interval "ae_interval" Duration "1m" : "time between full comparisons with the servers";
}

settings! { FlapConfig "How checks that keep changing are held."
    enabled "flap.enabled" Bool "false" : "hold checks that keep changing at their worse state";
    penalty "flap.penalty" Count "1000" : "points for each change of a check's state";
    half_life "flap.half_life" Duration "60s" : "the half-life of points";
    ceiling "flap.ceiling" Count "8000" : "maximum points for a check";
    suppress_threshold "flap.suppress_threshold" Count "2500" : "a check with more points is held";
    reuse_threshold "flap.reuse_threshold" Count "1000"
        : "a held check is released at this many points";
}

settings! { UiConfig "The UI."
    enabled "ui_config.enabled" Bool "false" dev("true") flag("ui") : "serve the UI";
    dir "ui_config.dir" Text "" flag("ui-dir") : "directory from which the UI's files are served";
    is_read_only "ui_config.read_only" Bool "false" reload : "hide the UI's buttons that write";
    content_path "ui_config.content_path" Text "/ui/" flag("ui-content-path") : "path of the UI";
    "ui_config.metrics_provider" Text "" reload : "where the UI finds metrics";
    "ui_config.metrics_provider_files" List "" reload : "scripts of the UI's metrics provider";
    "ui_config.metrics_provider_options_json" Text "" reload
        : "options of the UI's metrics provider";
    "ui_config.metrics_proxy.base_url" Text "" reload
        : "where the agent fetches metrics for the UI";
    "ui_config.metrics_proxy.add_headers" Objects "" reload
        : "headers of those fetches, each with name and value";
    "ui_config.metrics_proxy.path_allowlist" List "" reload idle("the agent fetches no metrics")
        : "paths that may be fetched";
    dashboards "ui_config.dashboard_url_templates" Map "" reload
        : "links to dashboards by kind of page";
    "ui_config.hcp_enabled" Bool "false" : "only in HashiCorp Cloud";
}

settings! { LimitsConfig "What clients may ask for."
    http_conns_per_client_max "limits.http_max_conns_per_client" Count "200" reload guards
        : "HTTP connections per address";
    https_handshake_timeout "limits.https_handshake_timeout" Duration "5s" guards
        : "time limit for an HTTPS handshake";
    "limits.rpc_handshake_timeout" Duration "5s"
        : "time limit of a handshake within the cluster";
    "limits.rpc_client_timeout" Duration "60s" reload
        : "time a request within the cluster may take";
    agents_per_address_max "limits.rpc_max_conns_per_client" Count "0" reload
        : "client agent connections to a server per address, 0 for no limit";
    agent_requests_per_s "limits.rpc_rate" Float "-1" reload
        : "requests per second of a client agent to servers, -1 for no limit";
    agent_requests_at_once "limits.rpc_max_burst" Count "1000" reload
        : "burst size for a client agent's requests to servers";
    kv_value_bytes_max "limits.kv_max_value_size" Bytes "524288" guards
        : "maximum size of a KV value, in bytes";
    txn_bytes_max "limits.txn_max_req_len" Bytes "524288" guards
        : "maximum size of a transaction, in bytes";
    request_mode "limits.request_limits.mode" Text "disabled"
        one_of("disabled, permissive, enforcing") reload guards
        : "limit of requests on a server: disabled, permissive or enforcing";
    reads_per_s "limits.request_limits.read_rate" Float "-1" reload guards
        : "reads per second on a server, -1 for no limit";
    writes_per_s "limits.request_limits.write_rate" Float "-1" reload guards
        : "writes per second on a server, -1 for no limit";
    "cache.entry_fetch_rate" Float "" reload : "fetches per second of one entry of the cache";
    "cache.entry_fetch_max_burst" Int "2" reload : "burst size for fetches of one cache entry";
    query_time_default "default_query_time" Duration "300s" flag("default-query-time")
        : "default wait of a blocking query";
    query_time_max "max_query_time" Duration "600s" flag("max-query-time")
        : "longest wait of a blocking query";
    discovery_stale_max "discovery_max_stale" Duration "0s" : "discovery reads may be this stale";
    "use_streaming_backend" Bool "true" : "clients follow a stream of changes";
    "rpc.enable_streaming" Bool "true" : "servers offer a stream of changes";
    session_ttl_min "session_ttl_min" Duration "10s" : "shortest TTL of a session";
}
