# shellcheck shell=bash
# Assertions and processes. An assertion takes what it expects, and then a command. The command's
# standard output stays in the file `out` until the next assertion.

passed=0 failed=0 patience_s=0
declare -A PIDS

tribune() { timeout -k 5 120 "$TRIBUNE" "$@"; }
fetch() { curl -q -sS --max-time 120 "$@"; }

# request METHOD PATH [CURL OPTIONS]
request() {
  fetch -X "$1" -H "X-Consul-Token: ${CONSUL_HTTP_TOKEN-}" "${@:3}" \
    "http://${CONSUL_HTTP_ADDR:-127.0.0.1:8500}/v1/$2"
}

# A request that must get the status 200.
http() {
  request "$@" -w '%{stderr}status %{http_code}\n' 2> http.err
  local code=$? text
  text=$(< http.err)
  [[ $text == 'status 200' ]] && return "$code"
  echo "$text" >&2
  return $((code ? code : 1))
}

at_client() { CONSUL_HTTP_ADDR=127.0.0.9:8500 "$@"; }
with_token() { CONSUL_HTTP_TOKEN=$1 "${@:2}"; }

ok() { exits 0 "$@"; }
exits() { assert "$1" true '' "${@:2}"; }
prints() { assert 0 is_text "$@"; }
matches() { assert 0 has_line "$@"; }
json() { assert 0 fits_json "$@"; }
status() { prints "$1" request "${@:2}" -o body -w '%{http_code}'; }

# Repeats an assertion for up to a minute. Later steps depend on it, so a failure ends the run.
eventually() { patience_s=60 "$@" || exit; }

# assert EXIT_CODE COMPARISON EXPECTED COMMAND...
assert() {
  local deadline=$((SECONDS + patience_s)) code frame=0
  while true; do
    "${@:4}" > out 2> err
    code=$?
    if ((code == $1)) && "$2" "$3" 2>> err; then
      passed=$((passed + 1))
      return 0
    fi
    ((SECONDS < deadline)) || break
    sleep 0.1
  done
  failed=$((failed + 1))
  while [[ ${BASH_SOURCE[frame]} == */assertions.sh ]]; do frame=$((frame + 1)); done
  echo "FAILED ${BASH_SOURCE[frame]##*/}:${BASH_LINENO[frame - 1]}: ${*:4}"
  echo "  expected: exit $1 $3"
  echo "  actual:   exit $code $(head -c 4000 out)"
  echo "  stderr:   $(head -c 2000 err)"
  return 1
}

is_text() { [[ $(< out) == "$1" ]]; }
has_line() { grep -Eq -- "$1" out; }

# The pattern is a jq value. Objects may have more fields, while arrays match item by item.
# `some(a, b)` matches an array that contains these items; `str` and the others match a type.
fits_json() {
  [[ $(jq '
    def str: {_type: "string"}; def num: {_type: "number"}; def bool: {_type: "boolean"};
    def time: {_regex: "^[0-9-]{10}T[0-9:.]+(Z|[+-][0-9:]{5})$"};
    def duration: {_regex: "^([0-9.]+(ns|µs|ms|s|m|h))+$"};
    def sha256: {_regex: "^[0-9a-f]{64}$"};
    def some(items): {_some: [items]}; def list: some(empty);
    def fits($p): . as $v
      | if ($p | type) == "array" then type == "array" and length == ($p | length)
          and ([keys[] as $k | $v[$k] | fits($p[$k])] | all)
        elif ($p | type) != "object" then . == $p
        elif $p._type then type == $p._type
        elif $p._regex then type == "string" and test($p._regex)
        elif $p._some then type == "array" and ([$p._some[] as $i | map(fits($i)) | any] | all)
        else type == "object" and ([($p | keys[]) as $k | $v[$k] | fits($p[$k])] | all) end;
    fits('"$1"')' out) == true ]]
}

# start NAME ARGUMENTS...: runs Tribune in the background, with its output in NAME.log.
start() { spawn "$1" "$TRIBUNE" "${@:2}"; }

spawn() {
  : > "$1.log"
  "${@:2}" >> "$1.log" 2> "$1.stderr.log" &
  PIDS[$1]=$!
}

stop() {
  kill "${PIDS[$1]}"
  eventually exits 1 kill -0 "${PIDS[$1]}"
  unset "PIDS[$1]"
}

finish() {
  [[ -v IS_COMPLETE ]] || { echo 'The run ended early.' && failed=$((failed ? failed : 1)); }
  for name in "${!PIDS[@]}"; do
    ((failed == 0)) || tail -n 10 "$name".*log
    kill -KILL "${PIDS[$name]}"
    wait "${PIDS[$name]}"
  done 2> /dev/null
  rm -rf "$WORK"
  echo "$passed passed, $failed failed"
  exit $((failed > 0))
}
