//! The configuration keys for HTTP, DNS, limits, the UI, services and checks.
//!
//! Each `settings!` block defines a struct. A row is `field "key" Type "default" marks : "text";`,
//! and a row without a field adds only the key. The marks are:
//! - `flag("name")` and `help("text")`: the command-line flag that sets the key, and its help.
//! - `reload`: a new value takes effect without a restart.
//! - `dev("value")`: the default under `-dev`. `one_of("a, b")`: the allowed values.
//! - `used`: the key has an effect despite having no field. Without this mark, it is ignored.
//! - `guards`: a security setting that the agent obeys. `idle("why")`: one that it safely ignores.

use super::row::{KeyType, Row, keys, settings};
use super::values;

settings! { DnsConfig "How DNS answers."
    domain "domain" Text "consul." flag("domain")
        help("DNS domain to answer for")
        : "The DNS domain that the agent answers for, as in `web.service.consul`. Use the same \
           domain on all agents.";
    alt_domain "alt_domain" Text "" flag("alt-domain")
        help("second DNS domain to answer for")
        : "A second DNS domain with the same records as `domain`. Set it while you move clients \
           from one domain to another.";
    allow_stale "dns_config.allow_stale" Bool "true" reload
        : "Keeps answering DNS queries from the last known data while the cluster has no leader. \
           Turn it off if an error is better for your clients than an outdated answer.";
    stale_max "dns_config.max_stale" Duration "87600h" reload
        : "The maximum age of the data that DNS answers from while there is no leader. The default \
           of ten years amounts to no limit.";
    node_ttl "dns_config.node_ttl" Duration "0s" reload
        : "How long resolvers may cache answers about nodes. With the default of zero, they ask \
           the agent every time.";
    service_ttl "dns_config.service_ttl" Durations "" reload
        : "How long resolvers may cache answers about each service, such as `{ \"*\" = \"5s\", web \
           = \"30s\" }`, where a name that ends in `*` is a prefix. A longer time means fewer \
           queries, but clients keep using a failed instance for longer. Services without an entry \
           have a TTL of zero.";
    only_passing "dns_config.only_passing" Bool "false" reload
        : "Leaves instances with a warning out of DNS answers. By default, only instances with a \
           critical check are left out.";
    prefers_zone "dns_config.prefer_zone" Bool "false" reload
        : "Answers with only the healthy instances in the caller's zone, or else those in its \
           region, or else all of them. Set `locality` on each agent to use this.";
    udp_answers_max "dns_config.udp_answer_limit" Count "3" reload
        : "The maximum number of records in a UDP answer, unless the client uses EDNS to accept \
           more than 512 bytes. The agent treats values above 8 as 8. With 0, such answers are \
           empty, and the agent warns about the setting.";
    a_records_max "dns_config.a_record_limit" Count "0" reload
        : "The maximum number of addresses in the answer to an A, AAAA or ANY query for a service. \
           With 0, there is no limit.";
    enable_truncate "dns_config.enable_truncate" Bool "false" reload
        : "Sets the truncated flag on a UDP answer that leaves records out, so that the client \
           asks again over TCP. Turn it on if clients need every instance of a large service.";
    disable_compression "dns_config.disable_compression" Bool "false" reload
        : "Turns off the compression of names in DNS answers. Set it only for a client that cannot \
           read compressed answers.";
    node_meta_txt "dns_config.enable_additional_node_meta_txt" Bool "true" reload
        : "Adds a node's `node_meta` as TXT records to the additional section of DNS answers. Turn \
           it off to make answers smaller. TXT and ANY queries for a node return these records \
           either way.";
    recursor_strategy "dns_config.recursor_strategy" Text "sequential" reload
        one_of("sequential, random")
        : "The order in which the agent tries the `recursors`. Use `\"random\"` to spread the \
           queries over all of them.";
    recursor_timeout "dns_config.recursor_timeout" Duration "2s" reload
        : "How long the agent waits for one of the `recursors` before it tries the next.";
    soa_refresh_s "dns_config.soa.refresh" Count "3600" reload
        : "The refresh interval in the domain's SOA record, in seconds. The agent only reports \
           this value.";
    soa_retry_s "dns_config.soa.retry" Count "600" reload
        : "The retry interval in the domain's SOA record, in seconds. The agent only reports this \
           value.";
    soa_expire_s "dns_config.soa.expire" Count "86400" reload
        : "The expiry time in the domain's SOA record, in seconds. The agent only reports this \
           value.";
    soa_min_ttl_s "dns_config.soa.min_ttl" Count "0" reload
        : "How many seconds resolvers may cache the answer that a name does not exist. Keep it \
           low, or new services take that long to appear for clients that have already asked for \
           them.";
    "dns_config.use_cache" Bool "false" reload
        : "Client agents always keep their cached data current by streaming changes.";
    "dns_config.cache_max_age" Duration "0s" reload
        : "Client agents always keep their cached data current by streaming changes.";
    "dns_config.prefer_namespace" Bool "false" : "Only in Consul Enterprise.";
    "recursors" List "" flag("recursor") used reload
        help("DNS server for names in other domains; may be repeated")
        : "The DNS servers to which the agent forwards queries for names outside its `domain`. \
           Each is an IP address with an optional port. Set it if your machines use the agent as \
           their only DNS server.";
}

