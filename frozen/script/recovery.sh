# shellcheck shell=bash
# Backups, restores, and the recovery of a cluster that has lost servers.

backup='{Interval: "1h0m0s", LastSuccess: time, Node: "s1", Name: str, IsLate: false, Error: ""}'
eventually json "$backup" http GET operator/backup
json "$backup" tribune operator backup -format=json
ok tribune snapshot inspect "backups/$(jq -r .Name out)"
eventually json '{Gauges: some({Name: {_regex:
  ("backup.last_success", "backup.late", "certificate.expiry")}})}' http GET agent/metrics

ok tribune kv put saved/a 1
ok tribune snapshot save all.snap
ok tribune snapshot save -format=consul consul.snap
json '{Meta: {Version: 1}}' tribune snapshot inspect -format=json consul.snap
ok tribune kv put saved/a 2
ok tribune kv put later kept
ok tribune snapshot restore -dry-run all.snap
matches '^changed +key +saved/a( |$)' tribune snapshot diff -prefix=saved/ all.snap
matches '^added +key +later( |$)' tribune snapshot diff all.snap
ok tribune snapshot restore -prefix=saved/ all.snap
prints 1 tribune kv get saved/a
ok tribune kv put saved/b 2
json '{Index: num, IsFromConsul: false, Taken: {keys: 1}, LeftOut: {}}' \
  http PUT 'snapshot/keys?prefix=saved/&report' --data-binary @all.snap
prints saved/a:1 tribune kv get -recurse saved/

ok tribune acl policy delete -name=suggested
ok tribune snapshot restore -only=acl all.snap
ok tribune acl policy delete -name=suggested
ok http PUT snapshot/acl --data-binary @all.snap
ok tribune acl policy read -name=suggested
prints kept tribune kv get later
json '{Index: num, Taken: {keys: num}}' http PUT 'snapshot?report' --data-binary @all.snap
status 404 GET kv/later
stop c1

ok tribune setup -servers=127.0.0.1,127.0.0.2,127.0.0.3 -out=cluster
start s2 agent -config-dir=cluster/server-127-0-0-2 -config-file=common.hcl -node=s2
eventually json '{Servers: some({Node: "s2"})}' http GET operator/raft/configuration
eventually ok tribune kv put survivor yes
stop s1
stop s2
ok tribune recover -data-dir="$SERVER_DIR/data"
ok tribune recover -data-dir="$SERVER_DIR/data" -lead

cat > backup.hcl << END
backup {
  interval = "1s", timeout = "60s"
  command = ["sh", "-c", "cat > part && test -n \"\$TRIBUNE_BACKUP_NAME\" && mv part piped.snap"]
}
END
rm -rf "$SERVER_DIR/data/registrations"
start_server -accept-missing=registrations
json '["127.0.0.1:8300"]' http GET status/peers
prints yes tribune kv get survivor
eventually ok tribune snapshot inspect piped.snap
stop s1
