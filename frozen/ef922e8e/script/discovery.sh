# shellcheck shell=bash
# Zones, the panic threshold, and what Tribune adds to prepared queries.

# instance NAME NUMBER STATUS MORE_FIELDS: an instance with the address 127.0.0.NUMBER.
instance() {
  http PUT catalog/register -d '{"Node": "n'"$2"'", "Address": "127.0.0.'"$2"'",
    "Service": {"Service": "'"$1"'", "Port": 80, '"$4"'},
    "Check": {"CheckID": "'"$1"'", "Name": "up", "ServiceID": "'"$1"'", "Status": "'"$3"'"}}'
}

ok instance zoned 11 passing '"Locality": {"Region": "eu", "Zone": "a"}'
ok instance zoned 12 passing '"Locality": {"Region": "eu", "Zone": "b"}'
eventually prints 127.0.0.11 lookup zoned.service.consul
ok instance panicky 11 critical '"Meta": {"panic-threshold": "60"}'
ok instance panicky 12 passing '"Meta": {"panic-threshold": "60"}'
eventually prints $'127.0.0.11\n127.0.0.12' lookup panicky.service.consul
json '[{Node: {Node: "n12"}}]' http GET 'health/service/panicky?passing'

json '{ID: str}' http POST query -d '{"Name": "db",
  "Service": {"Service": "db", "Failover": {"Targets": [{"Service": "panicky"}]}}}'
json '{Service: "panicky", Failovers: 1, Nodes: [{Node: {Node: "n12"}}]}' \
  http GET 'query/db/execute?watch' -D headers
index=$(awk 'tolower($1) == "x-consul-index:" { print $2 }' headers | tr -d '\r')
json '[{Node: {Node: "n12"}}]' tribune watch -type=query -name=db
spawn watch request GET "query/db/execute?watch&index=$index&wait=100s"
ok instance db 11 passing '"Tags": []'
eventually json '{Service: "db", Failovers: 0, Nodes: [{Node: {Node: "n11"}}]}' cat watch.log
wait "${PIDS[watch]}"
unset 'PIDS[watch]'

read_and_list() { http GET 'health/service/panicky?cached' -o body && http GET list/known-services; }
eventually json 'some({Name: "panicky", Status: str, AgeMs: num,
  Instances: {Passing: 1, Warning: 0, Critical: 1}})' at_client read_and_list
