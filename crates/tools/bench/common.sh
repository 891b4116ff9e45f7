# shellcheck shell=bash
# The start of each benchmark script: a network namespace, a temporary directory, and a few
# functions. All background jobs end with the script. KEEP=1 keeps the directory with the logs.

if [ $# = 0 ]; then
  sed -n '2,/^[^#]/s/^# \?//p' "$0" >&2
  exit 2
fi
if [ "${BENCH_ISOLATED_PID:-}" != $$ ]; then
  namespaces=(--net)
  [ $EUID = 0 ] || namespaces+=(--map-current-user --keep-caps)
  BENCH_ISOLATED_PID=$$ exec unshare "${namespaces[@]}" bash "$0" "$@"
fi
ip link set lo up
ulimit -n "$(ulimit -Hn)"
# Clears the variables that configure a client, under both of their names.
unset "${!CONSUL_@}" "${!TRIBUNE_HTTP_@}" "${!TRIBUNE_GRPC_@}" "${!TRIBUNE_TLS_@}" \
  "${!TRIBUNE_CLIENT_@}" TRIBUNE_CACERT TRIBUNE_CAPATH TRIBUNE_NAMESPACE TRIBUNE_PARTITION
export no_proxy='*' LC_ALL=C
directory=$(mktemp -d)

finish() {
  jobs -p | xargs -r kill -9 || true
  wait
  if [ -n "${KEEP:-}" ]; then echo "The logs are in $directory."; else rm -rf "$directory"; fi
} 2>/dev/null
trap finish EXIT

fail() { echo "$*" >&2; exit 1; }
program() { realpath "$(command -v "$1")" 2>/dev/null || fail "cannot find the program $1"; }
get() { curl -fsSm 70 "http://127.0.0.1:8500/v1/$1"; }
put() { curl -fsSm 70 -X PUT -d "$2" -o /dev/null "http://127.0.0.1:8500/v1/$1"; }
active_root() { get connect/ca/roots | jq -er '.Roots[] | select(.Active).RootCert'; }

# Repeats a command until it succeeds.
await() {
  local deadline=$((SECONDS + 30))
  until "$@" >/dev/null 2>&1; do
    ((SECONDS < deadline)) || fail "timed out: $*; run with KEEP=1 to keep the logs"
    sleep 0.2
  done
}

# Writes the certificate and the key of a service to SERVICE.pem and SERVICE.key.
save_leaf() {
  get "agent/connect/ca/leaf/$1" >leaf.json
  jq -r .CertPEM leaf.json >"$1.pem"
  jq -r .PrivateKeyPEM leaf.json >"$1.key"
}

# The CPU time that these processes have used, in user and kernel mode.
cpu_ms() {
  local pid
  for pid; do cat "/proc/$pid/stat"; done |
    awk -v hz="$(getconf CLK_TCK)" '{ sum += $14 + $15 } END { printf "%d\n", sum * 1000 / hz }'
}

# Resident memory without the program's code, which processes share.
private_mb() { awk '/^RssAnon/ { printf "%.1f\n", $2 * 1024 / 1e6 }' "/proc/$1/status"; }