settings! { HttpConfig "How HTTP answers."
    block_endpoints "http_config.block_endpoints" List "" guards
        : "Path prefixes that the HTTP API refuses for every client, such as `[\"/v1/kv\"]`. Use \
           it to turn off a part of the API on one agent.";
    allow_write_from "http_config.allow_write_http_from" Cidrs "" flag("allow-write-http-from")
        guards
        help("network from which the HTTP API accepts writes; may be repeated")
        : "The networks from which the HTTP API accepts writes, such as `[\"127.0.0.0/8\"]`. \
           Clients elsewhere can only read. If the list is empty, all networks may write.";
    response_headers "http_config.response_headers" Map "" reload
        : "Headers that the agent adds to every HTTP response, for example \
           `Access-Control-Allow-Origin` for a web application that calls the API.";
    use_cache "http_config.use_cache" Bool "true"
        : "Lets the agent answer from its cache if a request has the parameter `cached`. If you \
           turn it off, the agent ignores that parameter.";
    header_bytes_max "http_config.max_header_bytes" Bytes "0" guards
        : "The maximum size of a request's URL and headers together, in bytes. With 0, the limit \
           is 128 KiB. The agent treats other values below 8 KiB as 8 KiB.";
    "http_config.read_header_timeout" Duration "10s" : "Tribune uses fixed values instead.";
    "http_config.read_timeout" Duration "30s" : "Tribune uses fixed values instead.";
    "http_config.write_timeout" Duration "30s" : "Tribune uses fixed values instead.";
    "http_config.idle_timeout" Duration "120s" : "Tribune uses fixed values instead.";
    disable_unprintable_char_filter "disable_http_unprintable_char_filter" Bool "false" guards
        : "Accepts URL paths that contain unprintable characters. Turn it on only to read or \
           delete existing keys with such names.";
    disable_kv_key_validation "disable_kv_key_validation" Bool "false" guards
        : "Accepts KV keys that begin or end with a space, or have `..` as a path segment. Turn it \
           on only if your applications already use such keys.";
}

