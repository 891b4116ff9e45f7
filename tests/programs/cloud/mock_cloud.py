"""A strict HTTP server that stands in for every endpoint of a cloud."""

import json
import threading
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from werkzeug import Request, Response
from werkzeug.serving import make_server

from harness import free_port

# Every secret that the suite makes up contains this word.
SECRET = "hush"

Handler = Callable[[Request], Response]


class MockCloud:
    """A request without a route, or one that fails a handler's assertion, fails the test."""

    def __init__(self) -> None:
        self.port = free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self.routes: dict[str, Handler] = {}
        self.requests: list[Request] = []
        self.secrets = {SECRET}
        self._violations: list[str] = []

    def fail(self, route: str, response: Response, times: int) -> None:
        """Sends `response` to the next requests for a route."""
        handler, failures = self.routes[route], iter([response] * times)
        self.routes[route] = lambda request: next(failures, None) or handler(request)

    def assert_no_secret_in(self, text: str) -> None:
        assert [secret for secret in self.secrets if secret in text] == [], text

    @contextmanager
    def serving(self) -> Iterator[None]:
        server = make_server("127.0.0.1", self.port, self._respond, threaded=True)
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()
        assert not self._violations, self._violations[0]

    @contextmanager
    def serving_tls(self, certificate: str, key: str) -> Iterator[int]:
        """Serves the same routes with TLS, and yields the port."""
        server = make_server("127.0.0.1", 0, self._respond, ssl_context=(certificate, key))
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield server.port
        finally:
            server.shutdown()

    @Request.application
    def _respond(self, request: Request) -> Response:
        request.get_data()
        self.requests.append(request)
        try:
            return self.routes[f"{request.method} {request.path}"](request)
        except Exception:
            self._violations.append(f"{request}\n{traceback.format_exc()}")
            return Response(status=400)


def json_response(body: object, status: int = 200) -> Response:
    return Response(json.dumps(body), status, mimetype="application/json")


def paginate(items: list, token: str | None, size: int) -> tuple[list, str | None]:
    """Returns one page, and the token for the next. Tokens need escaping in a URL."""
    start = int(token.removeprefix("a+/=")) if token else 0
    end = start + size
    return items[start:end], f"a+/={end}" if end < len(items) else None
