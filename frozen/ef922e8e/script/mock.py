"""Serves port 8081, as an application and as a Kubernetes API with one service per namespace."""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, urlsplit

PREFIX = "consul.hashicorp.com/"
ANNOTATIONS = {
    "plain": {},
    "shop": {
        PREFIX + "service-sync": "true",
        PREFIX + "service-name": "store",
        PREFIX + "service-port": "admin",
        PREFIX + "service-tags": "blue,v2",
        PREFIX + "service-meta-team": "sales",
        PREFIX + "service-weight": "7",
    },
}
PORTS = [{"name": "http", "port": 80}, {"name": "admin", "port": 81}]


def kubernetes_object(resource: str, namespace: str) -> dict[str, object]:
    metadata = {"name": "web", "namespace": namespace}
    if resource == "services":
        return {
            "metadata": {**metadata, "annotations": ANNOTATIONS[namespace]},
            "spec": {"ports": PORTS},
        }
    endpoint = {
        "addresses": ["127.0.0.20"],
        "conditions": {"ready": True},
        "targetRef": {"kind": "Pod", "name": "web-0"},
        "zone": "a",
    }
    return {
        "metadata": {**metadata, "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4",
        "ports": PORTS,
        "endpoints": [endpoint],
    }


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        url = urlsplit(self.path)
        self.send_response(200)
        self.end_headers()
        if "/namespaces/" not in url.path:
            self.wfile.write(b"hello")
        elif "watch" in parse_qs(url.query):
            threading.Event().wait()
        else:
            namespace, resource = url.path.split("/")[-2:]
            items = [kubernetes_object(resource, namespace)]
            page = {"kind": "List", "metadata": {"resourceVersion": "1"}, "items": items}
            self.wfile.write(json.dumps(page).encode())


ThreadingHTTPServer(("127.0.0.1", 8081), Handler).serve_forever()
