# shellcheck shell=bash
# One answer from all datacenters, copies of keys, and the tools for the links between them.

# These two are separate from east and west, and notice a failure quickly.
at_north() { CONSUL_HTTP_ADDR=127.0.0.4:8500 with_token '' "$@"; }
start north agent -dev -datacenter=north -node=n1 -bind=127.0.0.4 -client=127.0.0.4
start gone agent -dev -datacenter=gone -node=g1 -bind=127.0.0.5 -client=127.0.0.5
eventually ok at_north tribune join -wan 127.0.0.5
eventually json 'some({Name: "gone"})' at_north http GET operator/datacenters
crash gone

eventually ok at_west tribune services register -name=far -address=127.0.0.1 -port=8081
eventually json '{far: list, zoned: list}' http GET 'catalog/services?dc=*'
eventually json '[{Node: {Datacenter: "east"}}, {Node: {Datacenter: "west"}}]' \
  at_client http GET 'health/service/consul?dc=*'
eventually json 'some({Node: "w1", Datacenter: "west"})' http GET 'health/state/any?dc=*'
eventually matches '^far$' tribune catalog services -datacenter='*'
eventually prints 127.0.0.1 lookup far.service.all.consul
eventually json '{Known: true, Instances: [{Node: "w1"}]}' http GET 'agent/why/service/far?dc=west'
eventually json '{Server: "w1"}' http GET 'operator/trend?dc=west'

# west rejects a local token of east.
unanswered() { with_token "$READER" http GET 'catalog/nodes?dc=*' -D - -o body | tr -d '\r'; }
eventually matches '^[Xx]-[Tt]ribune-[Uu]nanswered-[Dd]atacenters: west$' unanswered
eventually assert 2 has_line '^zoned$' with_token "$READER" tribune catalog services -datacenter='*'

start lb lb -service=far -datacenter=west -listen=127.0.0.1:8080
eventually prints hello fetch 127.0.0.1:8080
stop lb
eventually prints hello fetch 127.0.0.9:8080
eventually json 'some({Service: "far.west"})' at_client http GET agent/load-balancers

mkdir app
push_change() {
  echo more >> app/log
  tribune kv push -yes -wait -all-datacenters -timeout=20s app/ app
}
eventually json '{Nodes: [{Node: "w1"}]}' at_west http GET 'kv/app/?applied'
eventually matches 'w1\.west' push_change
ok cmp app/log west-app/log
eventually matches '^consul_sync_failed 0' at_west http GET 'agent/metrics?format=prometheus'

datacenters='[{Name: "east"}, {Name: "west", Servers: 1, AliveServers: 1, RoundTripMs: num, Error: "",
  Report: {HasLeader: true, Primary: "east", Incomplete: false,
    Replication: some({Prefix: ("", "app/"), Source: "east", LagMs: num, Error: ""})}}]'
eventually json "$datacenters" http GET operator/datacenters
eventually json "$datacenters" tribune operator datacenters -format=json
links='some({From: "east", To: "west", State: "ok", Detail: str,
  Link: ("gossip", "port", "tls", "key", "primary", "token")},
  {From: "west", To: "east", Link: "replication", State: "ok"})'
eventually json "$links" http GET operator/datacenter/west
eventually json "$links" tribune why datacenter -format=json west

exits 1 tribune operator remove-datacenter west
exits 22 request DELETE operator/datacenter/west --fail
eventually json 'some({Name: "gone", Servers: 1, AliveServers: 0})' \
  at_north http GET operator/datacenters
ok at_north tribune operator remove-datacenter gone
eventually json '[{Name: "north"}]' at_north http GET operator/datacenters
crash north

eventually ok at_west http GET snapshot -o west.snap
crash w1
eventually matches 'TXT.*"unanswered=west"' lookup +noshort +additional zoned.service.all.consul
