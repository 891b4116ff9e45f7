"""Cases for intentions, on connections and on HTTP requests."""

from functools import partial

from .model import CLOSED, Call, Case

allowed = partial(Call, upstream="admin")
denied = partial(Call, upstream="admin", status=403)


def callers(name: str, exact: dict, wildcard: dict, admitted: list[str]) -> Case:
    """Applies `exact` to an HTTP and a TCP service, and `wildcard` to the destination `*`."""
    intentions = {
        destination: [{"Name": source, "Action": action} for source, action in actions.items()]
        for destination, actions in [("admin", exact), ("db", exact), ("*", wildcard)]
    }
    calls = [
        Call(source=source, upstream=upstream, status=200 if source in admitted else refusal)
        for source in ("web", "c++.v1")
        for upstream, refusal in [("admin", 403), ("db", CLOSED)]
    ]
    return Case(name=name, intentions=intentions, calls=calls)


def allow(**http) -> dict:
    return {"Action": "allow", "HTTP": http}


def deny(**http) -> dict:
    return {"Action": "deny", "HTTP": http}


DENY_REST = deny(PathPrefix="/")


def permissions(name: str, rules: list[dict], *calls: Call) -> Case:
    return Case(
        name=name, intentions={"admin": [{"Name": "web", "Permissions": rules}]}, calls=calls
    )


def paths(name: str, rules: list[dict], allows: str, denies: str) -> Case:
    return permissions(name, rules, *map(allowed, allows.split()), *map(denied, denies.split()))


def header(action: str, test: dict, allows: list[str], denies: list[str]) -> Case:
    """Each string lists the values of a repeated header, so "" is a request without it."""
    match = [{"Name": "X-Role", **test}]
    rules = [allow(Header=match), DENY_REST] if action == "allow" else [deny(Header=match)]
    calls = [
        outcome("/", [f"x-role: {value}" for value in values.split()])
        for outcome, examples in [(allowed, allows), (denied, denies)]
        for values in examples
    ]
    return permissions(f"a permission can {action} a header by {' and '.join(test)}", rules, *calls)


