# shellcheck shell=sh disable=SC2154
# Lists the data directories of the Consul servers on this machine: those that a process has open,
# and $hint. Each line has the word "server", a process id, its program, a node id and a path,
# separated by tabs. The process is Consul, or a Tribune agent that has taken its place.

describe() {
    if [ -e "$2/raft/peers.info" ]; then
        printf 'server\t%s\t%s\t%s\t%s\n' "$1" "$(readlink "/proc/$1/exe" 2>/dev/null)" \
            "$(cat "$2/node-id" 2>/dev/null)" "$2"
    fi
}

# shellcheck disable=SC2012
LC_ALL=C QUOTING_STYLE=literal ls -l /proc/[0-9]*/fd 2>/dev/null | awk '
    /^\/proc\// { split($0, parts, "/"); pid = parts[3] }
    sub(/\/(raft\/raft\.db|raft\/wal\/wal-meta\.db|tribune\/lock)$/, "") {
        print pid, substr($0, index($0, " -> ") + 4)
    }
' | while read -r pid path; do
    describe "$pid" "$path"
done

case $hint in
/*) describe "" "$hint" ;;
esac