settings! { ChecksConfig "Services and checks of this agent."
    update_interval "check_update_interval" Duration "5m"
        : "How long the agent may wait before it sends a check's new output to the servers, if the \
           status has not changed. A new status is always sent at once. A shorter interval keeps \
           the output in the catalog fresher, and causes more writes.";
    output_bytes_max "check_output_max_size" Int "4096" flag("check_output_max_size")
        help("number of bytes to keep of each check's output")
        : "The number of bytes of each check's output that the agent keeps. A check can lower the \
           limit with `check.output_max_size`.";
    deregister_after_min "check_deregister_interval_min" Duration "0s"
        : "A lower bound for `check.deregister_critical_service_after` in all checks of this \
           agent. Set it to keep a short outage from removing services that ask for a very short \
           time.";
    first_run_delay "check_first_run_delay" Duration "0s"
        : "The minimum time that a new check waits before its first run, unless its interval is \
           shorter. The agent may wait longer, to spread the runs of its checks. Set it if your \
           services need time to start.";
    discard_output "discard_check_output" Bool "false" reload
        : "Discards the output of checks, so that only their status is recorded. Turn it on if \
           output that changes at every run causes too many writes.";
    enable_scripts "enable_script_checks" Bool "false" flag("enable-script-checks") guards
        help("allow checks that run a command, even from the HTTP API")
        : "Allows checks that run a command, including checks registered through the HTTP API. \
           Anyone who may register a check can then run commands on this machine, so prefer \
           `enable_local_script_checks`. With `hardened`, this key allows only the checks in \
           configuration files.";
    enable_local_scripts "enable_local_script_checks" Bool "false"
        flag("enable-local-script-checks") guards
        help("allow checks that run a command, but only in configuration files")
        : "Allows checks that run a command, but only if they are defined in the agent's \
           configuration files.";
    "service" Services "" used reload
        : "A service instance that the agent registers in the catalog. Repeat the block for each \
           instance on this node. Its keys may also be spelled as in the HTTP API, such as \
           `EnableTagOverride`.";
    "services" Services "" used reload
        : "A list of service definitions, each with the same keys as `service`. This form is \
           convenient in JSON files.";
    "check" Checks "" used reload
        : "A health check of this node, or of the service in `check.service_id`. The same keys \
           define a check inside a `service` block. Choose one kind of check by setting \
           `check.http`, `check.tcp`, `check.udp`, `check.grpc`, `check.h2ping`, `check.ttl`, \
           `check.args` or an alias.";
    "checks" Checks "" used reload
        : "A list of health checks, each with the same keys as `check`. This form is convenient in \
           JSON files.";
    "watches" Objects "" used reload
        : "Runs a command or calls a URL whenever some data in the cluster changes. Each watch \
           needs a `watches.type`, and either `watches.args` or an HTTP handler.";
    "sync" Objects "" used reload
        : "Keeps a directory or a file on this machine up to date with the KV store. Set either \
           `sync.prefix` and `sync.folder`, or `sync.template` and `sync.file`. An agent can have \
           up to 64 of these blocks.";
    "load_balancer" Objects "" used reload
        : "Runs a load balancer inside the agent, which spreads requests over the healthy \
           instances of a service. With routes and certificates, it becomes a reverse proxy for \
           many services, which this manual calls a [front door](../user/front-door/README.md). \
           Repeat the block for each load balancer.";
    sync_interval "ae_interval" Duration "1m"
        : "The minimum time between two anti-entropy runs, in which the agent compares its \
           services and checks with the catalog and repairs any difference. The agent adds a \
           random delay of up to the same length. It sends changes at once regardless, so you \
           rarely need to set this.";
}

settings! { FlapConfig "How checks that keep changing are held."
    enabled "flap.enabled" Bool "false"
        : "Turns on flap damping for all checks of this agent. With the defaults, a check counts \
           as flapping after three changes in quick succession.";
    penalty "flap.penalty" Count "1000"
        : "The amount by which a check's penalty score rises each time its status changes.";
    half_life "flap.half_life" Duration "60s"
        : "The time in which a check's penalty score falls by half. With a longer time, a flapping \
           check must be stable for longer before it can pass again.";
    ceiling "flap.ceiling" Count "8000"
        : "The highest penalty score that a check can reach, which limits how long it counts as \
           flapping after its last change. It must be above `flap.suppress_threshold`.";
    suppress_threshold "flap.suppress_threshold" Count "2500"
        : "The penalty score above which a check counts as flapping, so that its reported status \
           cannot improve.";
    reuse_threshold "flap.reuse_threshold" Count "1000"
        : "The penalty score at which a check stops counting as flapping, so that its reported \
           status can improve again. The score rises by `flap.penalty` with each change of status, \
           and halves every `flap.half_life`. This value must be below `flap.suppress_threshold`.";
}

settings! { UiConfig "The UI."
    enabled "ui_config.enabled" Bool "false" dev("true") flag("ui")
        help("serve the web UI")
        : "Serves the web UI on the agent's HTTP and HTTPS ports. Any agent with the UI shows the \
           whole datacenter.";
    dir "ui_config.dir" Text "" flag("ui-dir")
        help("directory of files to serve instead of the built-in UI")
        : "A directory of files to serve instead of the built-in UI. Setting it also turns the UI \
           on, unless `ui_config.enabled` is `false`.";
    is_read_only "ui_config.read_only" Bool "false" reload
        : "Hides the UI's controls that change something. The API still accepts writes, so use \
           access control to prevent them.";
    content_path "ui_config.content_path" Text "/ui/" flag("ui-content-path")
        help("URL path of the web UI")
        : "The URL path of the UI. Change it if a reverse proxy needs the UI under another path.";
    "ui_config.metrics_provider" Text "" reload
        : "Tribune's UI does not use an external metrics provider.";
    "ui_config.metrics_provider_files" List "" reload
        : "Tribune's UI does not use an external metrics provider.";
    "ui_config.metrics_provider_options_json" Text "" reload
        : "Tribune's UI does not use an external metrics provider.";
    "ui_config.metrics_proxy.base_url" Text "" reload
        : "Tribune's UI does not use an external metrics provider.";
    "ui_config.metrics_proxy.add_headers" Objects "" reload
        : "Tribune's UI does not use an external metrics provider.";
    "ui_config.metrics_proxy.path_allowlist" List "" reload idle("the agent fetches no metrics")
        : "Tribune's UI does not use an external metrics provider.";
    dashboards "ui_config.dashboard_url_templates" Map "" reload
        : "Links from the UI to your own dashboards, under the names `\"service\"` and `\"node\"`. \
           A URL may contain `{{Service.Name}}`, `{{Node.Name}}` and `{{Datacenter}}`.";
    "ui_config.hcp_enabled" Bool "false" : "Only in HashiCorp Cloud.";
}

