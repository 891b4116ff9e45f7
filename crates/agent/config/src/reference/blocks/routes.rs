//! The keys of a front door's routes and middlewares.

use super::key::{BlockKey, block_keys};

pub const KEYS: &[BlockKey] = block_keys! {
    "load_balancer.routes" "list of blocks" "none"
        : "Rules that decide where each request goes. The first route whose conditions all match \
           wins. Each route needs one action: `load_balancer.routes.service`, \
           `load_balancer.routes.split`, `load_balancer.routes.redirect` or \
           `load_balancer.routes.respond`.";
    "load_balancer.routes.host" "string or list of strings" "any host"
        : "Matches requests for one of these hosts, each of which may contain one `*`, as in \
           `\"*.example.org\"`. A list makes the load balancer a \
           [front door](../user/front-door/README.md), which is a reverse proxy for many services.";
    "load_balancer.routes.host_regex" "string" "none"
        : "Matches requests whose host matches this regular expression.";
    "load_balancer.routes.path" "string" "any path"
        : "Matches this path and everything below it. `\"/api\"` matches `/api/users`, but not \
           `/apis`.";
    "load_balancer.routes.exact_path" "string" "none" : "Matches only this path.";
    "load_balancer.routes.path_regex" "string" "none"
        : "Matches requests whose path matches this regular expression.";
    "load_balancer.routes.methods" "list of strings" "any method"
        : "Matches requests with one of these HTTP methods.";
    "load_balancer.routes.headers" "map of strings" "none"
        : "Matches requests that have all of these header values, such as `{ X-Beta = \"1\" }`. \
           The value `\"*\"` matches any value.";
    "load_balancer.routes.query" "map of strings" "none"
        : "Matches requests that have all of these query parameters. The value `\"*\"` matches any \
           value.";
    "load_balancer.routes.clients" "list of networks" "any client"
        : "Matches clients in these networks. Other clients go on to the next route; to refuse \
           them, use `allow`.";
    "load_balancer.routes.listeners" "list of strings" "all suitable listeners"
        : "Limits the route to the listeners with these names.";
    "load_balancer.routes.protocol" "string" "HTTP and HTTPS"
        : "`\"http\"` or `\"https\"` limits the route to that scheme. `\"tcp\"` forwards whole \
           connections, and `\"tls\"` does so after decrypting them. `\"passthrough\"` forwards \
           TLS connections by their server name without decrypting them.";
    "load_balancer.routes.service" "string" "none" : "The service to which the route forwards.";
    "load_balancer.routes.tags" "list of strings" "none, or `load_balancer.tags`"
        : "Forwards only to instances that have all of these tags. A route to \
           `load_balancer.service` that sets neither this key nor `filter` inherits both from the \
           load balancer.";
    "load_balancer.routes.filter" "string" "none, or `load_balancer.filter`"
        : "Forwards only to instances that match this filter expression. It is inherited in the \
           same way as `tags`.";
    "load_balancer.routes.port" "integer" "the registered port"
        : "The port to use on each instance, for example to reach an admin port.";
    "load_balancer.routes.instance_protocol" "string" "as `load_balancer.instance_tls` says"
        : "How to talk to the instances: `\"http\"`, `\"https\"`, or `\"h2c\"` for HTTP/2 without \
           TLS.";
    "load_balancer.routes.instance_skip_verify" "boolean" "`false`"
        : "Accepts any certificate from the instances of this route. If \
           `load_balancer.instance_skip_verify` is on, a route cannot turn verification back on.";
    "load_balancer.routes.host_header" "string" "the client's"
        : "The `Host` header that instances receive: a fixed name, or `\"instance\"` for their own \
           address.";
    "load_balancer.routes.proxy_protocol" "string" "none"
        : "Begins each connection to an instance with a PROXY protocol header, `\"v1\"` or \
           `\"v2\"`. Use it to pass the client's address to a TCP service.";
    "load_balancer.routes.mesh" "boolean" "`false`"
        : "Calls the service through the mesh, with the identity in \
           `load_balancer.mesh_service`.";
    "load_balancer.routes.connect_timeout" "duration" "the load balancer's"
        : "Overrides `load_balancer.connect_timeout` for this route.";
    "load_balancer.routes.response_timeout" "duration" "the load balancer's"
        : "Overrides `load_balancer.response_timeout` for this route, for example for a slow \
           report.";
    "load_balancer.routes.request_timeout" "duration" "the load balancer's"
        : "Overrides `load_balancer.request_timeout` for this route. `\"0s\"` means no limit.";
    "load_balancer.routes.transport" "string" "none"
        : "The name of an entry in `load_balancer.transports`, which says how to call the \
           instances. The route's own timeouts take precedence.";
    "load_balancer.routes.split" "list of blocks" "none"
        : "Divides the route's requests between services or groups of instances, for example for a \
           canary. Each block inherits the keys that it does not set from the route.";
    "load_balancer.routes.split.percent" "integer" "required"
        : "This block's share of the requests. The shares of a route must add up to 100.";
    "load_balancer.routes.split.service" "string" "the route's"
        : "The service that receives this share.";
    "load_balancer.routes.split.tags" "list of strings" "the route's, for the same service"
        : "Sends this share only to instances that have all of these tags.";
    "load_balancer.routes.split.filter" "string" "the route's, for the same service"
        : "Sends this share only to instances that match this filter expression.";
    "load_balancer.routes.split.port" "integer" "the route's"
        : "Overrides `load_balancer.routes.port` for this share.";
    "load_balancer.routes.split.instance_protocol" "string" "the route's"
        : "Overrides `load_balancer.routes.instance_protocol` for this share.";
    "load_balancer.routes.split.instance_skip_verify" "boolean" "the route's"
        : "Overrides `load_balancer.routes.instance_skip_verify` for this share.";
    "load_balancer.routes.split.host_header" "string" "the route's"
        : "Overrides `load_balancer.routes.host_header` for this share.";
    "load_balancer.routes.split.proxy_protocol" "string" "the route's"
        : "Overrides `load_balancer.routes.proxy_protocol` for this share.";
    "load_balancer.routes.split.mesh" "boolean" "the route's"
        : "Overrides `load_balancer.routes.mesh` for this share.";
    "load_balancer.routes.split.connect_timeout" "duration" "the route's"
        : "Overrides `load_balancer.routes.connect_timeout` for this share.";
    "load_balancer.routes.split.response_timeout" "duration" "the route's"
        : "Overrides `load_balancer.routes.response_timeout` for this share.";
    "load_balancer.routes.split.request_timeout" "duration" "the route's"
        : "Overrides `load_balancer.routes.request_timeout` for this share.";
    "load_balancer.routes.split.transport" "string" "the route's"
        : "Replaces the route's transport and timeouts for this share.";
    "load_balancer.routes.sticky_cookie" "string or block" "none"
        : "Keeps each client at the same instance by setting a cookie. Give the name of the \
           cookie, or a block with the following keys.";
    "load_balancer.routes.sticky_cookie.name" "string" "required"
        : "The name of the cookie. Routes of one host that lead to different services need \
           different names.";
    "load_balancer.routes.sticky_cookie.max_age" "duration" "until the browser closes"
        : "How long the browser keeps the cookie.";
    "load_balancer.routes.sticky_cookie.path" "string" "`/`"
        : "The `Path` attribute of the cookie.";
    "load_balancer.routes.sticky_cookie.domain" "string" "none"
        : "The `Domain` attribute of the cookie. Set it to share the cookie with subdomains.";
    "load_balancer.routes.sticky_cookie.same_site" "string" "none"
        : "The `SameSite` attribute of the cookie: `\"none\"`, `\"lax\"` or `\"strict\"`.";
    "load_balancer.routes.sticky_cookie.secure" "boolean" "`false`"
        : "Makes browsers send the cookie only over HTTPS.";
    "load_balancer.routes.sticky_cookie.http_only" "boolean" "`true`"
        : "Hides the cookie from scripts in the browser.";
    "load_balancer.routes.redirect" "string or block" "none"
        : "Redirects the request instead of forwarding it. Give a URL for a temporary redirect, or \
           a block with the following keys.";
    "load_balancer.routes.redirect.to" "string" "required"
        : "The URL to redirect to, in which `$host` and `$path` stand for the request's host and \
           path. If you set `regex`, this value replaces the match, and can refer to its groups as \
           `$1`, `$2` and so on.";
    "load_balancer.routes.redirect.regex" "string" "none"
        : "A regular expression for the request's whole URL, whose groups `to` can use.";
    "load_balancer.routes.redirect.status" "integer" "302 for GET, or 307 for methods such as POST"
        : "The status of the redirect: 301, 302, 303, 307 or 308.";
    "load_balancer.routes.respond" "block" ""
        : "Answers the request with a fixed response, such as a maintenance notice.";
    "load_balancer.routes.respond.status" "integer" "`200`"
        : "The status of the response, from 200 to 599.";
    "load_balancer.routes.respond.body" "string" "empty" : "The body of the response.";
    "load_balancer.routes.client_certificate" "boolean" "`false`"
        : "Requires a client certificate that `load_balancer.client_ca_file` verifies.";
    "load_balancer.routes.tls_min_version" "string" "`\"1.2\"`"
        : "With `\"1.3\"`, refuses clients that use TLS 1.2.";
    "load_balancer.routes.acme" "boolean" "`true`"
        : "Whether `load_balancer.acme` orders certificates for this route's hosts. Turn it off \
           for hosts that the CA cannot validate.";
    "load_balancer.routes.middlewares" "list of strings" "none"
        : "The names of the entries in `load_balancer.middlewares` to apply to this route. They \
           run in this order, before the route's own access rules, limits and rewrites.";
    "load_balancer.routes.allow" "list of networks" "any client"
        : "Refuses clients outside these networks with status 403. An empty list refuses \
           everyone.";
    "load_balancer.routes.allow_peers" "list of networks" "any address"
        : "Like `load_balancer.routes.allow`, but tests the other end of the connection, even if \
           that is a trusted proxy. Use it to admit only requests that come through your CDN.";
    "load_balancer.routes.deny" "list of networks" "none"
        : "Refuses clients inside these networks with status 403.";
    "load_balancer.routes.redirect_to_https" "boolean" "`false`"
        : "Permanently redirects this route's plain HTTP requests to HTTPS.";
    "load_balancer.routes.compress" "boolean or block" "`false`"
        : "Compresses responses with gzip, for clients that accept it. Give `true`, or a block \
           with the following keys.";
    "load_balancer.routes.compress.min_bytes" "integer" "`1024`"
        : "Responses that are known to be shorter than this are not compressed.";
    "load_balancer.routes.compress.types" "list of strings" "all that are worth it"
        : "The only media types to compress, such as `[\"text/html\"]`.";
    "load_balancer.routes.compress.excluded_types" "list of strings" "none"
        : "Media types to leave uncompressed, besides images, audio, video, archives and event \
           streams.";
    "load_balancer.routes.cors" "block" ""
        : "Lets pages of other sites call this route. The load balancer answers preflight \
           requests itself.";
    "load_balancer.routes.cors.origins" "list of strings" "none"
        : "The sites that may call, such as `[\"https://app.example.org\"]`, or `[\"*\"]` for \
           all.";
    "load_balancer.routes.cors.origin_regexes" "list of strings" "none"
        : "Regular expressions for further origins. Anchor each one with `^` and `$`.";
    "load_balancer.routes.cors.methods" "list of strings" "none"
        : "The methods that pages may use, besides `GET`, `HEAD` and `POST`.";
    "load_balancer.routes.cors.headers" "list of strings" "none"
        : "The request headers that pages may send.";
    "load_balancer.routes.cors.exposed_headers" "list of strings" "none"
        : "The response headers that pages may read.";
    "load_balancer.routes.cors.credentials" "boolean" "`false`"
        : "Lets pages send cookies and passwords.";
    "load_balancer.routes.cors.max_age" "duration" "`\"5s\"`"
        : "How long a browser may remember the answer to a preflight request.";
    "load_balancer.routes.error_pages" "block" ""
        : "Replaces error responses with a page from a service.";
    "load_balancer.routes.error_pages.statuses" "list of strings" "required"
        : "The statuses to replace, such as `[\"404\", \"500-599\"]`.";
    "load_balancer.routes.error_pages.service" "string" "required"
        : "The service that has the pages.";
    "load_balancer.routes.error_pages.path" "string" "`\"/\"`"
        : "The path of the page. In it, `{status}` stands for the status, and `{url}` for the URL \
           that the client has requested.";
    "load_balancer.routes.error_pages.status" "integer" "the original status"
        : "The status that the client gets with the page.";
    "load_balancer.routes.rate_limit" "block" ""
        : "Refuses requests above a rate with status 429. Each load balancer counts on its own, \
           and separately for each route.";
    "load_balancer.routes.rate_limit.requests" "integer" "required"
        : "The number of requests that are allowed in each `period`.";
    "load_balancer.routes.rate_limit.period" "duration" "`\"1s\"`"
        : "The length of time in which the number of `requests` is allowed, such as `\"1m\"`.";
    "load_balancer.routes.rate_limit.burst" "integer" "the value of `requests`"
        : "How many requests may arrive at once.";
    "load_balancer.routes.rate_limit.per" "string" "`\"client\"`"
        : "What gets its own allowance: each `\"client\"`, each `\"host\"`, the whole `\"route\"`, \
           or each value of a header with `\"header:NAME\"`.";
    "load_balancer.routes.max_in_flight" "integer" "no limit"
        : "Refuses requests with status 429 while this many are in progress on the route. An open \
           WebSocket counts as one.";
    "load_balancer.routes.max_body_bytes" "integer" "no limit"
        : "Refuses a request with status 413 if its body is larger than this many bytes.";
    "load_balancer.routes.basic_auth" "block" ""
        : "Asks for a user name and a password. It needs `load_balancer.routes.basic_auth.users` \
           or a file of users.";
    "load_balancer.routes.basic_auth.users" "list of strings" "none"
        : "The users with their password hashes, as `htpasswd -nB NAME` prints them.";
    "load_balancer.routes.basic_auth.users_file" "string" "none"
        : "An `htpasswd` file with users. Changes to the file apply without a reload.";
    "load_balancer.routes.basic_auth.realm" "string" "`\"Restricted\"`"
        : "The name of the protected area, which a browser may show in its login prompt.";
    "load_balancer.routes.basic_auth.user_header" "string" "none"
        : "A header in which the instance receives the name of the user.";
    "load_balancer.routes.basic_auth.remove_header" "boolean" "`false`"
        : "Removes the `Authorization` header, so that the instance never sees the password.";
    "load_balancer.routes.forward_auth" "block" ""
        : "Asks an authentication server, such as Authelia or oauth2-proxy, about each request. A \
           2xx status lets the request through, and any other response goes to the client.";
    "load_balancer.routes.forward_auth.url" "string" "none"
        : "The URL of the authentication server. Set either this key or `service`.";
    "load_balancer.routes.forward_auth.service" "string" "none"
        : "The service in the catalog that acts as the authentication server.";
    "load_balancer.routes.forward_auth.path" "string" "`\"/\"`"
        : "The path to request from `service`.";
    "load_balancer.routes.forward_auth.request_headers" "list of strings" "all headers"
        : "The client's headers that the authentication server receives.";
    "load_balancer.routes.forward_auth.response_headers" "list of strings" "none"
        : "The authentication server's headers that are passed on to the instance, such as \
           `[\"Remote-User\"]`. The client's own headers of these names are removed.";
    "load_balancer.routes.forward_auth.response_cookies" "list of strings" "none"
        : "The names of the authentication server's cookies that are passed on to the client, so \
           that the server can extend a session.";
    "load_balancer.routes.forward_auth.skip_verify" "boolean" "`false`"
        : "Accepts any certificate from the server at `url`.";
    "load_balancer.routes.strip_prefix" "boolean or list of strings" "`false`"
        : "With `true`, removes the route's `path` from the start of the request's path. A list \
           names the prefixes to remove instead. The instance gets the removed part in \
           `X-Forwarded-Prefix`.";
    "load_balancer.routes.replace_prefix" "string" "none"
        : "Replaces the route's `path` at the start of the request's path with this prefix. It \
           cannot be combined with `strip_prefix`.";
    "load_balancer.routes.rewrite" "block" ""
        : "Rewrites the path with a regular expression. The instance gets the original path in \
           `X-Replaced-Path`.";
    "load_balancer.routes.rewrite.regex" "string" "required"
        : "The regular expression to look for in the path.";
    "load_balancer.routes.rewrite.replacement" "string" "required"
        : "The replacement, in which `$1` stands for the first group.";
    "load_balancer.routes.replace_path" "string" "none"
        : "Replaces the whole path. The instance gets the original path in `X-Replaced-Path`.";
    "load_balancer.routes.add_prefix" "string" "none"
        : "Puts this prefix in front of the path, after any other rewriting.";
    "load_balancer.routes.request_headers" "block" ""
        : "Changes the headers that the instance receives. Headers are first removed, then set, \
           then added.";
    "load_balancer.routes.request_headers.remove" "list of strings" "none"
        : "The names of the request headers to remove.";
    "load_balancer.routes.request_headers.set" "map of strings" "none"
        : "Request headers to set, replacing any that the client sent.";
    "load_balancer.routes.request_headers.add" "map of strings" "none"
        : "Request headers to add, in addition to any that the client sent.";
    "load_balancer.routes.response_headers" "block" ""
        : "Changes the headers that the client receives. Headers are first removed, then set, then \
           added.";
    "load_balancer.routes.response_headers.remove" "list of strings" "none"
        : "The names of the response headers to remove.";
    "load_balancer.routes.response_headers.set" "map of strings" "none"
        : "Response headers to set, replacing any that the instance sent, such as `{ \
           X-Frame-Options = \"DENY\" }`.";
    "load_balancer.routes.response_headers.add" "map of strings" "none"
        : "Response headers to add, in addition to any that the instance sent.";
    "load_balancer.transports" "map of blocks" "none"
        : "Named ways to call instances, for a route's `transport` and for Traefik's \
           `serversTransport`, such as `transports { slow { response_timeout = \"5m\" } }`. An \
           entry accepts `connect_timeout`, `response_timeout`, `request_timeout`, `skip_verify`, \
           `server_name`, `ca_file`, `cert_file` and `key_file`.";
    "load_balancer.middlewares" "map of blocks" "none"
        : "Named sets of access rules, limits, rewrites and header changes that several routes can \
           share, such as `middlewares { office { allow = [\"10.0.0.0/8\"] } }`. A set accepts the \
           route keys that this page lists from `load_balancer.routes.allow` to \
           `load_balancer.routes.response_headers`. The exceptions are `replace_prefix` and \
           `strip_prefix = true`, which need a route's path.";
};
