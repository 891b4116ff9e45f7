"""The form of a case: configuration entries, and calls with their expected outcomes."""

from collections.abc import Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field

# The status of a call whose connection is closed without a response.
CLOSED = 0


@dataclass(frozen=True)
class Call:
    path: str = "/"
    # Each has the form "name: value".
    headers: Sequence[str] = ()
    _: KW_ONLY
    method: str = "GET"
    source: str = "web"
    upstream: str = "api"

    status: int = 200
    # The status with Envoy as the destination, for the few known differences.
    envoy_status: int | None = None
    # Repeated calls reach all these instances, separated by spaces, and no other.
    reaches: str = ""
    # Calls with the same number in place of {key} reach the same instance.
    is_sticky: bool = False
    app_path: str | None = None
    # None stands for a header that is absent.
    app_headers: Mapping[str, str | None] = field(default_factory=dict)
    response_headers: Mapping[str, str | None] = field(default_factory=dict)


@dataclass(frozen=True, kw_only=True)
class Case:
    name: str
    # The router, splitter and resolver of `api`.
    routes: Sequence[dict] = ()
    splits: Sequence[dict] = ()
    resolver: dict = field(default_factory=dict)
    # The resolver of `down`.
    down_resolver: dict = field(default_factory=dict)
    # The sources of intentions for `admin`, `db` and `*`.
    intentions: Mapping[str, Sequence[dict]] = field(default_factory=dict)
    calls: Sequence[Call]