settings! { LimitsConfig "What clients may ask for."
    http_conns_per_client_max "limits.http_max_conns_per_client" Count "200" reload guards
        : "The maximum number of HTTP connections from one IP address, or 0 for no limit. Raise it \
           if an application holds many blocking queries open, or if many clients share an \
           address.";
    https_handshake_timeout "limits.https_handshake_timeout" Duration "5s" guards
        : "How long an HTTPS client has to complete its TLS handshake before the agent closes the \
           connection.";
    "limits.rpc_handshake_timeout" Duration "5s" : "Tribune uses fixed values instead.";
    "limits.rpc_client_timeout" Duration "60s" reload : "Tribune uses fixed values instead.";
    agents_per_address_max "limits.rpc_max_conns_per_client" Count "0" reload
        : "The maximum number of connections that a server accepts from client agents at one IP \
           address. With 0, there is no limit, which suits agents behind NAT.";
    agent_requests_per_s "limits.rpc_rate" Float "-1" reload
        : "The maximum number of requests per second that a client agent sends to the servers, or \
           -1 for no limit. Set it to keep the applications on one machine from overloading the \
           cluster.";
    agent_requests_at_once "limits.rpc_max_burst" Count "1000" reload
        : "How many requests a client agent may send in a burst before `limits.rpc_rate` \
           applies.";
    kv_value_bytes_max "limits.kv_max_value_size" Bytes "524288" guards
        : "The maximum size of a KV value, in bytes. Servers keep all values in memory, so raise \
           it with care, and to the same value on all agents.";
    txn_bytes_max "limits.txn_max_req_len" Bytes "524288" guards
        : "The maximum size of a request to `/v1/txn`, in bytes. If `limits.kv_max_value_size` is \
           higher, that limit applies instead.";
    request_mode "limits.request_limits.mode" Text "disabled"
        one_of("disabled, permissive, enforcing") reload guards
        : "What a server does with requests above `read_rate` and `write_rate`. `\"enforcing\"` \
           refuses them with status 429. `\"permissive\"` only logs them, which lets you try out a \
           limit.";
    reads_per_s "limits.request_limits.read_rate" Float "-1" reload guards
        : "The number of reads per second that each server accepts, or -1 for no limit. It applies \
           only if you set `limits.request_limits.mode`.";
    writes_per_s "limits.request_limits.write_rate" Float "-1" reload guards
        : "The number of writes per second that each server accepts, or -1 for no limit. It \
           applies only if you set `limits.request_limits.mode`.";
    "cache.entry_fetch_rate" Float "" reload
        : "Client agents always keep their cached data current by streaming changes.";
    "cache.entry_fetch_max_burst" Int "2" reload
        : "Client agents always keep their cached data current by streaming changes.";
    query_time_default "default_query_time" Duration "300s" flag("default-query-time")
        help("how long a blocking query waits by default")
        : "How long a blocking query waits for a change if the request has no `wait` parameter.";
    query_time_max "max_query_time" Duration "600s" flag("max-query-time")
        help("longest time that a blocking query may wait")
        : "The highest value of a blocking query's `wait` parameter that the agent honours. It \
           does not shorten `default_query_time`. Lower both if a proxy in front of the agent \
           closes quiet connections sooner.";
    discovery_stale_max "discovery_max_stale" Duration "0s"
        : "Lets catalog and health reads that name no consistency mode return data up to this age. \
           Set it to keep those reads working during a leader election without changing your \
           applications. Zero turns this off.";
    "use_streaming_backend" Bool "true"
        : "Client agents always keep their cached data current by streaming changes.";
    "rpc.enable_streaming" Bool "true"
        : "Client agents always keep their cached data current by streaming changes.";
    session_ttl_min "session_ttl_min" Duration "10s"
        : "The shortest TTL that a session may have. A lower value lets the locks of a crashed \
           application be released sooner, at the cost of more frequent renewals.";
}
