"""Cases for routers, splitters, resolvers and prepared queries."""

from functools import partial

from .model import Call, Case

hit = partial(Call, reaches="admin")
miss = partial(Call, reaches="v1 v2")

VARIABLES = {"x-one": "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT% %PROTOCOL% %REQ(X-Two)% 5%% %NONE%"}
FILLED = {"x-one": "127.0.0.1 HTTP/1.1 sent 5% %NONE%"}


def route(match: dict | None = None, **destination) -> dict:
    return {"Match": {"HTTP": match or {"PathPrefix": "/"}}, "Destination": destination}


def matching(name: str, match: dict, *calls: Call) -> Case:
    """Requests that match go to `admin`."""
    return Case(name=f"a route matches {name}", routes=[route(match, Service="admin")], calls=calls)


def header(name: str, test: dict, hits: list[str], misses: list[str]) -> Case:
    """Each string lists the values of a repeated header, so "" is a request without it."""
    calls = [
        outcome("/", [f"x-tier: {value}" for value in values.split()])
        for outcome, examples in [(hit, hits), (miss, misses)]
        for values in examples
    ]
    return matching(name, {"Header": [{"Name": "X-Tier", **test}]}, *calls)


def failing(failures: str, status: int, **fields) -> Call:
    return Call("/", [f"x-fail: {failures}"], status=status, **fields)


def hashing(policy: str, field: str, path: str, *headers: str) -> Case:
    hashes = [{"Field": field, "FieldValue": "user"}]
    return Case(
        name=f"{policy} keeps each {field} on one instance",
        resolver={"LoadBalancer": {"Policy": policy, "HashPolicies": hashes}},
        calls=[Call(path, headers, reaches="v1 v2", is_sticky=True)],
    )


def split(weight: float, subset: str, **fields) -> dict:
    return {"Weight": weight, "ServiceSubset": subset, **fields}


CHANGES = {"Add": {"x-one": "added"}, "Set": {"X-Two": "100%"}, "Remove": ["x-three"]}

