# shellcheck shell=bash
# Runs the parts of a tier side by side, and sums them up. A failed part stops only those that need it.
# The caller sets `budget_s` and `limit_s` for the whole run, declares its parts, and calls `run_parts`.

: "${budget_s:?}" "${limit_s:?}"
run_began=$(date +%s)
results=$(mktemp -d)
# Waiting parts outlive an interrupt. They give up when this file is gone.
touch "$results/running"
trap 'rm -r "$results"' EXIT
# `timeout` gives each part a process group of its own, which an interrupt does not reach.
trap 'rm "$results/running"; kill $(jobs -p) $(cat "$results"/*.pid) 2>/dev/null
    tail -v "$results"/*.log; exit 130' HUP INT TERM

declared=()
declare -A budgets limits commands needs afters notes chosen

# Declares a part. It starts when those that it `--needs` have passed, and when those that it comes
# `--after` have ended, if they run at all. Both must be declared before it.
#
# A part is stopped after three times its budget plus ten minutes. An `--idle` part runs only while
# a processor is free. Its time then depends on the other parts, so only the total limit stops it.
part() { # name, budget in minutes, [--idle], [--needs 'names'], [--after 'names'], command...
    local name=$1 other priority=()
    [ ! -v "commands[$name]" ] || { echo "two parts are named $name"; exit 2; }
    [[ $2 =~ ^[1-9][0-9]*$ ]] || { echo "the budget of $name must be a number of minutes"; exit 2; }
    budgets[$name]=$(($2 * 60)) needs[$name]='' afters[$name]=''
    limits[$name]=$((budgets[$name] * 3 + 600))
    shift 2
    [ "$1" != --idle ] || { limits[$name]=$limit_s; priority=(chrt --idle 0); shift; }
    [ "$1" != --needs ] || { needs[$name]=$2; shift 2; }
    [ "$1" != --after ] || { afters[$name]=$2; shift 2; }
    for other in ${needs[$name]} ${afters[$name]}; do
        [ -v "commands[$other]" ] || { echo "$name waits for $other, which is not declared before it"; exit 2; }
        # The order also holds if the parts in between are not chosen.
        afters[$name]+=" ${needs[$other]} ${afters[$other]}"
    done
    set -- "${priority[@]}" "$@"
    commands[$name]=${*@Q}
    declared+=("$name")
}

# Adds a line to the summary of each run that includes the part.
note() { # name, text
    notes[$1]=$2
}

# Runs the named parts and what they need, or all parts. `--list` prints their commands instead.
run_parts() { # names...
    local name
    if [ "$*" = --list ]; then
        for name in "${declared[@]}"; do
            eval "echo \"\$name:\" ${commands[$name]}"
        done
        return
    fi
    [ $# -gt 0 ] || set -- "${declared[@]}"
    for name; do
        [[ " ${declared[*]} " = *" $name "* && $name != *" "* ]] ||
            { echo "there is no part \"$name\"; the parts are: ${declared[*]}"; exit 2; }
        choose "$name"
    done
    local tree_before
    tree_before=$(git status --porcelain)
    for name in "${declared[@]}"; do
        [ ! -v "chosen[$name]" ] || { (run_part "$name"); touch "$results/$name.ended"; } &
    done
    wait
    summary "$(comm -13 <(sort <<<"$tree_before") <(git status --porcelain | sort))"
}

choose() { # name
    local other
    chosen[$1]=1
    for other in ${needs[$1]}; do
        choose "$other"
    done
}

# The remaining total time, at least zero. The current time is an argument for the tests.
left() { # start, now, limit
    local left=$(($1 + $3 - $2))
    echo $((left > 0 ? left : 0))
}

# Prints why a part cannot start, if there is a reason.
await_turn() { # name
    local other
    for other in ${needs[$1]} ${afters[$1]}; do
        while [[ -v "chosen[$other]" && ! -e $results/$other.ended ]]; do
            [ -e "$results/running" ] || return
            [ "$(left "$run_began" "$(date +%s)" "$limit_s")" != 0 ] || break
            sleep 0.5
        done
    done
    for other in ${needs[$1]}; do
        grep --quiet --no-messages ' 0$' "$results/$other.done" || { echo "it needs $other"; return; }
    done
    [ "$(left "$run_began" "$(date +%s)" "$limit_s")" != 0 ] || echo "the total limit is reached"
}

# Runs a part, and prints its output in one piece when it ends.
run_part() { # name
    local name=$1 budget=${budgets[$1]} file=$results/$1 obstacle started seconds code=124 took user=0 system=0
    obstacle=$(await_turn "$name")
    [ -e "$results/running" ] || return
    started=$(date +%s)
    seconds=$(left "$run_began" "$started" "$limit_s")
    seconds=$((seconds < limits[$name] ? seconds : limits[$name]))
    if [ -n "$obstacle" ]; then
        echo "##### $name: not started, $obstacle" >"$file.log"
    else
        eval "set -- ${commands[$name]}"
        echo "##### $name starts after $((started - run_began)) s (at most $seconds s): $*"
        (
            TIMEFORMAT='%0U %0S'
            # For `timeout`, zero means no limit.
            timeout --kill-after=10 "$((seconds > 0 ? seconds : 1))s" "$@" >"$file.log" 2>&1 &
            echo $! >"$file.pid"
            time wait $!
        ) 2>"$file.cpu"
        code=$?
        kill -KILL -- "-$(cat "$file.pid")" 2>/dev/null
        rm "$file.pid"
        read -r user system < <(tail -n 1 "$file.cpu")
        [ $code -eq 124 ] && echo "##### $name: stopped after $seconds seconds" >>"$file.log"
    fi
    [ -e "$results/running" ] || return
    took=$(($(date +%s) - started))
    { echo "##### $name ended with $code after $took s"; cat "$file.log"; } | flock "$results" cat
    echo "$name $((started - run_began)) $took $budget $((user + system)) $code" >"$file.done"
}

row() { # name, start, time, budget, CPU time, remark
    local remark=$6
    [ "$3" -gt "$4" ] && remark+=", over its budget"
    printf '%-16s %5s s %5s s %5s s %5s s  %s\n' "${@:1:5}" "$remark"
}

# Prints the times of all parts and the result. A slow machine fails no part.
summary() { # the files that the parts have changed
    local failed=() all_cpu=0 name start took budget cpu code
    # A long log may be cut, so its end repeats the failures.
    awk '$6 != 0 { print $1 }' "$results"/*.done | while read -r name; do
        echo "##### the end of $name, which failed"
        tail -n 80 "$results/$name.log"
        grep -m 3 -A 2 ' panicked at ' "$results/$name.log"
    done
    echo
    grep -h '^warning: ' "$results"/*.log
    for name in "${!chosen[@]}"; do
        [ ! -v "notes[$name]" ] || echo "${notes[$name]}"
    done
    awk '/^test result: / { sum += $4 } END { print sum + 0, "runs of Rust tests passed" }' "$results"/*.log
    printf '\n%-16s %7s %7s %7s %7s\n' part start time budget CPU
    while read -r name start took budget cpu code; do
        row "$name" "$start" "$took" "$budget" "$cpu" "exit $code"
        all_cpu=$((all_cpu + cpu))
        [ "$code" -eq 0 ] || failed+=("$name ($code)")
    done < <(sort -n -k 2 "$results"/*.done)
    for name in "${!chosen[@]}"; do
        [ -s "$results/$name.done" ] || failed+=("$name (no result)")
    done
    row all 0 $(($(date +%s) - run_began)) "$budget_s" "$all_cpu" "${#failed[@]} failed"
    if [ -n "$1" ]; then
        printf 'No check may write into the sources, but these files have changed:\n%s\n' "$1"
        failed+=("changed files")
    fi
    if [ ${#failed[@]} -gt 0 ]; then
        echo "CI FAILED: ${failed[*]}"
        return 1
    fi
    [ $(($(date +%s) - run_began)) -le "$budget_s" ] || echo "CI is over its budget"
    echo "CI passed"
}
