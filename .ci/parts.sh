# shellcheck shell=bash
# Runs the parts of CI side by side, and sums them up. A failed part does not stop the others.
# The caller sets `budget_s` and `limit_s`, for the whole run.

: "${budget_s:?}" "${limit_s:?}"
run_began=$(date +%s)
results=$(mktemp -d)
trap 'rm -r "$results"' EXIT
# `timeout` gives each part a process group of its own, which an interrupt does not reach.
trap 'kill $(jobs -p) $(cat "$results"/*.pid) 2>/dev/null; tail -v "$results"/*.log; exit 130' \
    HUP INT TERM

# The remaining total time, at least zero. The current time is an argument for the tests.
left() { # start, now, limit
    local left=$(($1 + $3 - $2))
    echo $((left > 0 ? left : 0))
}

# Runs a command, and prints its output in one piece when it ends. It is stopped ten minutes after
# three times its budget.
part() { # name, budget in minutes, command...
    local name=$1 budget=$(($2 * 60)) file=$results/$1 started seconds code=124 took user=0 system=0
    shift 2
    [ ! -e "$file.log" ] || { echo "two parts are named $name"; exit 1; }
    started=$(date +%s)
    seconds=$(left "$run_began" "$started" "$limit_s")
    seconds=$((seconds < budget * 3 + 600 ? seconds : budget * 3 + 600))
    echo "##### $name starts after $((started - run_began)) s (at most $seconds s): $*"
    if [ "$seconds" -eq 0 ]; then
        echo "##### $name: not started, the total limit is reached" >"$file.log"
    else
        (
            TIMEFORMAT='%0U %0S'
            timeout --kill-after=10 "${seconds}s" "$@" >"$file.log" 2>&1 &
            echo $! >"$file.pid"
            time wait $!
        ) 2>"$file.cpu"
        code=$?
        kill -KILL -- "-$(cat "$file.pid")" 2>/dev/null
        rm "$file.pid"
        read -r user system < <(tail -n 1 "$file.cpu")
        [ $code -eq 124 ] && echo "##### $name: stopped after $seconds seconds" >>"$file.log"
    fi
    took=$(($(date +%s) - started))
    { echo "##### $name ended with $code after $took s"; cat "$file.log"; } | flock "$results" cat
    echo "$name $((started - run_began)) $took $budget $((user + system)) $code" >"$file.done"
}

# Runs a function with parts in the background. The run fails unless the function returns.
lane() { # function
    touch "$results/lane-$1.log"
    { "$1"; rm "$results/lane-$1.log"; } &
}

# Waits until these parts have ended.
await() { # names...
    for name; do
        until [ -e "$results/$name.done" ] || [ "$(left "$run_began" "$(date +%s)" "$limit_s")" = 0 ]; do
            sleep 1
        done
    done
}

row() { # name, start, time, budget, CPU time, remark
    local remark=$6
    [ "$3" -gt "$4" ] && remark+=", over its budget"
    printf '%-14s %5s s %5s s %5s s %5s s  %s\n' "${@:1:5}" "$remark"
}

# Waits for all parts, and prints their times and the result. A slow machine fails no part.
summary() {
    wait
    local failed=() all_cpu=0 name start took budget cpu code
    # A long log may be cut, so its end repeats the failures.
    awk '$6 != 0 { print $1 }' "$results"/*.done | while read -r name; do
        echo "##### the end of $name, which failed"
        tail -n 80 "$results/$name.log"
        grep -m 3 -A 2 ' panicked at ' "$results/$name.log"
    done
    echo
    grep -h '^warning: ' "$results"/*.log
    awk '/^test result: / { sum += $4 } END { print sum + 0, "runs of Rust tests passed" }' "$results"/*.log
    printf '\n%-14s %7s %7s %7s %7s\n' part start time budget CPU
    while read -r name start took budget cpu code; do
        row "$name" "$start" "$took" "$budget" "$cpu" "exit $code"
        all_cpu=$((all_cpu + cpu))
        [ "$code" -eq 0 ] || failed+=("$name ($code)")
    done < <(sort -n -k 2 "$results"/*.done)
    for name in "$results"/*.log; do
        [ -s "${name%.log}.done" ] || failed+=("$(basename "$name" .log) (no result)")
    done
    row all 0 $(($(date +%s) - run_began)) "$budget_s" "$all_cpu" "${#failed[@]} failed"
    if [ ${#failed[@]} -gt 0 ]; then
        echo "CI FAILED: ${failed[*]}"
        return 1
    fi
    [ $(($(date +%s) - run_began)) -le "$budget_s" ] || echo "CI is over its budget"
    echo "CI passed"
}
