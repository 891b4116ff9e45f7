# shellcheck shell=bash
# Commands that need no cluster.

json '{TribuneVersion: str}' tribune version -format=json
for shell in bash zsh fish; do matches tribune tribune completion "$shell"; done
ok tribune manual man
ok test -s man/tribune.1 -a -s man/tribune-kv-push.1

start demo demo -node=demo -http-port=18500 -dns-port=18600 -server-port=18300 \
  -serf-lan-port=18301 -serf-wan-port=-1
eventually json '{web: list, api: list, flaky: list}' fetch 127.0.0.1:18500/v1/catalog/services
json 'some({Node: "demo", ServicePort: num})' fetch 127.0.0.1:18500/v1/catalog/service/web
eventually ok fetch -f "$(jq -r '.[0] | "\(.ServiceAddress):\(.ServicePort)"' out)"
exits 2 tribune operator backup -http-addr=127.0.0.1:18500
stop demo
