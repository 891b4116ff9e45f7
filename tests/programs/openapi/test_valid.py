"""Each operation gets a valid request, and Schemathesis checks the response against the document.

Generated requests are often refused, so they alone would leave most schemas untested.
"""

from enum import IntEnum, auto
from pathlib import Path

import schemathesis
from exclusions import NEVER_CALLED
from sample_data import SampleIds
from schemathesis.errors import FailureGroup
from schemathesis.specs.openapi import checks
from valid_requests import PARAMETERS, Request, special_requests

from harness import Agent, Api

CHECKS = [
    checks.status_code_conformance,
    checks.content_type_conformance,
    checks.response_headers_conformance,
    checks.response_schema_conformance,
]


class Phase(IntEnum):
    """The order of the requests, in which none removes what a later one needs."""

    READ = auto()
    WRITE = auto()
    REMOVE = auto()
    # Deleting an auth method deletes its binding rules too.
    REMOVE_AUTH_METHOD = auto()
    RESTORE_SNAPSHOT = auto()


def test_the_document_is_valid_openapi(document: Path) -> None:
    schemathesis.openapi.from_path(document).validate()


def test_responses_to_valid_requests_match_the_document(
    agent: Agent, ids: SampleIds, document: Path
) -> None:
    schema = schemathesis.openapi.from_path(document)
    operations = [result.ok() for result in schema.get_all_operations()]
    special = special_requests(agent.api, ids)
    assert special.keys() | NEVER_CALLED.keys() <= {operation.label for operation in operations}

    failures = []
    for operation in sorted(operations, key=phase):
        if operation.label in NEVER_CALLED:
            continue
        for request in special.get(operation.label, [Request()]):
            if failure := send(agent.api, operation, request):
                failures.append(f"{operation.label}: {failure}")
    assert not failures, "\n".join(failures)


def phase(operation: schemathesis.APIOperation) -> Phase:
    method = operation.method.upper()
    if method == "GET":
        return Phase.READ
    if operation.path.startswith("/v1/snapshot"):
        return Phase.RESTORE_SNAPSHOT
    if operation.label == "DELETE /v1/acl/auth-method/{name}":
        return Phase.REMOVE_AUTH_METHOD
    removals = ("/deregister", "/destroy", "/kv-purge")
    if method == "DELETE" or any(word in operation.path for word in removals):
        return Phase.REMOVE
    return Phase.WRITE


def send(api: Api, operation: schemathesis.APIOperation, request: Request) -> str | None:
    """Sends a request, and returns what is wrong with the response."""
    case = build_case(operation, request)
    response = case.call(
        base_url=f"http://{api.host}:{api.port}", headers={"X-Consul-Token": api.token}
    )
    if response.status_code != request.status:
        return f"expected {request.status}, got {response.status_code} {response.content[:300]!r}"
    try:
        case.validate_response(response, checks=CHECKS)
    except FailureGroup as group:
        return "\n".join(str(failure) for failure in group.exceptions)
    return None


def build_case(operation: schemathesis.APIOperation, request: Request) -> schemathesis.Case:
    definition = operation.definition.raw
    query = dict(request.parameters)
    for parameter in definition.get("parameters", []):
        if parameter.get("required") and parameter["name"] not in query:
            query[parameter["name"]] = PARAMETERS[parameter["name"]]
    path = {name: query.pop(name) for name in list(query) if f"{{{name}}}" in operation.path}

    content = definition.get("requestBody", {}).get("content", {})
    body = request.body
    if body is None:
        body = content.get("application/json", {}).get("example")
    if body is None:
        return operation.Case(path_parameters=path, query=query)
    media_type = "application/octet-stream" if isinstance(body, bytes) else "application/json"
    return operation.Case(path_parameters=path, query=query, body=body, media_type=media_type)
