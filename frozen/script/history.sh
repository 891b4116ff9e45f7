# shellcheck shell=bash
# History, undo, limits, dry runs and the feed. In base64, 1 is MQ==, 2 is Mg== and 3 is Mw==.

author=$(http GET acl/token/self | jq .AccessorID)
prints true http PUT 'kv/h/a?reason=first&flags=7' -d 1
ok tribune kv put -reason=second h/a 2
versions='[{Value: "Mg==", Reason: "second"}, {Key: "h/a", Index: num, Time: time, Flags: 7,
  Author: '$author', Reason: "first", Deleted: false, Missing: false, Value: "MQ=="}]'
json "$versions" http GET 'kv/h/a?history'
read -r second first < <(jq -r 'map(.Index) | @tsv' out)
json "$versions" at_client tribune kv history -format=json h/
json "[{Index: $second, Value: null}]" http GET 'kv/h/?history&recurse&limit=1&values=false'
json "[{Index: $first}]" http GET "kv/h/a?history&before=$second"
json "[{Index: $first}]" tribune kv history -format=json -before="$second" -recurse h
json "[{Index: $second}]" tribune kv history -format=json -limit=1 -datacenter=east -stale h/a
json '[{Key: "h/a", Value: "MQ==", Flags: 7}]' http GET "kv/h/?recurse&at=$first"
prints 1 http GET "kv/h/a?raw&at=$first"

change='[{Key: "h/a", Before: {Value: "MQ=="}, After: {Value: "Mg=="}}]'
json "$change" tribune kv diff -format=json h/a
ok http PUT 'txn?reason=third' -d '[{"KV": {"Verb": "set", "Key": "h/b", "Value": "Mw=="}}]'
json "$change" http GET "kv/h/?recurse&diff=$first&to=$second"
json "$change" tribune kv diff -format=json -recurse -index="$first" -to="$second" h
ok tribune kv delete -reason=unused h/b
json '[{Deleted: true, Reason: "unused"}, {Reason: "third"}]' http GET 'kv/h/b?history'

json '{Refused: "", Changes: [{Key: "h/a", Before: {Value: "Mg=="}, After: {Value: "Mw=="}}],
  Nodes: [], Listeners: list}' http PUT dry-run/kv/h/a -d 3
json '{Refused: {_regex: "."}, Changes: []}' http PUT 'dry-run/kv/h/a?cas=1' -d 3
json '{Changes: [{Key: "h/a", After: null}]}' http DELETE 'dry-run/kv/h/?recurse'
ok tribune kv undo -dry-run h/a
status 409 PUT "kv-undo/h/a?index=$first&cas=$first"
prints 2 tribune kv get h/a
json '{Index: num, Keys: 1}' http PUT "kv-undo/h/a?index=$first&cas=$second&reason=back"
ok tribune kv undo -yes -recurse -index="$second" -reason=forth h
json '[{Value: "Mg==", Reason: "forth"}, {Value: "MQ==", Reason: "back"}]' \
  http GET 'kv/h/a?history&limit=2'
ok http PUT "kv-undo/h/?recurse&index=$first"
prints 1 tribune kv get h/a

for key in p/a p/b p/c; do
  ok http PUT "kv/$key" -d 1
  ok http DELETE "kv/$key?reason=leaked"
done
json '{Index: num, Keys: 1}' http PUT kv-purge/p/a
ok tribune kv purge -yes -recurse p/b
json 'some({Key: ("p/a", "p/b"), Missing: true, Value: null}, {Key: "p/c", Value: "MQ=="},
  {Reason: "leaked"})' http GET 'kv/p/?history&recurse'
ok http PUT 'kv-purge/p/?recurse'
json '[{Deleted: true}, {Missing: true, Value: null}]' http GET 'kv/p/c?history'

prints true http PUT 'kv-limits/limit-a/?history=2&age=1h&bytes=100000'
ok tribune kv limits -history=2 -age=1h -bytes=100000 limit-b/
ok tribune kv limits -history=0 secrets/
limits='some({Prefix: "", History: num}, {Prefix: "secrets/", History: 0},
  {Prefix: ("limit-a/", "limit-b/"), History: 2, Age: "1h0m0s", Bytes: 100000, UsedBytes: num})'
json "$limits" http GET kv-limits/
json "$limits" tribune kv limits -format=json
prints true http DELETE kv-limits/limit-a/
ok tribune kv limits -reset limit-b/
ok http GET kv-limits/ -o limits.json
exits 1 grep limit- limits.json

ok http PUT kv/feed/a -d 1
start feed watch -feed -values=both kv:feed/
eventually json 'some({Event: "reset", Reason: "start"},
  {Event: "key", Name: "feed/a", Index: num, More: true, After: {Value: "MQ=="}},
  {Event: "ready", ID: str, Index: num, KnownLeader: true, LastContact: num})' jq -s . feed.log
position=$(jq -r 'map(select(.Event == "ready"))[0].ID' out)
ok http PUT kv/feed/a -d 2
eventually json 'some({Before: {Value: "MQ=="}, After: {Value: "Mg=="}})' jq -s . feed.log
stop feed
ok http DELETE kv/feed/a
start feed watch -feed -from="$position" -values=hash kv:feed/
eventually json 'some({Name: "feed/a", Hash: sha256}, {Deleted: true})' jq -s . feed.log
stop feed

# stream PATTERN QUERY [CURL OPTIONS]: reads server-sent events until their list fits the pattern.
stream() {
  spawn stream curl -q -sN -H "X-Consul-Token: $CONSUL_HTTP_TOKEN" "${@:3}" \
    "127.0.0.1:8500/v1/feed?$2"
  eventually json "$1" jq -Rs 'split("\n\n")[:-1] | map([split("\n")[]
    | capture("^(?<key>[a-z]+): ?(?<value>.*)")] | from_entries
    | . + (.data // "{}" | fromjson))' stream.log
  stop stream
}
deleted='some({event: "key", id: str, Name: "feed/a", Deleted: true})'
stream "$deleted" "topic=kv:feed/&values=new&from=$position"
stream "$deleted" topic=kv:feed/ -H "Last-Event-ID: $position"
stream 'some({event: "bookmark", id: str})' 'topic=services&topic=checks&from=now&stale'
stream 'some({event: "node", After: {Node: "c1"}})' 'topic=nodes&filter=Meta.zone==a'
stream 'some({event: ("reset", "ready")}, {event: "key", Name: "h/a"},
  {event: "instance", Node: "s1", After: {Service: {Service: "consul"}}},
  {event: "check", Node: "c1", Name: "serfHealth"})' \
  'topic=key:h/a&topic=service:consul&topic=checks:node:c1&topic=checks:service:consul'
