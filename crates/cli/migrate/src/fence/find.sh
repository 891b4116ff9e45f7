# shellcheck shell=sh disable=SC2154,SC2012
# Lists the data directories of the Consul servers on this machine: those that an agent has open,
# and $hint. The agent is Consul, or a Tribune agent that has taken its place.
#
# Each line has these fields, separated by tabs: the word "server", the process id, the user and
# group, the program, the node id and the path.

describe() {
    pid=$1 user=$2 path=$3
    if [ -e "$path/raft/peers.info" ]; then
        printf 'server\t%s\t%s\t%s\t%s\t%s\n' "$pid" "$user" \
            "$(readlink "/proc/$pid/exe" 2>/dev/null)" "$(cat "$path/node-id" 2>/dev/null)" "$path"
    fi
}

# Prints "PID PATH" for each open list of members or lock, except in the copies that a move makes.
open_directories() {
    LC_ALL=C QUOTING_STYLE=literal ls -l /proc/[0-9]*/fd 2>/dev/null | awk '
        /^\/proc\// { split($0, parts, "/"); pid = parts[3] }
        /\/tribune-migrate\// { next }
        sub(/\/(serf\/local\.snapshot|tribune\/lock)$/, "") {
            print pid, substr($0, index($0, " -> ") + 4)
        }
    '
}

open_directories | while read -r pid path; do
    # A program that makes a backup may have the same files open.
    if tr '\0' '\n' <"/proc/$pid/cmdline" | grep -qx agent; then
        user=$(awk '/^Uid:/ { uid = $3 } /^Gid:/ { print uid, $3 }' "/proc/$pid/status")
        describe "$pid" "$user" "$path"
    fi
done

case $hint in
/*) describe "" "$(ls -ldn "$hint/raft" 2>/dev/null | awk '{ print $3, $4 }')" "$hint" ;;
esac
