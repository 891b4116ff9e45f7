# shellcheck shell=bash
# Pushes, and the programs that apply keys. c1 syncs app/ into etc, and refuses the word "bad".

mkdir app spread
echo one > app/a
echo one > app/b
eventually json '{Nodes: [{Node: "c1"}]}' http GET 'kv/app/?applied'
ok tribune kv push -dry-run app/ app
status 404 GET kv/app/a
ok tribune kv push -yes -wait -timeout=100s -reason=first app/ app
prints one cat etc/a
prints 640 stat -c %a etc/a
ok test -e reloaded
json '[{Reason: "first"}]' http GET 'kv/app/a?history'
index=$(jq '.[0].Index' out)
report='{Name: str, Prefix: "app/", Applied: {Index: '$index', Pushes: []}, Hash: sha256,
  Failed: null, Error: ""}'
applied='{Nodes: [{Node: "c1", State: "current", Error: "", AgeMs: num, Syncs: ['$report']}],
  Listeners: list, Incomplete: bool}'
eventually json "$applied" http GET "kv/app/?applied=$index"
eventually json "$applied" tribune kv applied -format=json app/
ok tribune kv applied -wait -timeout=100s app/
json "some($report)" at_client http GET agent/sync
json '{Version: {Index: num, Pushes: []}, StepsIndex: num,
  Keys: [{Key: "app/a", Value: "b25lCg=="}, {Key: "app/b"}]}' \
  at_client http GET 'agent/kv/app/?index=1&steps=1&wait=1s'

echo bad > app/a
exits 2 tribune kv push -yes -wait app/ app
exits 2 tribune kv applied app/
eventually json '{Nodes: [{State: "failed", Syncs: [{Failed: {Index: num}}]}]}' \
  http GET 'kv/app/?applied'
prints one cat etc/a
ok tribune kv undo -yes -wait -timeout=100s app/

echo extra > app/c
ok tribune kv pull -dry-run app/ app
prints bad cat app/a
ok tribune kv pull -yes -delete app/ app
prints $'one\none' cat app/a app/b
ok test ! -e app/c

echo two > app/a
rm app/b
ok tribune kv push -yes -delete -wait -to='Meta.zone == "a"' -percent=50,100 -hold=100ms app/ app
ok tribune kv steps -wait app/
prints two cat etc/*
json '{Index: num, Keys: 1}' http PUT \
  'kv-push/app/?to=Meta.zone==a&percent=50,100&hold=10m&timeout=10m&reason=canary' \
  -d '[{"Key": "app/a", "Value": "Mw=="}]'
eventually prints 3 cat etc/a
prints two tribune kv get app/a
json '[{ID: num, Prefix: "app/", Time: time, Author: str, Reason: "canary", Keys: 1, Step: 1,
  Steps: [["c1"]], Written: 0, State: "running", Error: ""}, {State: "done"}]' \
  http GET 'kv-push/app/?index=1&wait=1s'
json '{Index: num}' http DELETE kv-push/app/
eventually prints two cat etc/a
exits 2 tribune kv steps -wait app/
echo four > app/a
ok tribune kv push -yes -percent=50,100 -hold=10m app/ app
ok tribune kv steps -stop app/
json '[{State: ("undone", "undone", "done")}]' tribune kv steps -format=json

json '{Index: num, Keys: 2}' http PUT kv-push/raw/ \
  -d '[{"Key": "raw/a", "Value": "MQ==", "Flags": 3}, {"Key": "raw/b", "Value": "Mg=="}]'
index=$(jq .Index out)
status 409 PUT kv-push/raw/ -d '[{"Key": "raw/b", "Delete": true, "Index": 1}]'
ok http PUT kv-push/raw/ -d '[{"Key": "raw/b", "Delete": true, "Index": '"$index"'}]'
json '[{Key: "raw/a", Value: "MQ==", Flags: 3}]' http GET 'kv/raw/?recurse'

printf 'server:\n  ports: [80, 81]\n' > spread/app.yml
ok tribune kv push -yes -spread spread/ spread
prints 81 tribune kv get spread/app/server/ports/1
echo '{"port": }' > spread/broken.json
exits 1 tribune kv push -yes unchecked/ spread
ok tribune kv push -yes -check=false unchecked/ spread

own='{"Name": "own", "Prefix": "raw/", "Applied": {"Index": '$index', "Pushes": []}}'
report_and_list() { http PUT "agent/sync?ttl=$1" -d "$own" -o body && http GET agent/sync; }
eventually json "[$own]" report_and_list 30s
json '[]' report_and_list 0

ok tribune kv put block/port 81
eventually prints port=81 cat block.conf
ok tribune sync -once -prefix=raw/ -folder=once -mode=0600 -owner="$(id -u)" -timeout=60s \
  -check="test -f {}/a -a -f \"\$TRIBUNE_PATH/a\"" -command='cp {}/a copied'
prints 1 cat copied
prints 600 stat -c %a once/a
exits 1 tribune sync -once -prefix=raw/ -folder=refused -check='exit 1'
ok test ! -e refused/a

ok tribune kv put env/db/host db1
ok tribune kv put override/db/host db2
ok tribune kv put override/ld_frozen yes
prints $'db2\nyes' tribune run -once -prefix=env/ -prefix=override/ -allow=LD_FROZEN -- \
  printenv DB_HOST LD_FROZEN
exits 7 tribune run -prefix=env/ -- sh -c 'exit 7'
cat > program.sh << 'END'
trap 'touch "$1.usr1"' USR1
trap 'touch "$1.usr2"' USR2
echo $$ > "$1.pid"
echo "$DB_HOST" > "$1.value"
while [ -e program.sh ]; do sleep 0.2; done
END
start restarted run -prefix=env/ -interval=100ms -timeout=10s -- bash program.sh restarted
start signalled run -prefix=env/ -signal=USR1 -- bash program.sh signalled
eventually prints $'db1\ndb1' cat restarted.value signalled.value
start sync sync -prefix=env/ -folder=env -interval=50ms -signal=USR2 -pid-file=signalled.pid
eventually prints db1 cat env/db/host
ok tribune kv put env/db/host db3
eventually ok ls signalled.usr1 signalled.usr2
eventually prints $'db3\ndb1\ndb3' cat restarted.value signalled.value env/db/host
for name in sync restarted signalled; do stop "$name"; done
