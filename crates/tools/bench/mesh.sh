#!/usr/bin/env bash
# Compares two sidecars with two Envoys: wrk -> proxy = mutual TLS => proxy -> nginx.
#
# usage: ENVOY=PROGRAM mesh.sh TRIBUNE [SECONDS]
#
# A round has ten loads of SECONDS each (3). The figures are medians of ROUNDS rounds (3).
# CPU and memory are measured with CONNECTIONS connections (32). Latency is measured with one
# connection, so that it includes no queue. Every proxy has one worker thread.
# Needs wrk, nginx, curl and jq.
set -euo pipefail
# shellcheck source=crates/tools/bench/common.sh
source "$(dirname "$0")/common.sh"
tribune=$(program "$1")
envoy=$(program "${ENVOY:-envoy}")
nginx=$(PATH=$PATH:/usr/sbin program nginx)
seconds=${2:-3} rounds=${ROUNDS:-3} connections=${CONNECTIONS:-32}
declare -A pids ports=([tribune-tcp]=9101 [tribune-http]=9102 [envoy-tcp]=9103 [envoy-http]=9104)
cd "$directory"

start_nginx() {
  cat >nginx.conf <<EOF
daemon off; master_process off; pid nginx.pid;
events { worker_connections 4096; }
http {
  access_log off; keepalive_requests 1000000000; keepalive_timeout 1h;
  $(printf '%s_temp_path temp; ' client_body proxy fastcgi uwsgi scgi)
  server { listen 127.0.0.1:9000; return 200 "hello\n"; }
}
EOF
  "$nginx" -p "$PWD" -c nginx.conf -e stderr 2>nginx.log &
}

start_sidecars() {
  local protocol=$1 service
  put config '{"Kind": "service-defaults", "Name": "db-'"$protocol"'", "Protocol": "'"$protocol"'"}'
  put agent/service/register '{"Name": "db-'"$protocol"'", "Port": 9000,
    "Connect": {"SidecarService": {}}}'
  put agent/service/register '{"Name": "web-'"$protocol"'", "Port": 9000,
    "Connect": {"SidecarService": {"Proxy": {"Upstreams": [
      {"DestinationName": "db-'"$protocol"'", "LocalBindPort": '"${ports[tribune-$1]}"'}]}}}}'
  for service in web db; do
    "$tribune" connect proxy -concurrency=1 "-sidecar-for=$service-$protocol" \
      &>"tribune-$protocol-$service.log" &
    pids[tribune-$protocol-$service]=$!
  done
}

# Envoy uses TLS 1.3 and verifies its peer's identity, as the sidecars do. It does nothing else:
# it has no authorization filter, request ids, access log or admin port.
start_envoy() {
  local protocol=$1 service=$2 peer=$3 from=$4 to=$5 name=envoy-$1-$2
  save_leaf "$service-$protocol"
  jq -n --arg protocol "$protocol" --arg service "$service" --argjson from "$from" \
    --argjson to "$to" --arg peer "$(get "agent/connect/ca/leaf/$peer-$1" | jq -r .ServiceURI)" '
    def address($port): {socket_address: {address: "127.0.0.1", port_value: $port}};
    def typed($type):
      {name: $type, typed_config: ({"@type": "type.googleapis.com/envoy.extensions.\($type)"} + .)};
    def tls($side): . + {common_tls_context: {
      tls_params: {
        tls_minimum_protocol_version: "TLSv1_3", tls_maximum_protocol_version: "TLSv1_3"},
      tls_certificates: [{certificate_chain: {filename: "\($service)-\($protocol).pem"},
        private_key: {filename: "\($service)-\($protocol).key"}}],
      validation_context: {trusted_ca: {filename: "root.pem"},
        match_typed_subject_alt_names: [{san_type: "URI", matcher: {exact: $peer}}]}
    }} | typed("transport_sockets.tls.v3.\($side)TlsContext");
    def tcp: {stat_prefix: "in", cluster: "next"} | typed("filters.network.tcp_proxy.v3.TcpProxy");
    def http: {
      stat_prefix: "in", generate_request_id: false,
      http_filters: [{dynamic_stats: false, suppress_envoy_headers: true}
        | typed("filters.http.router.v3.Router")],
      route_config: {virtual_hosts: [{name: "all", domains: ["*"],
        routes: [{match: {prefix: "/"}, route: {cluster: "next"}}]}]}
    } | typed("filters.network.http_connection_manager.v3.HttpConnectionManager");
    {
      listeners: [{address: address($from),
        filter_chains: [{filters: [if $protocol == "tcp" then tcp else http end]}]}],
      clusters: [{name: "next", load_assignment: {cluster_name: "next",
        endpoints: [{lb_endpoints: [{endpoint: {address: address($to)}}]}]}}]
    }
    | if $service == "web" then .clusters[0].transport_socket = ({} | tls("Upstream"))
      else .listeners[0].filter_chains[0].transport_socket =
        ({require_client_certificate: true} | tls("Downstream")) end
    | {static_resources: .}' >"$name.json"
  "$envoy" -c "$name.json" --concurrency 1 --disable-hot-restart -l warn &>"$name.log" &
  pids[$name]=$!
}

