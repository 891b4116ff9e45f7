#!/usr/bin/env bash
# Tries the packages of a folder: packaging/test.sh DIST [ROOT]
#
# It runs the blocks of install.md that name this script, and checks their results. Each kind of package
# gets a temporary copy of ROOT, a Debian system with rpm and unzip; by default this one. It needs root.
set -euo pipefail
if [ $$ != 1 ]; then
    exec unshare --mount --net --pid --fork --kill-child --mount-proc "$0" "$@"
fi
trap 'echo "FAILED at line $LINENO: $BASH_COMMAND"; tail "$work/log"' ERR
set -o errtrace
project=$(realpath "$(dirname "$0")/..")
dist=$(realpath "$1")
system=$(realpath "${2:-/}")
work=/mnt
ip link set lo up
exec 3<"$dist" 4<"$project"
mount -t tmpfs tmpfs "$work"
# These paths also work if the mount hides the folders.
dist=/proc/1/fd/3 project=/proc/1/fd/4

new_root() {
    root=$work/$1
    mkdir "$root"{,.upper,.work}
    mount -t overlay overlay -o "lowerdir=$system,upperdir=$root.upper,workdir=$root.work" "$root"
    mount -t proc proc "$root/proc"
    mount --rbind /dev "$root/dev"
    rm -f "$root/etc/hosts"
    echo '127.0.0.1 localhost' >"$root/etc/hosts"
    mkdir -p "$root/download"
    cp "$dist"/* "$root/download"
}

inside() { # commands
    chroot "$root" env -i PATH=/usr/local/bin:/usr/bin:/usr/sbin:/bin:/sbin \
        bash -ec "sudo() { \"\$@\"; }; cd /download; $1"
}

block() { # name
    local text
    text=$(sed -n "\|^\`\`\`sh no-run packaging/test.sh runs it: $1\$|,/^\`\`\`\$/{/^\`\`\`/!p}" \
        "$project/docs/user/install.md")
    [ -n "$text" ]
    inside "$text" >>"$work/log" 2>&1
}

eventually() { # expected output, command...
    local end=$((SECONDS + 90))
    while [ $SECONDS -lt $end ]; do
        [ "$("${@:2}" 2>/dev/null || true)" = "$1" ] && return
        sleep 0.1
    done
    echo "never $1: ${*:2}"
    return 1
}

start() { # user, command...
    chroot --userspec="$1" "$root" "${@:2}" >>"$work/log" 2>&1 &
    agent=$!
    eventually true curl -s -X PUT -d 1 -H "X-Consul-Token: ${CONSUL_HTTP_TOKEN:-}" \
        "http://${http:-127.0.0.1}:8500/v1/kv/started"
}

stop() {
    kill -TERM "$agent"
    wait "$agent"
}

register() { # name, the host that its check resolves
    curl -sf -X PUT http://127.0.0.1:8500/v1/agent/service/register \
        -d '{"Name": "'"$1"'", "Check": {"TCP": "'"$2"':8500", "Interval": "1s"}}'
}

is_found() { # name, port of DNS
    eventually 127.0.0.1 dig +short @127.0.0.1 -p "${2:-8600}" "$1.service.consul"
}

try_package() { # kind, the command for an upgrade
    block "install $1"
    inside 'test -s /usr/share/man/man1/tribune-snapshot-save.1.gz || grep -rq exclude.*man /etc/dpkg'
    [ "$(inside 'stat -c %U:%a /var/lib/tribune')" = tribune:700 ]
    grep -q '^complete .* tribune$' "$root/usr/share/bash-completion/completions/tribune"
    local unit
    read -ra unit < <(sed -n 's/^ExecStart=//p' "$root"/lib/systemd/system/tribune.service)
    start tribune:tribune "${unit[@]}"
    register web localhost
    is_found web
    echo '# changed' >>"$root/etc/tribune.d/tribune.hcl"
    inside "$2" >>"$work/log" 2>&1
    grep -q '# changed' "$root/etc/tribune.d/tribune.hcl"
    stop
    start tribune:tribune "${unit[@]}"
    is_found web
    stop
    block "remove $1"
    [ ! -e "$root/usr/bin/tribune" ]
    [ -s "$root/var/lib/tribune/identity.json" ]
    try_setup "$1" "$2" "${unit[@]}"
    echo "$1: passed"
}

# The package runs a server of a hardened cluster, with its sample file and without.
try_setup() { # kind, the command for an upgrade, the command of the unit...
    inside 'rm -rf /var/lib/tribune /etc/tribune.d; dpkg --purge tribune' >>"$work/log" 2>&1
    block "install $1"
    local -x CONSUL_HTTP_TOKEN
    local second
    CONSUL_HTTP_TOKEN=$(inside 'tribune setup -servers=127.0.0.2,127.0.0.3 -out=cluster' |
        sed -n 's/.*CONSUL_HTTP_TOKEN=//p')
    inside 'cp -r cluster/server-127-0-0-2/. /etc/tribune.d; chown -R tribune: /etc/tribune.d'
    chroot "$root" tribune agent -config-dir=/download/cluster/server-127-0-0-3 >>"$work/log" 2>&1 &
    second=$!
    local sample=/etc/tribune.d/tribune.hcl
    for change in : "$2" "grep ^data_dir $sample >/etc/tribune.d/data.hcl; rm $sample; $2; test ! -e $sample"; do
        inside "$change" >>"$work/log" 2>&1
        http=127.0.0.2 start tribune:tribune "${@:3}"
        eventually 2 sh -c 'curl -s http://127.0.0.2:8500/v1/status/peers | jq length'
        [ "$(curl -s -o /dev/null -w '%{http_code}' http://127.0.0.2:8500/v1/kv/started)" = 403 ]
        [ ! -e "$root/etc/tribune.d/data" ]
        stop
    done
    agent=$second stop
}

new_root zip
block checksums
inside 'rm -f /usr/local/bin/tribune'
block 'install zip'
start 65534:65534 /usr/local/bin/tribune agent -dev
register web localhost
is_found web
stop
echo "zip: passed"

new_root deb
try_package deb 'dpkg -i tribune_*_amd64.deb'

# On Debian, the database of rpm does not know the programs of the system.
new_root rpm
printf '#!/bin/sh\nexec /usr/bin/rpm --nodeps "$@"\n' >"$root/usr/local/bin/rpm"
chmod +x "$root/usr/local/bin/rpm"
try_package rpm 'rpm -U --replacepkgs tribune-*.x86_64.rpm'

# The image has no libraries. A program of `dist --program` may need this system's libraries.
root=$work/image
mkdir "$root" "$work/oci"
tar -xf "$dist"/*_amd64.oci.tar -C "$work/oci"
jq -r '.manifests[0].annotations["io.containerd.image.name"]' "$work/oci/index.json" | grep -q '/library/tribune:'
tar -xzf "$work/oci/$(sed 's/.*"Layers":\["\([^"]*\).*/\1/' "$work/oci/manifest.json")" -C "$root"
ldd "$root/bin/tribune" | { grep -o '/[^ ]*' || true; } | xargs -r cp --parents -t "$root"
# The loader needs this file to find a library outside of its usual folders.
cp /etc/ld.so.cache "$root/etc/"
echo '127.0.0.1 in-hosts' >"$root/etc/hosts"
echo 'nameserver 127.0.0.1' >"$root/etc/resolv.conf"
echo 'ports { dns = 53 }' >"$root/consul/config/dns.hcl"
echo 0 >/proc/sys/net/ipv4/ip_unprivileged_port_start
export CONSUL_BIND_INTERFACE=lo CONSUL_CLIENT_INTERFACE=lo
export CONSUL_LOCAL_CONFIG='{"server": true, "bootstrap_expect": 1}'
start 100:1000 /bin/docker-entrypoint.sh agent
register web in-hosts
register by-dns web.service.consul
is_found by-dns 53
stop
[ -s "$root/consul/data/identity.json" ]
echo "image: passed"
