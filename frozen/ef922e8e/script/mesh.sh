# shellcheck shell=bash
# The built-in proxy, and the tools around intentions. web calls api, and reports never calls mail.
# c1 runs the sidecar of web itself.

cat > api.hcl << END
service {
  name = "api", address = "127.0.0.1", port = 8081
  connect { sidecar_service {
    port = 21000
    check { name = "up", ttl = "1h", status = "passing" }
    proxy { config { envoy_prometheus_bind_addr = "127.0.0.1:9102" } }
  } }
}
END
cat > web.hcl << END
service {
  name = "web", address = "127.0.0.9", port = 8082
  connect { sidecar_service {
    port = 21001
    check { name = "up", ttl = "1h", status = "passing" }
    proxy { upstreams = [{ destination_name = "api", local_bind_port = 9191 }] }
  } }
}
END
ok http PUT config -d '{"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"},
  "AccessLogs": {"Enabled": true, "Type": "file", "Path": "'"$WORK"'/access.json"}}'
ok tribune services register api.hcl
eventually ok at_client tribune services register web.hcl
ok instance reports-proxy 11 passing '"Kind": "connect-proxy", "Proxy": {"DestinationServiceName":
  "reports", "Upstreams": [{"DestinationName": "mail", "LocalBindPort": 9192}]}'
start api connect proxy -sidecar-for=api -concurrency=2 -log-json -log-level=warn
ok http PUT config -d '{"Kind": "ingress-gateway", "Name": "edge", "Listeners":
  [{"Port": 9193, "Protocol": "http", "Services": [{"Name": "api", "Hosts": ["api.example"]}]}]}'
start edge connect proxy -gateway=ingress -service=edge -register
eventually prints hello fetch 127.0.0.1:9191
eventually prints hello fetch -H 'Host: api.example' 127.0.0.1:9193

eventually json 'some({source: "web", destination: "api", status: 200})' jq -s . access.json
for metric in requests errors denied; do
  eventually matches "^tribune_proxy_${metric}_total\{.*source=\"web\"" fetch 127.0.0.1:9102/metrics
done
for metric in instance_{requests_total,errors_total,open_requests} \
  certificate_expiry_timestamp_seconds; do
  eventually matches "^tribune_proxy_$metric\{.*service=\"" fetch 127.0.0.1:9102/metrics
done

eventually json '{Broken: "", Steps: some({OK: true, Detail: str,
  Name: ("upstream", "chain", "sidecars", "certificate", "intention")})}' \
  tribune why connection -format=json web api
assert 2 fits_json '{Broken: "upstream"}' tribune why connection -format=json web mail

ok http PUT agent/connect/report -d '{"Listening": "api-sidecar-proxy"}'
ok http PUT agent/connect/report -d '{"Calls": ["api",
  [["batch", {"requests": 3, "errors": 1, "denied": 0, "was_allowed": true}]]]}'
json '{DefaultAction: "allow", Pairs: some(
  {Source: "batch", Destination: "api", Declared: false, Observed: true, Requests: num, Errors: num,
    Denied: 0, Action: "allow", Intention: ""},
  {Source: "reports", Destination: "mail", Declared: true, Observed: false})}' \
  http GET connect/traffic
matches '^tribune intention create batch api$' tribune intention suggest -datacenter=east
matches '^tribune intention create reports mail$' \
  tribune intention suggest -datacenter=east -declared
ok tribune intention suggest -datacenter=east -declared -write
json 'some({SourceName: ("batch", "web", "reports"), Action: "allow"})' http GET connect/intentions

ok tribune intention create -replace -deny web api
eventually prints 403 fetch -o body -w '%{http_code}' 127.0.0.1:9191
eventually assert 2 fits_json '{Broken: "intention"}' tribune why connection -format=json web api
ok tribune intention create -replace web api

spawn updates curl -q -sN -H "X-Consul-Token: $CONSUL_HTTP_TOKEN" \
  '127.0.0.1:8500/v1/agent/connect/updates?id=api-sidecar-proxy'
eventually json 'some({Plan: {}},
  {Certificate: {service: "api", chain: str, key: str, trust_domain: str, roots: str}})' \
  jq -s . updates.log
stop updates

start feed watch -feed config:proxy-defaults intentions ca-roots
eventually json 'some({Event: "config", After: {Kind: ("proxy-defaults", "service-intentions")}},
  {Event: "ca-root", After: {Active: true}})' jq -s . feed.log
stop feed
start feed watch -feed config
eventually json 'some({Event: "config", After: {Kind: "ingress-gateway"}})' jq -s . feed.log
stop feed

ok http PUT config -D headers -d '{"Kind": "tcp-route", "Name": "without-effect"}'
ok grep -i '^X-Tribune-Warning: .' headers
crash edge
crash api
