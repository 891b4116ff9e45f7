# shellcheck shell=bash
# Lists, `why`, templates, load balancers, sessions, and requests to other nodes.
# The HTTP and HTTPS ports of the server stand in for the instances.

eventually ok at_client http PUT agent/service/register -d '{"ID": "web1", "Name": "web",
  "Tags": ["blue"], "Address": "127.0.0.1", "Port": 8500, "Meta": {"load-balanced": "yes"},
  "Check": {"Name": "port", "Interval": "1s", "Timeout": "60s"}}'
ok tribune services register -name=secure -tag=tls -address=127.0.0.1 -port=8501

eventually json '{Total: 1, Counts: {Passing: 1, Warning: 0, Critical: 0}, Rows: [{Node: "c1",
  CheckID: "service:web1", Name: "port", ServiceID: "web1", ServiceName: "web", Status: "passing",
  Output: str, Since: num, Flapping: false}]}' http GET 'list/checks?service=web&search=web1'
json '{Total: 1, Rows: [{Name: "web", Status: "passing", Tags: ["blue"], Problem: null,
  Instances: {Passing: 1, Warning: 0, Critical: 0}}]}' http GET 'list/services?search=BLUE&stale'
json '{Rows: [{Node: "c1", ID: "web1", Service: "web", Address: "127.0.0.1:8500", Tags: ["blue"],
  Status: "passing"}]}' http GET 'list/instances?node=c1&status=passing'
json '{Rows: [{Name: "c1", ID: str, Address: "127.0.0.9", Status: "passing", Instances: 1,
  Meta: {zone: "a"}}]}' http GET 'list/nodes?filter=Meta.zone==a&index=1&wait=1s'
eventually json '{Total: 2, Rows: [{Name: "s1"}]}' http GET 'list/nodes?offset=1&limit=1&cached'
json '{Total: 0}' http GET 'list/checks?status=flapping'
json '{Total: 1, Rows: [{Key: "env/db/host", Bytes: 3, Locked: false, Excerpt: "db3"}]}' \
  http GET 'list/keys?prefix=env/&search=DB3'
json '{Rows: [{Key: "spread/app/", Keys: 2, Bytes: 4}]}' http GET 'list/folder?prefix=spread/'
json '{ID: "secure"}' tribune watch -type=agent_service -service-id=secure
prints web tribune catalog services -filter='ServiceName == web'

runs='{Results: num, Last: {Ago: duration, Took: duration, Late: duration, Found: "passing"},
  NextDueIn: duration, SuccessesInARow: num, FailuresInARow: 0, Transitions: num, Untold: false}'
eventually json '{Service: "web", Known: true, DnsOnlyPassing: false, Instances: [{Node: "c1",
  ID: "web1", Address: "127.0.0.1", Port: 8500, Tags: ["blue"], Weight: 1,
  Passing: {In: true, Reasons: []}, DNS: {In: true, Reasons: []},
  Checks: some({CheckID: "service:web1", Name: "port", Type: "tcp", ServiceID: "web1",
    Status: "passing", Output: str, Notes: "", Runs: '"$runs"'})}]}' \
  at_client http GET 'agent/why/service/web?tag=blue&node=c1&service-id=web1&offset=0&limit=1'
eventually json "{\"service:web1\": $runs}" http GET 'node/runs/c1?service-id=web1'
json '{Known: false, Nearest: some("web"), Instances: []}' http GET agent/why/service/wbe
exits 1 tribune why service wbe
excluded() { echo "{Instances: [{Passing: {In: false, Reasons: some($1)}}]}"; }
json "$(excluded '{Kind: "missing-tag", Tag: "red"}')" tribune why service -format=json -tag=red web

cat > web.j2 << 'END'
{% for it in service("web") if "blue" in it.tags %}
{{ it.id }} {{ it.node }} {{ it.address }}:{{ it.port }}
{{ it.meta["load-balanced"] }} {{ it.node_meta.zone }}
{% endfor %}
{% for name, value in keys | items %}
{{ name }}={{ value | trim }} {{ [key(name) | fromjson] | tojson }} {{ key("absent", 16) }}
{% endfor %}
END
ok tribune sync -once -prefix=raw/ -template=web.j2 -file=web.conf
prints $'web1 c1 127.0.0.1:8500\nyes a\na=1 [1] 16' cat web.conf

