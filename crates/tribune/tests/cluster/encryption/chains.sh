#!/usr/bin/env bash
# The words of the recipes in chains.txt. What a recipe leaves out has the usual form.
# shellcheck disable=SC2119,SC2120 # The recipes pass the arguments.
issuer=ca
authority=basicConstraints=critical,CA:TRUE
server=subjectAltName=DNS:server.dc1.consul

key() { # file, then a curve, the bits of RSA, or an algorithm
    case $2 in
    P-* | secp*) openssl genpkey -algorithm EC -pkeyopt "ec_paramgen_curve:$2" ;;
    [0-9]*) openssl genrsa "$2" ;;
    *) openssl genpkey -algorithm "$2" ;;
    esac >"$1.key"
}

make() { # file, extensions...
    [ -e "$1.key" ] || key "$1" P-256
    local flags=(-CA "$issuer.pem" -CAkey "$issuer.key") more
    [ "$1" != "$issuer" ] || flags=(-key "$1.key")
    printf '%s\n' "${@:2}" '[ours]' O=Ours >extensions
    [ $# = 1 ] || flags+=(-extfile extensions)
    read -ra more <<<"${WITH:-}"
    openssl req -new -key "$1.key" -subj "${NAME:-/O=Ours/CN=$1}" |
        openssl x509 -req -days 99 "${flags[@]}" "${more[@]}" -out "$1.pem"
}

ca() {
    [ -e ca.pem ] || make ca "$authority" "$@"
}

middle() {
    WITH='' NAME='' ca
    make middle "$authority" "$@"
    issuer=middle
}

leaf() {
    WITH='' NAME='' ca
    make leaf "$server${URI:+,URI:spiffe://$URI/a}" "$@"
    [ $issuer = ca ] || cat middle.pem >>leaf.pem
}

client() { # for HTTPS
    leaf
    cp leaf.key client.key
    make client "$@"
}

as_java() { # curve
    key leaf "$1"
    leaf
    openssl ec -in leaf.key -no_public | openssl pkcs8 -topk8 -nocrypt -out java.key
    mv java.key leaf.key
}

by_tribune() {
    ca "$@"
    "$TRIBUNE" tls cert create -server -ca=ca.pem -key=ca.key
    mv dc1-server-consul-0.pem leaf.pem
    mv dc1-server-consul-0-key.pem leaf.key
    openssl verify -CAfile ca.pem leaf.pem
}

finish() {
    [ -e leaf.pem ] || leaf
    [ -e client.pem ] || cp leaf.pem client.pem
}
