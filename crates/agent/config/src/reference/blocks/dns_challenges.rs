//! The keys of a front door's `acme` block for DNS-01, wildcards and the import from Traefik.

use super::key::{BlockKey, block_keys};

pub const KEYS: &[BlockKey] = block_keys! {
    "load_balancer.acme.wildcards" "list of strings" "none"
        : "Wildcard certificates to order, such as `[\"*.example.org\"]`. Each needs a `dns` block \
           for its domain. The hosts that a wildcard covers get no certificates of their own.";
    "load_balancer.acme.import_traefik_file" "string" "none"
        : "The `acme.json` of Traefik 2 or 3. The load balancer takes over the certificates that \
           it trusts, and renews them when they are due. It never changes the file.";
    "load_balancer.acme.dns" "list of blocks" "none"
        : "Proves control of some domains with a TXT record (the DNS-01 challenge). Use it for \
           wildcards, and for hosts that the CA cannot reach. Repeat the block for each provider.";
    "load_balancer.acme.dns.domains" "list of strings" "required"
        : "The domains that this block is for, such as `[\"example.org\"]`. Each includes all \
           names below it. If several blocks match a name, the longest domain wins.";
    "load_balancer.acme.dns.provider" "string" "required"
        : "Who publishes the record: `\"cloudflare\"`, `\"route53\"`, `\"gcloud\"`, `\"rfc2136\"` \
           for a name server that accepts dynamic updates, or `\"exec\"` for a program of yours.";
    "load_balancer.acme.dns.token_file" "string" "required for `cloudflare`"
        : "A file with a Cloudflare API token that has the permissions Zone Read and DNS Edit.";
    "load_balancer.acme.dns.credentials_file" "string" "the machine's credentials"
        : "For `route53`, a file in the format of `~/.aws/credentials` with keys in its \
           `[default]` section. For `gcloud`, a JSON key file.";
    "load_balancer.acme.dns.project" "string" "the project of the credentials"
        : "For `gcloud`, the project that contains the zone.";
    "load_balancer.acme.dns.zone_id" "string" "the public zone that contains the record"
        : "For `cloudflare`, `route53` and `gcloud`, the provider's identifier of the zone. Set it \
           for a private zone, or if the credentials may not list zones.";
    "load_balancer.acme.dns.endpoint" "string" "the provider's public API"
        : "For `cloudflare`, `route53` and `gcloud`, another URL for the provider's API.";
    "load_balancer.acme.dns.server" "string" "required for `rfc2136`"
        : "The primary name server of the zone, as a host name or an address with an optional \
           port.";
    "load_balancer.acme.dns.zone" "string" "the zone that `server` reports"
        : "For `rfc2136`, the zone to update. Set it if the server answers no unsigned queries.";
    "load_balancer.acme.dns.tsig_key_file" "string" "required for `rfc2136`"
        : "A file with the key that signs updates: the output of `tsig-keygen`, or only the secret \
           in Base64.";
    "load_balancer.acme.dns.tsig_key_name" "string" "the name in `tsig_key_file`"
        : "For `rfc2136`, the name of the key. It is required if the file has only the secret.";
    "load_balancer.acme.dns.tsig_algorithm" "string" "the one in the file, or `hmac-sha256`"
        : "For `rfc2136`, the algorithm of the key: `\"hmac-sha256\"`, `\"hmac-sha384\"`, \
           `\"hmac-sha512\"` or `\"hmac-sha1\"`. The name may end in a dot.";
    "load_balancer.acme.dns.command" "list of strings" "required for `exec`"
        : "A program and its first arguments. The load balancer appends `present` or `cleanup`, \
           the record's name with a final dot, and the record's value.";
    "load_balancer.acme.dns.resolvers" "list of strings" "the servers in `/etc/resolv.conf`"
        : "The DNS servers that look up CNAME records and the zone's name servers, such as \
           `[\"1.1.1.1\"]`. Set it if this machine sees an internal version of the zone.";
    "load_balancer.acme.dns.follow_cnames" "boolean" "`true`"
        : "If the challenge's name has a CNAME record, publishes the TXT record at its target.";
    "load_balancer.acme.dns.check_propagation" "boolean" "`true`"
        : "Waits until the zone's name servers return the record, before the CA is asked to look. \
           If a firewall blocks those servers, turn it off and set `propagation_delay`.";
    "load_balancer.acme.dns.propagation_timeout" "duration" "`\"3m\"`"
        : "How long to wait for the zone's name servers to return the record, at most two hours.";
    "load_balancer.acme.dns.propagation_delay" "duration" "none"
        : "An additional pause before the CA is asked to look, at most two hours. Set it if the CA \
           reaches other servers of your provider than the load balancer does.";
};