start lb lb -service=secure -listen=127.0.0.1:8443 -status-listen=127.0.0.1:9090 -tag=tls \
  -filter='Service.Port == 8501' -policy=hash -hash-on=header:User -prefer=node -retries=1 \
  -connect-timeout=30s -response-timeout=60s -drain-timeout=1s -slow-start=1s -max-requests=100 \
  -trusted-proxy=127.0.0.0/8 -cert-file="$CERT" -key-file="$KEY" \
  -instance-tls -instance-ca-file="$CA" -instance-server-name=server.east.example
start tcp lb -service=secure -listen=127.0.0.1:8081 -protocol=tcp -policy=least_requests \
  -instance-tls -instance-skip-verify
leader='"127.0.0.1:8300"' path=v1/status/leader
for address in 127.0.0.1 127.0.0.9; do
  eventually prints "$leader" fetch --cacert "$CA" --resolve "server.east.example:8443:$address" \
    "https://server.east.example:8443/$path"
done
eventually prints "$leader" fetch "127.0.0.1:8080/$path"
eventually prints "$leader" fetch "127.0.0.1:8081/$path"
eventually prints "$leader" fetch -H 'Host: www.shop.example' "127.0.0.9:8080/$path"
eventually prints "$leader" fetch -H 'Host: web' "127.0.0.9:8581/$path"
balancer='some({Listen: str, Service: "secure", Filter: str, Instances: [{Node: "s1", ID: "secure",
  Address: "127.0.0.1:8501", Out: "", Open: num, Requests: num, Errors: num, P50: duration,
  P99: duration}]})'
eventually json "$balancer" fetch 127.0.0.1:9090/json
eventually json "$balancer" at_client http GET agent/load-balancers
eventually json "$balancer" http GET node/load-balancers/c1
for metric in requests errors open_requests in_use p50_seconds p99_seconds; do
  eventually matches "^tribune_load_balancer_$metric\{.*service=\"secure\"" \
    fetch 127.0.0.1:9090/metrics
done
stop lb
stop tcp

ok tribune session create -name=deploy -node=c1 -ttl=1h -behavior=delete -lock-delay=1s \
  -node-check=serfHealth -service-check=service:web1
id=$(< out)
session='{ID: "'$id'", Name: "deploy", Node: "c1", TTL: "1h", Behavior: "delete",
  LockDelay: 1000000000, NodeChecks: ["serfHealth"], ServiceChecks: [{ID: "service:web1"}]}'
json '{ID: str}' tribune session create -no-checks -format=json
json "$session" tribune session info -format=json "$id"
json "$session" tribune session renew -format=json "$id"
json "[$session]" tribune session list -format=json -node=c1
ok tribune session destroy "$id"
for action in info renew destroy; do exits 1 tribune session "$action" "$id"; done

eventually ok http PUT 'node/drain/c1?service-id=web1&enable=true'
eventually json '{Rows: [{Name: "web", Status: "warning", Problem: {}}]}' \
  http GET 'list/services?status=failing'
eventually ok http PUT 'node/maintenance/c1?enable=true&reason=disk'
eventually ok http PUT 'node/maintenance/c1?service-id=web1&enable=true&reason=deploy'
eventually json "$(excluded '{Kind: "node-maintenance", Notes: "disk"},
  {Kind: "service-maintenance", Notes: "deploy"}')" http GET agent/why/service/web
eventually ok http PUT 'node/drain/c1?service-id=web1&enable=false'
eventually ok http PUT 'node/maintenance/?name=c1&enable=false'
eventually ok http PUT 'node/maintenance/c1?service-id=web1&enable=false'
eventually json '{Total: 0}' http GET 'list/instances?status=failing'
ok http PUT 'node/deregister/s1?service-id=secure'
eventually json '[]' http GET catalog/service/secure
status 404 GET node/runs/absent
