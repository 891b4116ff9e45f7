#!/usr/bin/env bash
# Measures how the sidecars of a client agent follow a rotation of the CA, and the server's load.
#
# usage: rotation.sh TRIBUNE [SIDECARS]
#
# SIDECARS is 1000 by default. Needs curl, jq, openssl and python3.
set -euo pipefail
# shellcheck source=crates/tools/bench/common.sh
source "$(dirname "$0")/common.sh"
tribune=$(program "$1")
count=${2:-1000}
cd "$directory"

# Waits until each sidecar presents a leaf of root.pem, and prints the second in which each leaf
# becomes valid. It does not ask the agent's leaf endpoint, because that can cause a renewal.
await_leaves() {
  python3 - "$count" <<'EOF'
import socket, ssl, sys, time
context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
context.check_hostname = False
context.load_verify_locations("root.pem")
context.load_cert_chain("probe.pem", "probe.key")
deadline = time.monotonic() + 300
for port in range(21000, 21000 + int(sys.argv[1])):
    while True:
        try:
            with context.wrap_socket(socket.create_connection(("127.0.0.1", port), 5)) as stream:
                print(ssl.cert_time_to_seconds(stream.getpeercert()["notBefore"]))
            break
        except OSError as error:
            if time.monotonic() > deadline:
                sys.exit(f"the sidecar on port {port} has no leaf of the active root: {error}")
            time.sleep(0.1)
EOF
}

all_healthy() { get health/state/passing | jq -e "length >= 2 * $count + 2"; }
has_new_root() { active_root >root.pem && ! cmp -s root.pem old-root.pem; }

"$tribune" agent -server -bootstrap-expect=1 -node=server -data-dir=server -bind=127.0.0.2 \
  -client=127.0.0.2 -hcl='connect { enabled = true }' &>server.log &
server=$!
await curl -fm 2 http://127.0.0.2:8500/v1/status/leader
"$tribune" agent -node=client -data-dir=client -bind=127.0.0.1 -retry-join=127.0.0.2 \
  -hcl='connect { enabled = true, run_sidecars = true }' \
  -hcl="ports { sidecar_max_port = $((21000 + count)) }" &>client.log &
client=$!
await active_root
active_root >root.pem
save_leaf probe
# The sidecars only need an application that accepts connections.
python3 -m http.server --bind 127.0.0.1 --directory none 9000 &>application.log &
for ((number = 0; number < count; number++)); do
  put agent/service/register '{"Name": "s'$number'", "Port": 9000,
    "Connect": {"SidecarService": {}}}'
done
await_leaves >/dev/null
await all_healthy
echo "$count sidecars are healthy after $SECONDS s"

mv root.pem old-root.pem
config=$(openssl ecparam -name prime256v1 -genkey -noout |
  jq -Rs '{Provider: "consul", Config: {PrivateKey: .}}')
start_ms=$(date +%s%3N) server_ms=$(cpu_ms $server) client_ms=$(cpu_ms $client)
put connect/ca/configuration "$config"
await has_new_root
await_leaves >signatures
elapsed_ms=$(($(date +%s%3N) - start_ms))
server_ms=$(($(cpu_ms $server) - server_ms)) client_ms=$(($(cpu_ms $client) - client_ms))

echo "all present a new leaf within $elapsed_ms ms of the rotation"
jq -rs '"signatures: \(length) in \(max - min + 1) s, "
  + "at most \(group_by(.) | map(length) | max) in one second"' signatures
printf 'server: %d ms of CPU, %.1f%% of one core, %s MB private\n' \
  $server_ms "$(jq -n "100 * $server_ms / $elapsed_ms")" "$(private_mb $server)"
echo "client agent: $client_ms ms of CPU, $(private_mb $client) MB private," \
  "$(awk '/^Threads/ { print $2 }' /proc/$client/status) threads," \
  "$(find /proc/$client/fd -type l 2>/dev/null | wc -l) open files"