ROUTING = [
    Case(name="calls reach all instances", calls=[Call(reaches="v1 v2")]),
    matching("an exact path", {"PathExact": "/a"}, hit("/a"), hit("/a?b"), miss("/a/"), miss("/A")),
    matching("a path prefix", {"PathPrefix": "/a"}, hit("/ab"), hit("/a/b"), miss("/b/a")),
    matching(
        "a path in any case",
        {"PathPrefix": "/aB", "CaseInsensitive": True},
        hit("/Ab/c"),
        miss("/b"),
    ),
    matching(
        "the whole path with a regex",
        {"PathRegex": r"/a/\d+|/b"},
        hit("/a/12?c"),
        hit("/b"),
        miss("/a/12/c"),
        miss("/c/b"),
    ),
    matching("methods", {"Methods": ["PUT", "DELETE"]}, hit(method="PUT"), miss(method="POST")),
    header("a present header", {"Present": True}, ["gold"], [""]),
    header("an absent header", {"Present": True, "Invert": True}, [""], ["gold"]),
    header("an exact header", {"Exact": "gold"}, ["gold"], ["Gold", "golden", "", "gold tin"]),
    header("a repeated header as a list", {"Exact": "a,b"}, ["a b", "a,b"], ["a", "b a"]),
    header("a header prefix", {"Prefix": "go"}, ["gold"], ["ago"]),
    header("a header suffix", {"Suffix": "go"}, ["ago"], ["gold"]),
    header("a header regex", {"Regex": "g.ld"}, ["gild"], ["golden"]),
    header("an inverted header", {"Exact": "gold", "Invert": True}, ["tin"], ["gold", ""]),
    matching(
        "the host",
        {"Header": [{"Name": "Host", "Exact": "a.test"}]},
        hit("/", ["Host: a.test"]),
        miss("/", ["Host: b.test"]),
    ),
    matching(
        "a present parameter",
        {"QueryParam": [{"Name": "a", "Present": True}]},
        hit("/?a"),
        hit("/?b&a=1"),
        miss("/?ab=1"),
    ),
    matching(
        "the first value of a parameter",
        {"QueryParam": [{"Name": "a", "Exact": "1"}]},
        hit("/?a=1&a=2"),
        miss("/?a=2&a=1"),
        miss("/?a=12"),
    ),
    matching(
        "a parameter regex",
        {"QueryParam": [{"Name": "a", "Regex": "[0-9]+"}]},
        hit("/?a=12"),
        miss("/?a=12b"),
        miss("/"),
    ),
    matching(
        "only if all conditions hold",
        {"PathPrefix": "/a", "Methods": ["GET"], "Header": [{"Name": "x-a", "Present": True}]},
        hit("/a", ["x-a: 1"]),
        miss("/a"),
        miss("/b", ["x-a: 1"]),
        miss("/a", ["x-a: 1"], method="PUT"),
    ),
    Case(
        name="the first matching route wins",
        routes=[
            route({"PathPrefix": "/a"}, ServiceSubset="v2"),
            route({"PathExact": "/a/b"}, Service="admin"),
        ],
        calls=[Call("/a/b", reaches="v2")],
    ),
    Case(
        name="a rewrite replaces the matched prefix",
        routes=[
            route({"PathPrefix": "/old/"}, PrefixRewrite="/"),
            route({"PathExact": "/exact"}, PrefixRewrite="/new"),
        ],
        calls=[
            Call("/old/a?b=/old/", app_path="/a?b=/old/"),
            Call("/exact?a", app_path="/new?a"),
            Call("/other/a%20b", app_path="/other/a%20b"),
        ],
    ),
    Case(
        name="a route changes request headers",
        routes=[route(RequestHeaders=CHANGES)],
        calls=[
            Call(
                "/",
                ["x-one: sent", "x-two: sent", "x-three: sent"],
                app_headers={"x-one": "sent,added", "x-two": "100%", "x-three": None},
            )
        ],
    ),
    Case(
        name="a route changes response headers",
        routes=[route(ResponseHeaders=CHANGES)],
        calls=[Call(response_headers={"x-one": "app,added", "x-two": "100%", "x-three": None})],
    ),
    Case(
        name="a route sets the host",
        routes=[route(RequestHeaders={"Set": {"Host": "a.test"}})],
        calls=[Call(app_headers={"host": "a.test"})],
    ),
    Case(
        name="a route fills in variables",
        routes=[route(RequestHeaders={"Set": VARIABLES}, ResponseHeaders={"Set": VARIABLES})],
        calls=[Call("/", ["x-two: sent"], app_headers=FILLED, response_headers=FILLED)],
    ),
    Case(
        name="a route changes headers after its split",
        routes=[route(RequestHeaders={"Set": {"x-one": "route"}})],
        splits=[split(100, "v1", RequestHeaders={"Set": {"x-one": "split", "x-two": "split"}})],
        calls=[Call(app_headers={"x-one": "route", "x-two": "split"})],
    ),
    Case(name="an error is not retried by default", calls=[failing("500", 500)]),
    Case(
        name="listed statuses are retried up to the limit",
        routes=[route(NumRetries=2, RetryOnStatusCodes=[429])],
        calls=[
            failing("429,429", 200),
            failing("429,429,429", 429),
            failing("404", 404),
            failing("429", 200, method="POST"),
        ],
    ),
    Case(
        name="retry conditions select statuses",
        routes=[route(NumRetries=1, RetryOn=["gateway-error", "retriable-4xx"])],
        calls=[
            failing("502", 200),
            failing("500", 500),
            failing("409", 200),
            failing("reset", 200),
        ],
    ),
    Case(
        name="a response is not retried on reset",
        routes=[route(NumRetries=1, RetryOn=["reset"])],
        calls=[failing("503", 503, method="POST")],
    ),
    Case(
        name="a route has a timeout",
        routes=[route(RequestTimeout="50ms")],
        calls=[Call("/", ["x-hang: 1"], status=504)],
    ),
    Case(
        name="a resolver has a timeout",
        resolver={"RequestTimeout": "50ms"},
        calls=[Call("/", ["x-hang: 1"], status=504)],
    ),
    Case(
        name="a splitter uses subsets and other services",
        splits=[split(66.67, "v2"), split(33.33, "", Service="admin")],
        calls=[Call(reaches="v2 admin")],
    ),
    Case(
        name="a split without weight gets nothing",
        splits=[split(0, "v1"), split(100, "v2")],
        calls=[Call(reaches="v2")],
    ),
    Case(
        name="the default subset applies unless a route names one",
        resolver={"DefaultSubset": "v1"},
        routes=[route({"PathExact": "/new"}, ServiceSubset="v2")],
        calls=[Call(reaches="v1"), Call("/new", reaches="v2")],
    ),
    Case(
        name="a service without a healthy instance is unavailable",
        routes=[route(Service="down")],
        calls=[Call(status=503)],
    ),
    Case(
        name="a redirect leads to another service",
        routes=[route(Service="down")],
        down_resolver={"Redirect": {"Service": "api", "ServiceSubset": "v2"}},
        calls=[Call(reaches="v2")],
    ),
    Case(
        name="a failover uses the first healthy target",
        routes=[route(Service="down")],
        down_resolver={
            "Failover": {"*": {"Targets": [{"Service": name} for name in ("none", "admin", "api")]}}
        },
        calls=[Call(reaches="admin")],
    ),
    Case(
        name="a healthy service does not fail over",
        resolver={"Failover": {"*": {"Service": "admin"}}},
        calls=[Call(reaches="v1 v2")],
    ),
    hashing("ring_hash", "header", "/", "user: {key}"),
    hashing("maglev", "cookie", "/", "cookie: a=b; user={key}"),
    hashing("ring_hash", "query_parameter", "/?user={key}"),
    *(
        Case(
            name=f"{policy} uses all instances",
            resolver={"LoadBalancer": {"Policy": policy}},
            calls=[Call(reaches="v1 v2")],
        )
        for policy in ("random", "least_request")
    ),
    Case(
        name="a prepared query ignores the router",
        routes=[route(Service="admin")],
        calls=[Call(upstream="query:newest", reaches="v2")],
    ),
]