# load PORT CONNECTIONS sets `requests` and `p99_us`. A failed request ends the benchmark.
load() {
  wrk -t1 "-c$2" "-d${seconds}s" -s summary.lua "http://127.0.0.1:$1/" >wrk.log
  read -r requests p99_us < <(tail -1 wrk.log)
  if grep -qE 'Non-2xx|Socket errors' wrk.log || ((requests == 0)); then fail "$(<wrk.log)"; fi
}

# Appends each figure of a pair of proxies to its own file.
measure() {
  local pair=$1 direct_p99_us=$2 web=${pids[$1-web]} db=${pids[$1-db]} before_ms
  before_ms=$(cpu_ms "$web" "$db")
  load "${ports[$pair]}" "$connections"
  jq -n "($(cpu_ms "$web" "$db") - $before_ms) * 1000 / $requests" >>"$pair.cpu"
  echo $((requests / seconds)) >>"$pair.rate"
  private_mb "$web" >>"$pair.outbound"
  private_mb "$db" >>"$pair.inbound"
  load "${ports[$pair]}" 1
  echo $((p99_us - direct_p99_us)) >>"$pair.p99"
}

print_row() {
  local proxy
  for proxy in tribune envoy; do
    jq -s 'sort | .[length / 2 | floor], min, max' "$proxy-$1"
  done | paste -s | awk -v title="$2" '{
    ratio = ($1 > 0 && $4 > 0) ? sprintf("%.2f", $1 / $4) : "-"
    printf "%-32s %9.1f %9.1f %6s  %.0f..%.0f, %.0f..%.0f\n", title, $1, $4, ratio, $2, $3, $5, $6
  }'
}

echo 'function done(all, latency) print(all.requests, latency:percentile(99)) end' >summary.lua
start_nginx
"$tribune" agent -dev -log-level=warn &>agent.log &
await active_root
active_root >root.pem
for protocol in tcp http; do
  start_sidecars $protocol
  port=${ports[envoy-$protocol]}
  start_envoy $protocol web db "$port" $((port + 100))
  start_envoy $protocol db web $((port + 100)) 9000
done
for port in "${ports[@]}"; do await curl -fm 2 "http://127.0.0.1:$port/"; done

order=(tribune envoy)
for ((round = 0; round < rounds; round++)); do
  for protocol in tcp http; do
    load 9000 1
    direct_p99_us=$p99_us
    for proxy in "${order[@]}"; do measure "$proxy-$protocol" "$direct_p99_us"; done
  done
  order=("${order[1]}" "${order[0]}")
done

for protocol in tcp http; do
  printf '\n%-32s %9s %9s %6s  %s\n' "${protocol^^}" Tribune Envoy ratio 'ranges of the rounds'
  print_row $protocol.cpu 'CPU of the pair per request, us'
  print_row $protocol.p99 'p99 added to direct, us'
  print_row $protocol.outbound 'private memory, outbound, MB'
  print_row $protocol.inbound 'private memory, inbound, MB'
  print_row $protocol.rate 'requests per second'
done
