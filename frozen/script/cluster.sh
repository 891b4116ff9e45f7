# shellcheck shell=bash
# Starts the cluster that the other files use: the server s1 and the client agent c1, from `setup`.

gossip_key=$(tribune keygen)
matches 'export CONSUL_HTTP_TOKEN=' tribune setup -servers=127.0.0.1 -out=cluster \
  -datacenter=east -domain=example -days=100
eval "$(grep CONSUL_HTTP_TOKEN out)"
ok tribune setup -out=cluster -encrypt="$gossip_key"
SERVER_DIR=cluster/server-127-0-0-1
CA=cluster/clients/secrets/ca.pem
CERT=$SERVER_DIR/secrets/server.pem
KEY=$SERVER_DIR/secrets/server-key.pem

cat > common.hcl << END
gossip_label = "frozen"
# An agent that gets no CPU for a while must not count as failed.
gossip_lan { suspicion_mult = 200 }
performance { rpc_hold_timeout = "60s" }
retry_interval = "1s"
END
mkdir conf
cat > conf/server.hcl << END
paths_relative_to_file = true
ports { https = 8501 }
ui_config { enabled = true, read_only = true }
audit {
  enabled = true, reads = true
  sink "main" {
    type = "file", format = "json", path = "$WORK/audit.json", mode = "0640"
    delivery_guarantee = "enforced"
    rotate_duration = "24h", rotate_bytes = 100000000, rotate_max_files = 3
  }
}
pid_file = "s1.pid"
load_balancer { service = "web", listen = "127.0.0.1:8080", allow_on_server = true }
END
echo 'backup { interval = "1h", directory = "backups", keep = 2, keep_for = "720h" }' > backup.hcl
echo 'port={{ key("port", 80) }}' > block.j2
cat > client.hcl << END
hardened = true
keeper = true
ports { load_balancer = 8581 }
flap {
  enabled = true, penalty = 1000, half_life = "60s"
  suppress_threshold = 7000, reuse_threshold = 1000, ceiling = 8000
}
sync {
  prefix = "app/", folder = "etc", mode = "0640", owner = "$(id -u):$(id -g)"
  check = ["sh", "-c", "! grep -rq bad \"\$1\"", "check", "{}"]
  command = ["touch", "$WORK/reloaded"]
  timeout = "60s", interval = "50ms", token = "$CONSUL_HTTP_TOKEN"
}
sync { prefix = "block/", template = "block.j2", file = "block.conf", token = "$CONSUL_HTTP_TOKEN" }
load_balancer {
  service = "secure", listen = "127.0.0.9:8443", protocol = "http"
  tags = ["tls"], filter = "Service.Port == 8501"
  policy = "hash", hash_on = "cookie:user", prefer = "node", trusted_proxies = ["127.0.0.0/8"]
  connect_timeout = "30s", response_timeout = "60s", drain_timeout = "1s", slow_start = "1s"
  retries = 1, max_requests = 100, cert_file = "$CERT", key_file = "$KEY"
  instance_tls = true, instance_ca_file = "$CA", instance_server_name = "server.east.example"
  instance_skip_verify = false
}
load_balancer {
  service = "*", listen = "127.0.0.9:8080", policy = "round_robin"
  routes = [{ host = "*.shop.example", path = "/v1/", service = "web" }]
}
END
cat > more.hcl << END
sync { prefix = "x/", folder = "x", signal = "HUP", pid_file = "x.pid" }
auto_encrypt { token = "$CONSUL_HTTP_TOKEN" }
END
ok tribune validate cluster/clients common.hcl client.hcl more.hcl
# A server deletes this file after its first start, and the setting stays.
echo 'acl { initial_file = "first-tokens.json" }' > more.hcl
ok tribune validate "$SERVER_DIR" more.hcl

start_server() {
  start s1 agent -config-dir="$SERVER_DIR" -config-file={common,conf/server,backup}.hcl \
    -node=s1 "$@"
  eventually ok http GET acl/token/self
  eventually ok tribune kv put started yes
}
start_server -hardened
start c1 agent -config-dir=cluster/clients -config-file={common,client}.hcl -node=c1 \
  -bind=127.0.0.9 -client=127.0.0.9 -node-meta=zone:a
eventually json '[{Node: "c1", Meta: {zone: "a"}}, {Node: "s1"}]' at_client http GET catalog/nodes
eventually json '{Total: 2, Counts: {Passing: 2}}' http GET list/checks
eventually prints "${PIDS[s1]}" cat conf/s1.pid
eventually json "some({Keys: {\"$gossip_key\": num}})" http GET operator/keyring

eventually json '{Server: "127.0.0.1:8300", Leader: "127.0.0.1:8300"}' \
  at_client http GET status/connection
json '{Leader: "s1", Previous: str, Since: time, Cause: str}' http GET operator/raft/election
matches '^200 text/html' fetch -o body -w '%{http_code} %{content_type}' 127.0.0.1:8500/ui/