INTENTIONS = [
    callers("the default policy applies without intentions", {}, {}, ["web", "c++.v1"]),
    callers("a deny affects only its source", {"web": "deny"}, {}, ["c++.v1"]),
    callers("two wildcards deny everyone", {}, {"*": "deny"}, []),
    callers("an exact allow beats a wildcard", {"*": "deny", "web": "allow"}, {}, ["web"]),
    callers("an exact deny beats a wildcard", {"*": "allow", "web": "deny"}, {}, ["c++.v1"]),
    callers("an exact destination beats an exact source", {"*": "deny"}, {"web": "allow"}, []),
    callers("an exact pair beats an exact source", {"web": "deny"}, {"web": "allow"}, ["c++.v1"]),
    callers("one wildcard beats two", {}, {"*": "deny", "web": "allow"}, ["web"]),
    callers("a name is not a regex", {"w.b": "allow", "web|x": "allow"}, {"*": "deny"}, []),
    callers("a name must match in full", {"we": "allow", "eb": "allow"}, {"*": "deny"}, []),
    callers("regex characters can be allowed", {"c++.v1": "allow"}, {"*": "deny"}, ["c++.v1"]),
    callers("regex characters can be denied", {"c++.v1": "deny"}, {}, ["web"]),
    paths(
        "the first matching permission decides",
        [allow(PathExact="/a/b/c"), deny(PathPrefix="/a/b"), allow(PathPrefix="/a"), DENY_REST],
        allows="/a/b/c /a/b/c?d /a/d",
        denies="/a/b /a/b/c/d /b /A",
    ),
    Case(
        name="the default policy decides if no permission matches",
        intentions={
            "admin": [{"Name": "web", "Permissions": [deny(PathExact="/a")]}],
            "*": [{"Name": "*", "Action": "deny"}],
        },
        calls=[denied("/a"), allowed("/b"), denied("/b", source="c++.v1")],
    ),
    Case(
        name="permissions of a wildcard skip named sources",
        intentions={
            "admin": [
                {"Name": "*", "Permissions": [deny(PathExact="/a")]},
                {"Name": "web", "Action": "allow"},
            ]
        },
        calls=[allowed("/a"), denied("/a", source="c++.v1"), allowed("/b", source="c++.v1")],
    ),
    permissions(
        "a permission needs both its path and its method",
        [allow(PathPrefix="/a", Methods=["GET", "PUT"]), DENY_REST],
        allowed("/a"),
        allowed("/a", method="PUT"),
        denied("/a", method="POST"),
        denied("/b"),
    ),
    permissions(
        "a permission can deny a method",
        [deny(Methods=["DELETE"])],
        allowed(),
        denied(method="DELETE"),
    ),
    permissions(
        "a permission can deny a host",
        [deny(Header=[{"Name": "Host", "Exact": "a.test"}])],
        allowed("/", ["Host: b.test"]),
        denied("/", ["Host: a.test"]),
    ),
    header("allow", {"Present": True}, ["ops"], [""]),
    header("allow", {"Exact": "ops"}, ["ops"], ["", "OPS", "ops dev", "dev ops"]),
    header("allow", {"Exact": "ops", "IgnoreCase": True}, ["OPS"], ["dev"]),
    header("allow", {"Exact": "ops", "Invert": True}, ["dev"], ["ops", ""]),
    header("allow", {"Prefix": "op"}, ["ops"], ["top"]),
    header("allow", {"Suffix": "op"}, ["top"], ["ops"]),
    header("allow", {"Contains": "op"}, ["tops"], ["dev"]),
    header("allow", {"Regex": "o.s"}, ["ops"], ["tops"]),
    header("deny", {"Present": True, "Invert": True}, ["ops"], [""]),
    header("deny", {"Exact": "ops"}, ["", "tops", "a b"], ["ops", "ops a", "a ops", "a ops b"]),
    header("deny", {"Exact": "ops", "IgnoreCase": True}, ["dev"], ["OPS", "dev Ops"]),
    header("deny", {"Exact": "ops", "Invert": True}, ["ops", ""], ["dev", "ops dev"]),
    header("deny", {"Prefix": "op"}, ["top"], ["ops", "dev ops"]),
    header("deny", {"Prefix": "op", "Invert": True}, ["ops"], ["dev", "dev ops"]),
    header("deny", {"Suffix": "op"}, ["ops"], ["top", "top dev"]),
    header("deny", {"Contains": "op"}, ["dev"], ["dev tops"]),
    header("deny", {"Regex": "^o.s$|^qa$"}, ["tops"], ["ops", "dev ops", "ops dev", "dev qa"]),
    paths(
        "a denied prefix covers other spellings",
        [deny(PathPrefix="/a/b")],
        allows="/a/c /c/a/b /a/b/../c /c%2Fd /c;x /c?/a/b",
        denies=r"/a/b //a//b /./a/./b /c/../a/b /c/%2e%2E/a/b /%61/b /a\b /a%2Fb /a%2fb /a%5Cb "
        "/a;x/b /;x/a/b /c/..;x/a/b /c%2F..%2Fa/b",
    ),
    paths(
        "a denied path covers other spellings",
        [deny(PathExact="/a/b:c")],
        allows="/a/b:c/ /a/b:cd",
        denies="/a/b:c /a/b:c?d /a//b:c /a/b:c;x /a%2Fb:c /a/b%3Ac",
    ),
    paths(
        "a denied regex covers other spellings",
        [deny(PathRegex="/a/[0-9:]+")],
        allows="/a/b /a/1/b /b%2Fc /b;x",
        denies="/a/1 /a/1?b //a/1 /a/%31 /a%2F1 /a/1;x /a/1%3A2",
    ),
    paths(
        "an allowed prefix cannot be left",
        [allow(PathPrefix="/a/"), DENY_REST],
        allows="/a/b /a//b /b/../a/b /a/b%2Fc /a/b;x /a/..b",
        denies="/a/../b /a/%2e%2e/b /a/..%2Fb /a/..%5Cb /a/..;x/b /a%2Fb //a/b",
    ),
    paths(
        "an allowed regex must match every reading",
        [allow(PathRegex=r"/a/[^/]+\.css"), DENY_REST],
        allows="/a/b.css /a/b.css?c",
        denies="/a/b /a/b/c.css /a/b%2Fc.css /a/b;.css",
    ),
    paths(
        "a path outside ASCII is compared in escaped form",
        [deny(PathPrefix="/é")],
        allows="/e",
        denies="/%C3%A9 /%c3%a9",
    ),
    paths(
        "a rule with two slashes covers both readings",
        [deny(PathPrefix="/a//b/c"), allow(PathPrefix="/a//b"), DENY_REST],
        allows="/a//b /a/b",
        denies="/a//b/c /a/b/c /a",
    ),
    paths(
        "a denied target covers two slashes",
        [deny(Header=[{"Name": ":path", "Prefix": "/a"}])],
        allows="/b",
        denies="/a //a",
    ),
    permissions(
        "the application gets the path that was checked",
        [deny(PathPrefix="/z")],
        allowed("//a/./b/../%63?d=//", app_path="//a/c?d=//"),
        allowed("/fit/https://a.test/b%2fc", app_path="/fit/https://a.test/b%2fc"),
        allowed("/", ["x_forwarded-client_cert: a"], app_headers={"x_forwarded-client_cert": None}),
        allowed("/a%2Fb;x", app_path="/a%2Fb;x"),
    ),
]

# Envoy tests a path in one reading, and a repeated header as one value with commas.
KNOWN_DIFFERENCES = [
    permissions(
        "only Tribune tests an inverted prefix on each repeated header",
        [deny(Header=[{"Name": "x-role", "Prefix": "op", "Invert": True}])],
        denied("/", ["x-role: ops", "x-role: dev"], envoy_status=200),
    ),
    permissions(
        "only Envoy denies a part of a header between commas",
        [deny(Header=[{"Name": "x-role", "Exact": "ops"}])],
        allowed("/", ["x-role: dev,ops"], envoy_status=403),
    ),
    permissions(
        "only Envoy denies all hidden dot segments",
        [deny(PathPrefix="/a")],
        allowed("/b/c%2F..%2Fd", envoy_status=403),
    ),
]
