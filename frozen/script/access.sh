# shellcheck shell=bash
# Questions about permissions, the audit log, and certificates.

ok tribune acl policy create -name=app -rules='key_prefix "h/" { policy = "read" }'
ok tribune acl token create -description=app -policy-name=app -format=json
read -r accessor secret < <(jq -r '"\(.AccessorID) \(.SecretID)"' out)
echo "$secret" > app.token
prints 1 with_token "$secret" http GET 'kv/h/a?raw'
with_token "$secret" status 403 PUT kv/h/a -d 2 -D headers
ok grep -i '^X-Tribune-ACL-Reason: .' headers
with_token "$secret" status 403 PUT kv-purge/h/a

allowed='{AccessorID: "'$accessor'", Allow: true, Reason: str}'
question='resource=key&access=read&name=h/&recurse'
json "$allowed" http GET "acl/explain?$question&accessor=$accessor"
json '{Allow: false}' with_token "$secret" http GET 'acl/explain?resource=key&access=write&name=h/a'
json "$allowed" tribune acl explain -format=json -accessor-id="$accessor" -recurse kv read h/
exits 2 with_token '' tribune acl explain -token-file=app.token kv write h/a
json "some($allowed + {Description: \"app\"})" http GET "acl/who-can?$question"
json "some($allowed)" tribune acl who-can -format=json -recurse kv read h/
json '[]' with_token '' http GET acl/oidc/methods

# Each of these waits for the counts of the agents.
usage='{Rules: str, Uses: list, CompleteSince: time, SilentAgents: list, MissingTokens: list}'
eventually json "$usage + {Uses: some({Node: \"s1\", Client: str, Rule: str, Count: num})}" \
  http GET "acl/usage?accessor=$accessor"
eventually matches '^key "h/a" ' tribune acl suggest -accessor-id="$accessor"
ok tribune acl policy create -name=suggested -rules="$(< out)"
json "$usage" tribune acl suggest -format=json -token="$accessor"
json "$usage" tribune acl report -format=json

eventually json 'some({time: time, node: "s1", accessor: "'"$accessor"'", from: str, method: "PUT",
  route: "/v1/kv/", parameters: {}, names: list, verdict: "denied", status: 403, index: num},
  {method: "GET", verdict: "allowed", status: 200})' \
  jq -s 'map(select(.path == "/v1/kv/h/a"))' audit.json
prints 640 stat -c %a audit.json

certificates='{ExpiringNodes: {}, Certificates: some({Usage: "auto_encrypt", IsCA: true},
  {Usage: "internal_rpc", IsCA: false, Subject: "server.east.example", Issuer: str,
    SerialNumber: str, File: str, NotAfter: time, Status: "ok"})}'
json "$certificates" http GET operator/certificates
json "$certificates" tribune operator certificates -format=json
for rotate in 'http PUT operator/certificates/rotate' 'tribune operator certificates -rotate'; do
  root=$(http GET connect/ca/roots | jq .ActiveRootID)
  ok eval "$rotate"
  eventually json "{Roots: some({ID: $root, Active: false})}" http GET connect/ca/roots
done
