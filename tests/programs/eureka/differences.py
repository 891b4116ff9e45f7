"""Every difference between the responses of Tribune and Eureka that the comparison tolerates.

`DIFFERENCES` lists those within one response. Two more have tests of their own:

- `fetch-all`: the hash of some deltas fits no list, so that a client that missed a change recovers.
- `unknown-override`: UNKNOWN means "no override" to Tribune, while Eureka pins an instance to it.
"""

import copy
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Self

from protocol import XML, Document, applications, decode, id_of, instances
from sequences import Request

from harness import Response

# Tribune puts this before the true hash of a delta to make the client fetch everything.
FETCH_ALL = "FETCH_ALL_"


@dataclass
class Answer:
    """A response, with its applications and instances sorted: clients shuffle them anyway."""

    status: int
    media_type: str = ""
    document: Document = field(default_factory=dict)
    error: str = ""

    @classmethod
    def of(cls, response: Response) -> Self:
        if response.status >= 400:
            return cls(response.status, error=response.text)
        if not response.body:
            return cls(response.status)
        document = decode(response)
        applications(document).sort(key=lambda application: application["name"])
        for application in applications(document):
            application["instance"].sort(key=id_of)
        return cls(response.status, response.headers.get_content_type(), document)


@dataclass(frozen=True)
class Difference:
    """`hide` removes the difference from an answer of either server."""

    name: str
    reason: str
    hide: Callable[[Request, Answer], None]


def _hide_error_text(_: Request, answer: Answer) -> None:
    answer.error = ""


def _hide_clock(_: Request, answer: Answer) -> None:
    for instance in instances(answer.document):
        lease = instance["leaseInfo"]
        for name in ("registrationTimestamp", "lastRenewalTimestamp", "serviceUpTimestamp"):
            lease[name] = type(lease[name])
        instance["lastUpdatedTimestamp"] = type(instance["lastUpdatedTimestamp"])
        # The timestamps that the sequences make up are much smaller.
        if int(instance["lastDirtyTimestamp"]) > 10**12:
            instance["lastDirtyTimestamp"] = "now"


def _hide_version(_: Request, answer: Answer) -> None:
    if listed := answer.document.get("applications"):
        listed["versions__delta"] = type(listed["versions__delta"])


def _hide_status_of_bad_value(request: Request, answer: Answer) -> None:
    if "value=nonsense" in request.path and answer.status in (404, 500):
        answer.status = 400


def _hide_status_in_xml(request: Request, answer: Answer) -> None:
    instance = answer.document.get("instance")
    if (
        instance
        and request.media_type == XML
        and instance["status"] in ("OUT_OF_SERVICE", "UNKNOWN")
    ):
        instance["status"] = "DOWN"


def _hide_action(_: Request, answer: Answer) -> None:
    for instance in instances(answer.document):
        instance["actionType"] = instance["actionType"].replace("MODIFIED", "ADDED")


def _hide_class_of_empty_metadata(_: Request, answer: Answer) -> None:
    for instance in instances(answer.document):
        if instance["metadata"] in ("", {"@class": "java.util.Collections$EmptyMap"}):
            instance["metadata"] = {}


def _hide_doubled_underscores(request: Request, answer: Answer) -> None:
    for instance in instances(answer.document):
        if request.media_type == XML and instance["metadata"]:
            entries = instance["metadata"].items()
            instance["metadata"] = {key.replace("__", "_"): value for key, value in entries}


def _hide_case_of_group(_: Request, answer: Answer) -> None:
    for instance in instances(answer.document):
        if "appGroupName" in instance:
            instance["appGroupName"] = instance["appGroupName"].upper()


DIFFERENCES = (
    Difference(
        "error-text",
        "Tribune explains errors in its own words, and clients act only on the status.",
        _hide_error_text,
    ),
    Difference(
        "clock",
        "Each server takes the times of registrations and renewals from its own clock.",
        _hide_clock,
    ),
    Difference(
        "version",
        "Clients only compare a list's version with the previous one from the same server.",
        _hide_version,
    ),
    Difference(
        "bad-value",
        "Tribune refuses an invalid status with 400. Eureka responds with 500, or first with 404.",
        _hide_status_of_bad_value,
    ),
    Difference(
        "status-in-xml",
        "Eureka shows OUT_OF_SERVICE and UNKNOWN as DOWN, but only for a single instance in XML.",
        _hide_status_in_xml,
    ),
    Difference(
        "action",
        "Clients read `actionType` only in deltas, so elsewhere Tribune always says ADDED.",
        _hide_action,
    ),
    Difference(
        "empty-metadata",
        "Eureka puts the name of a Java class into empty metadata, where Tribune leaves it empty.",
        _hide_class_of_empty_metadata,
    ),
    Difference(
        "underscores",
        "Eureka doubles the underscores of keys in XML, which Python's client does not undo.",
        _hide_doubled_underscores,
    ),
    Difference(
        "case-of-group",
        "Eureka puts a group's name in capitals only if it arrives in JSON, and Tribune always.",
        _hide_case_of_group,
    ),
)


@dataclass(frozen=True)
class Exchange:
    request: Request
    eureka: Answer
    tribune: Answer

    def mismatches(self, tolerated: Sequence[Difference] = DIFFERENCES) -> list[str]:
        """Describes each field in which the answers differ."""
        eureka, tribune = copy.deepcopy(self.eureka), copy.deepcopy(self.tribune)
        for difference in tolerated:
            difference.hide(self.request, eureka)
            difference.hide(self.request, tribune)
        return list(_mismatches("", vars(eureka), vars(tribune)))


def _mismatches(path: str, eureka: object, tribune: object) -> Iterator[str]:
    if isinstance(eureka, dict) and isinstance(tribune, dict):
        for name in eureka | tribune:
            yield from _mismatches(f"{path}/{name}", eureka.get(name, ...), tribune.get(name, ...))
    elif isinstance(eureka, list) and isinstance(tribune, list) and len(eureka) == len(tribune):
        for index, pair in enumerate(zip(eureka, tribune, strict=True)):
            yield from _mismatches(f"{path}/{index}", *pair)
    elif eureka != tribune:
        yield f"{path}: Eureka has {eureka!r}, and Tribune {tribune!r}"
