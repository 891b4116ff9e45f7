# shellcheck shell=bash
# Dry runs, and the switches that confirm a change of all keys. In base64, 1 is MQ== and 2 is Mg==.

json '{Index: num, Keys: 1}' http PUT kv-push/h/ -d '[{"Key": "h/a", "Value": "MQ=="}]'
first=$(jq .Index out)
edits='[{"Key": "h/a", "Value": "Mg=="}]'
json '["h/a"]' http PUT dry-run/kv-push/h/ -d "$edits"
status 409 PUT "dry-run/kv-push/h/?cas=$((first - 1))" -d "$edits"
prints 1 http GET 'kv/h/a?raw'
ok http PUT "kv-push/h/?cas=$first" -d "$edits"
json '[{Value: "Mg=="}]' http GET "kv/h/a?history&after=$first"
json '[{Key: "h/a", Before: {Value: "Mg=="}, After: {Value: "MQ=="}}]' \
  http PUT "dry-run/kv-undo/h/?recurse&index=$first"
prints 2 http GET 'kv/h/a?raw'
status 400 DELETE 'kv/h/a?dry-run'
json '{Nodes: []}' http GET 'kv/h/?applied&failed'
json '{Origin: {Cluster: str, StartIndex: num}, Keys: [{Key: "h/a"}]}' http GET agent/kv/h/

ok tribune kv undo -yes -recurse -all -index="$first"
prints 1 http GET 'kv/h/a?raw'
mkdir empty
exits 1 tribune kv push -yes -delete h/ empty
ok tribune kv push -yes -delete -all h/ empty
status 404 GET kv/h/a
exits 1 tribune kv limits -history=0
status 400 PUT 'kv-limits/?history=0'
exits 1 tribune kv purge -yes -recurse
ok tribune kv purge -yes -recurse -all
ok tribune kv limits -history=0 -all
ok http PUT 'kv-limits/?history=0&all'
ok http PUT 'kv-limits/?history=10'
