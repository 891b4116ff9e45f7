# shellcheck shell=bash
# The report of a restore, reinstalled machines, an outdated log, and servers that are dropped.

exits 1 tribune operator readmit c1
crash c1
ok tribune operator readmit -force c1
json '[]' http GET catalog/service/web

ok tribune kv put saved/a 1
ok tribune snapshot save all.snap
ok tribune kv put saved/a 2
ok tribune acl token create -description=later -policy-name=reader
json '{Taken: {keys: 1}}' http PUT 'dry-run/snapshot?prefix=saved/' --data-binary @all.snap
# Each of these two waits a few seconds for the agents, so they run side by side.
spawn foreign request PUT dry-run/snapshot --data-binary @west.snap
json '{Tokens: {Removed: [{_regex: "later"}]}}' \
  http PUT 'dry-run/snapshot?only=acl' --data-binary @all.snap
eventually json '{OtherDatacenter: "west"}' cat foreign.log
wait "${PIDS[foreign]}"
unset 'PIDS[foreign]'
prints 2 tribune kv get saved/a
ok http PUT 'snapshot/keys?prefix=saved/&reason=mistake' --data-binary @all.snap
json '[{Reason: "mistake"}]' http GET 'kv/saved/a?history&limit=1'
json '{Tokens: {Kept: list, Removed: [{_regex: "later"}], Added: []},
  Previous: {Node: "e1", Path: str}}' http PUT 'snapshot?report' --data-binary @all.snap
previous=$(jq -r .Previous.Path out)
ok tribune snapshot inspect "$previous"
saved=$(ls "$(dirname "$previous")")
ok tribune snapshot restore -save=false all.snap
prints "$saved" ls "$(dirname "$previous")"
crash e1

solo=(agent -server -bootstrap-expect=1 -bind=127.0.0.1 -node=solo -data-dir=solo)
for run in older newer; do
  start solo "${solo[@]}"
  eventually with_token '' ok tribune kv put run "$run"
  stop solo
  cp -a solo/log "$run-log"
done
rm -r solo/log
mv older-log solo/log
exits 1 tribune "${solo[@]}"
start solo "${solo[@]}" -accept-missing=log
eventually with_token '' prints older tribune kv get run
crash solo

ok tribune setup -out=east -servers=127.0.0.3
ok grep -rq 127.0.0.3 east/clients
ok tribune setup -out=east -remove=127.0.0.3
exits 1 grep -rq 127.0.0.3 east/clients
