//! The keys of a front door's listeners, certificates, tags and logs.

use super::key::{BlockKey, block_keys};

pub const KEYS: &[BlockKey] = block_keys! {
    "load_balancer.listen_https" "string" "none"
        : "The address on which to serve HTTPS, such as `\":443\"`. It needs a certificate from \
           `acme`, `certificates`, `certificate_dir` or `cert_file`.";
    "load_balancer.redirect_to_https" "boolean" "`false`"
        : "Redirects all requests on `listen` to HTTPS, except ACME challenges.";
    "load_balancer.public_https_port" "integer" "the port of the first HTTPS listener"
        : "The port to put in the URL when the load balancer redirects a client to HTTPS. Set it \
           if clients reach the load balancer through a forwarded port.";
    "load_balancer.listeners" "list of blocks" "none"
        : "Additional addresses to listen on, for example for TCP routes or an internal port.";
    "load_balancer.listeners.name" "string" "required"
        : "The name by which routes refer to this listener. The listeners of \
           `load_balancer.listen` and `load_balancer.listen_https` are named `\"http\"` and \
           `\"https\"`.";
    "load_balancer.listeners.listen" "string" "required"
        : "The address to listen on, such as `\":5432\"`.";
    "load_balancer.listeners.protocol" "string" "`\"http\"`"
        : "What the listener serves: `\"http\"`, `\"https\"` or `\"tcp\"`.";
    "load_balancer.listeners.middlewares" "list of strings" "none"
        : "Names from `load_balancer.middlewares`. Their steps run on every route of this \
           listener, before the route's own steps. That includes routes from tags.";
    "load_balancer.show_error_details" "boolean" "`false`"
        : "Makes the load balancer's own 5xx responses say what has failed. Such a message names \
           services, so leave this off if the public can reach the load balancer.";
    "load_balancer.health_listen" "string" "none"
        : "An address, such as `\":8082\"`, at which `/ping` answers 200 while the load balancer \
           can take requests. It answers 503 until the routes are known, and from the signal to \
           stop on.";
    "load_balancer.shutdown_delay" "duration" "none"
        : "How long the load balancer keeps serving after the signal to stop, at most `\"10m\"`. \
           Set it to the time that a cloud balancer in front needs to notice that `/ping` fails. \
           `drain_timeout` starts afterwards.";
    "load_balancer.proxy_protocol_from" "list of networks" "none"
        : "The peers whose connections must begin with a PROXY protocol header. Set it behind a \
           TCP load balancer, so that the address of the real client is known.";
    "load_balancer.mesh_service" "string" "none"
        : "The service name that the load balancer presents when it calls services in the mesh. \
           Routes with `load_balancer.routes.mesh` require it. Your intentions must allow calls \
           from this name.";
    "load_balancer.cert_file" "string" "none"
        : "A PEM file with the certificate that clients see. Without `listen_https`, it makes \
           `listen` serve TLS.";
    "load_balancer.key_file" "string" "none" : "A PEM file with the private key for `cert_file`.";
    "load_balancer.certificates" "list of blocks" "none"
        : "A list of certificates, from which the load balancer picks the one for the host name \
           that the client asks for. Changed files apply without a reload. Setting this key makes \
           `listen` serve TLS, unless you have `listen_https`, or a TLS or TCP listener in \
           `load_balancer.listeners`.";
    "load_balancer.certificates.cert_file" "string" "required"
        : "A PEM file with the certificate and its chain.";
    "load_balancer.certificates.key_file" "string" "required"
        : "A PEM file with the certificate's private key.";
    "load_balancer.certificate_dir" "string" "none"
        : "A directory of certificates and keys, such as `\"/etc/letsencrypt/live\"`. The load \
           balancer also reads the directories directly below it, and notices when files change.";
    "load_balancer.client_ca_file" "string" "none"
        : "A PEM file with the CA certificates that verify the certificates of clients. It is \
           needed for `client_certificates` and `load_balancer.routes.client_certificate`.";
    "load_balancer.client_certificates" "string" "none"
        : "With `\"required\"`, every TLS client must present a certificate. With `\"optional\"`, \
           every client is asked for one. By default, clients are asked only for hosts whose \
           routes need a certificate.";
    "load_balancer.acme" "block" ""
        : "Gets and renews certificates for the hosts of your routes, from Let's Encrypt or \
           another ACME CA. It needs a listener for TLS. With `routes_from_tags`, it also needs \
           `allowed_hosts`.";
    "load_balancer.acme.accept_terms" "boolean" "required"
        : "Must be `true`, to confirm that you accept the CA's terms of service.";
    "load_balancer.acme.email" "string" "none" : "The contact address of your account at the CA.";
    "load_balancer.acme.directory" "string" "Let's Encrypt"
        : "The URL of the CA's ACME directory. Set it to use a staging environment or your own \
           CA.";
    "load_balancer.acme.ca_file" "string" "the system's CAs"
        : "A PEM file with the CA certificates that verify the connection to the ACME server, and \
           the certificates in `import_traefik_file`.";
    "load_balancer.acme.challenge" "string" "either"
        : "How to prove control of a host: `\"http-01\"` or `\"tls-alpn-01\"`. By default, the \
           load balancer switches between them after a failure. Set it if only port 80 or only \
           port 443 is reachable.";
    "load_balancer.acme.eab_key_id" "string" "none"
        : "The key ID of an external account, for a CA that requires one. It needs \
           `eab_key_file`.";
    "load_balancer.acme.eab_key_file" "string" "none"
        : "A file with the key of the external account, in Base64.";
    "load_balancer.acme.key_prefix" "string" "`\"tribune/acme/\"`"
        : "The KV prefix under which load balancers share the account and the certificates.";
    "load_balancer.acme.max_new_certificates" "integer" "`50`"
        : "How many hosts may get their first certificate within a week, at most 1500. Renewals do \
           not count. Raise it if your CA's rate limit allows more.";
    "load_balancer.routes_from_tags" "boolean" "`false`"
        : "Also takes routes from the Fabio and Traefik tags of services. Those routes come after \
           the ones in `routes`.";
    "load_balancer.allowed_hosts" "map of lists of strings" "any host"
        : "The hosts that each service may claim in its tags, such as `{ shop = \
           [\"shop.example.org\"] }`. The name `\"*\"` stands for all services. Set it so that one \
           service cannot take over the traffic of another.";
    "load_balancer.allowed_user_files" "list of strings" "none"
        : "The `htpasswd` files that tags may name for basic authentication.";
    "load_balancer.allowed_auth_urls" "list of strings" "none"
        : "The URLs that Traefik tags may name as an authentication server. Each entry also allows \
           the paths below it.";
    "load_balancer.fabio_prefix" "string" "`\"urlprefix-\"`"
        : "The prefix that marks a tag as a Fabio route. Give load balancers different prefixes to \
           separate public routes from internal ones.";
    "load_balancer.traefik_prefix" "string" "`\"traefik\"`"
        : "The prefix of Traefik tags, without the dot that follows it.";
    "load_balancer.traefik_enable_by_default" "boolean" "`false`"
        : "Routes to every service that has a Traefik tag, even without `traefik.enable=true`.";
    "load_balancer.traefik_default_rule" "string" "the service's name as the host"
        : "The rule for a Traefik router whose tags give none. In the rule, `{{ normalize .Name \
           }}` stands for the name of the service.";
    "load_balancer.traefik_default_listeners" "list of strings" "all listeners"
        : "The listeners of a Traefik router that names no `entryPoints`. Set it to keep such \
           routers off a public listener.";
    "load_balancer.traefik_https_needs_tls" "boolean" "`false`"
        : "Serves HTTPS only for the Traefik routers that have `tls`. Set it if your entry point \
           for HTTPS has no `http.tls` in Traefik.";
    "load_balancer.traefik_connect_by_default" "boolean" "`false`"
        : "Calls every service with Traefik tags through the mesh, unless it has \
           `traefik.consulcatalog.connect=false`. It needs `mesh_service`.";
    "load_balancer.traefik_client_address" "string" "the forwarded address"
        : "The address that Traefik's allow lists, limits and `ClientIP` test behind one of the \
           `trusted_proxies`. `\"forwarded\"` is the client that the proxy names. `\"peer\"` is \
           the proxy itself, as in Traefik.";
    "load_balancer.tls_options" "map of blocks" "none"
        : "What a Traefik router with `tls.options=NAME` demands of its clients, such as \
           `tls_options { modern { min_version = \"1.3\" } }`. An entry accepts `min_version` and \
           `client_certificate`. The entry `default` applies to the routers that name none, and \
           can have `client_certificate` only with `load_balancer.traefik_https_needs_tls`.";
    "load_balancer.traefik_shared_from" "list of strings" "none"
        : "The services that share what their Traefik tags define, so that other services can use \
           it in their own tags, or `[\"*\"]` for all. This covers middlewares and backends, which \
           Traefik calls services. If the list is empty, all middlewares are shared, as in \
           Traefik, but no backends are.";
    "load_balancer.access_log" "block" ""
        : "Logs one line for each request or TCP connection. Without the block, nothing is \
           logged.";
    "load_balancer.access_log.path" "string" "`\"-\"`"
        : "The file to write, or `\"-\"` for standard output, or `\"stderr\"`. To rotate the file, \
           just rename it.";
    "load_balancer.access_log.format" "string" "`\"text\"`"
        : "`\"text\"` extends the combined format of Apache and nginx. `\"json\"` writes one \
           object per line.";
    "load_balancer.request_id" "boolean" "`false`"
        : "Gives each request an `X-Request-Id` header, which the instance, the client and the \
           access log all get. An ID from one of the `trusted_proxies` is kept.";
    "load_balancer.tracing" "block" ""
        : "Sends a span for each HTTP request to an OpenTelemetry collector.";
    "load_balancer.tracing.otlp_endpoint" "string" "required"
        : "The collector's URL for OTLP over HTTP, such as `\"http://127.0.0.1:4318\"`. OTLP over \
           gRPC is not supported.";
    "load_balancer.tracing.sample" "number" "`1.0`"
        : "The fraction of new traces to record, from 0 to 1. Lower it on a busy load balancer.";
    "load_balancer.tracing.service_name" "string" "`tribune-lb`"
        : "The name under which the spans appear in your tracing system.";
    "load_balancer.tracing.headers" "map of strings" "none"
        : "Headers to send to the collector, for example to pass a token.";
    "load_balancer.tracing.ca_file" "string" "the system's CAs"
        : "A PEM file with the CA certificates that verify the collector.";
};
