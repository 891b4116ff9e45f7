# shellcheck shell=bash
# Bootstrap files for gRPC and Envoy, and the list of xDS clients.

ok with_token "$READER" tribune xds bootstrap -grpc-addr=127.0.0.1:8502 -id=shop -zone=a -out=xds.json
prints 600 stat -c %a xds.json
json '{node: {id: "shop", locality: {zone: "a"}},
  xds_servers: [{server_uri: "127.0.0.1:8502", channel_creds: [{type: "insecure"}]}]}' cat xds.json
ok grep -q "$READER" xds.json
json '{xds_servers: [{server_uri: "127.0.0.1:8502"}]}' tribune xds bootstrap -format=grpc
CONSUL_GRPC_ADDR=127.0.0.1:1 json '{xds_servers: [{server_uri: "127.0.0.1:1"}]}' tribune xds bootstrap
ca=$WORK/east/clients/secrets/ca.pem
cert=$WORK/$SERVER_DIR/secrets/server.pem key=$WORK/$SERVER_DIR/secrets/server-key.pem
tls=(-grpc-addr=127.0.0.1:8503 -grpc-ca-file="$ca" -grpc-client-cert="$cert" -grpc-client-key="$key")
json '{xds_servers: [{server_uri: "127.0.0.1:8503", channel_creds: [{type: "tls", config:
  {ca_certificate_file: "'"$ca"'", certificate_file: "'"$cert"'", private_key_file: "'"$key"'"}}]}]}' \
  tribune xds bootstrap "${tls[@]}"
json '{node: {id: "edge"}, dynamic_resources: {ads_config: {}, cds_config: {}},
  admin: {address: {socket_address: {address: "127.0.0.1", port_value: 19001}}}}' \
  tribune xds bootstrap -format=envoy -id=edge -service=api -service=web -admin-bind=127.0.0.1:19001

json '[]' http GET agent/xds
spawn xds python3 -I "$HERE/xds_client.py" xds.json "$READER"
client='[{ID: "shop", Address: str, Program: str, Proxy: false, Updates: num, WaitsFor: "",
  Warnings: list, Rejections: {}}]'
eventually json "$client" http GET agent/xds
eventually json "$client" tribune why xds -format=json
for metric in streams rejecting; do
  matches "^consul_xds_server_$metric " http GET 'agent/metrics?format=prometheus'
done
json '[]' http GET 'node/load-balancers/e1?service-id=api-sidecar-proxy'
stop xds

# The built-in proxy takes Envoy's place, with the arguments that Nomad passes.
ok tribune connect envoy -sidecar-for=api -bootstrap "${tls[@]}" -tls-server-name=server.east.consul
cp out envoy.json
with_token '' start api connect proxy -c envoy.json -l warn --concurrency 1 --disable-hot-restart
eventually prints hello fetch 127.0.0.1:9191
crash api
