"""Generates exchanges with heads that are odd, but that real programs send."""

from dataclasses import replace
from random import Random

from exchanges import small, with_reply
from script import FORGED, Body, Exchange, Fields, Pair, Protocol

_INVALID_HOSTS = ("a b", "app.test/admin", "user@app.test", "app.test:http", "a.test,b.test<")
_VALID_HOSTS = ("APP.test", "app.test:8080", "[::1]:8080", "app_1.test", "192.0.2.1")
_SEGMENTS = ("a", "admin", "admin", "%61dmin", "public", "", "", ".", "..", "%2e%2E", "b%20c", "a.")
_QUERIES = ("", "", "", "?", "?next=//a/../b", "?a=%2F&b=[1]")
_IDENTITY_HEADERS: dict[Pair, tuple[str, ...]] = {
    "lb": ("X-Forwarded-For", "X_Forwarded_For", "x-forwarded_for", "Forwarded", "X-Real-IP"),
    "mesh": ("X-Forwarded-Client-Cert", "X_Forwarded_Client_Cert", "x-forwarded-client_cert"),
}
_REQUEST_FIELDS: dict[str, Fields] = {
    "repeated header": (("X-Test-List", "a"), ("X-Test-List", "b, c")),
    "empty header": (("X-Test-Empty", ""),),
    "long header": (("X-Test-Long", "a" * 20000),),
    "header beyond ASCII": (("X-Test-Name", "Zo\xeb"),),
    "header with an underscore": (("X-Test-Snake_Case", "a"),),
    "many headers": tuple((f"X-Test-{index}", "a") for index in range(60)),
}
_HTTP1_REQUEST_FIELDS: dict[str, Fields] = {
    "TE as a list": (("TE", "gzip;q=0.5, Trailers"), ("Connection", "TE")),
    "header named in Connection": (("Connection", "X-Test-Hop"), ("X-Test-Hop", "a")),
    "spaces around a value": (("X-Test-Spaces", " \ta  b\t "),),
    "last request": (("Connection", "close"),),
    "two hosts": (("Host", "other.test"),),
}
_RESPONSE_FIELDS: dict[str, Fields] = {
    "two cookies": (("Set-Cookie", "a=1; Path=/"), ("Set-Cookie", "b=2")),
    "long response header": (("X-Test-Long", "a" * 20000),),
    "empty response header": (("X-Test-Empty", ""),),
    "response header beyond ASCII": (("X-Test-Name", "Zo\xeb"),),
}


def odd_head(random: Random, pair: Pair, protocol: Protocol, is_http1_behind: bool) -> Exchange:
    plain = small(protocol)
    requests = _REQUEST_FIELDS | (_HTTP1_REQUEST_FIELDS if protocol != "http/2" else {})
    forged = ((random.choice(_IDENTITY_HEADERS[pair]), FORGED),)
    request_oddity, fields = random.choice(list(requests.items()))
    response_oddity, response_fields = random.choice(list(_RESPONSE_FIELDS.items()))
    choices = {
        request_oddity: replace(plain, headers=fields),
        response_oddity: with_reply(plain, headers=response_fields),
        "invalid host": replace(plain, host=random.choice(_INVALID_HOSTS)),
        "valid host": replace(plain, host=random.choice(_VALID_HOSTS)),
        "CONNECT": replace(plain, method="CONNECT", target="app.test:443", host="app.test:443"),
        "unusual method": replace(plain, method=random.choice(("OPTIONS", "PATCH", "PROPFIND"))),
        "forged identity": replace(plain, headers=forged),
        "early hints": with_reply(plain, interim=(103,)),
    }
    if protocol != "http/1.0":
        announced = (("Trailer", forged[0][0]),)
        upload = Body(1, 20, "stream", trailers=forged)
        choices["forged trailer"] = replace(plain, method="POST", headers=announced, upload=upload)
    if protocol == "http/2":
        choices["cookie in parts"] = replace(plain, headers=(("Cookie", "a=1"), ("Cookie", "b=2")))
    else:
        choices["absolute target"] = replace(plain, target="http://app.test/a?b")
    if is_http1_behind:
        folded = (("X-Test-Folded", "start\r\n middle\r\n\tend"), ("X-Test-Next", "a"))
        choices["folded response header"] = with_reply(plain, headers=folded)
    if pair == "mesh":
        choices["header variable"] = replace(plain, target="/variable")
    # The request's oddity stands for a whole table.
    oddity = random.choice([*choices, *[request_oddity] * 4])
    return replace(choices[oddity], oddity=oddity)


def odd_path(random: Random, protocol: Protocol) -> Exchange:
    path = "/" + "/".join(random.choices(_SEGMENTS, k=random.randint(1, 4)))
    return replace(small(protocol), target=path + random.choice(_QUERIES), oddity="path")


def login(random: Random, protocol: Protocol) -> tuple[Exchange, ...]:
    """A login that belongs to the connection, and a request that relies on it."""
    scheme, plain = random.choice(("NTLM", "Negotiate")), small(protocol)
    offer = with_reply(plain, status=401, headers=(("WWW-Authenticate", scheme),))
    challenge = with_reply(plain, status=401, headers=(("WWW-Authenticate", f"{scheme} Mg=="),))
    steps = (
        offer,
        replace(challenge, headers=(("Authorization", f"{scheme} MQ=="),)),
        replace(plain, headers=(("Authorization", f"{scheme} Mw=="),), oddity="logged in"),
        replace(plain, oddity="logged in"),
    )
    return steps[random.randrange(2) :]
