"""A Consul agent with ACLs and JWT login, written from Consul's API reference. It runs no checks."""

import base64
import contextlib
import http.server
import json
import threading
import uuid
from urllib.parse import parse_qs, unquote, urlsplit

import jwt

AGENT_TOKEN = "agent-token-6c1f"
AUTH_METHOD = "nomad-workloads"


class MockConsul:
    """Like the binding rules that Nomad's manual recommends, a service's token can register only that service."""

    def __init__(self):
        self.jwks = None
        self.services, self.checks, self.keys, self.tokens = {}, {}, {}, {}
        self.index = 1
        self.is_down = False
        self.changed = threading.Condition()

    def put_key(self, key, value):
        with self.changed:
            self.keys[key], self.index = value, self.index + 1
            self.changed.notify_all()

    def respond(self, path, query, token, body):
        """Return the status and the JSON value."""
        route, _, rest = path.partition("/")
        if path == "acl/login":
            return self._login(body)
        if token != AGENT_TOKEN and token not in self.tokens:
            return 403, "ACL not found"
        if route == "kv":
            return self._key(rest, query, token)
        if path == "acl/logout":
            del self.tokens[token]
        elif path == "agent/service/register":
            return self._register(body, token)
        elif path.startswith("agent/service/deregister/"):
            self.services.pop(path.removeprefix("agent/service/deregister/"))
        elif path.startswith("agent/check/update/"):
            self.checks[path.removeprefix("agent/check/update/")]["Status"] = body["Status"]
        return 200, {
            "agent/self": {
                "Config": {"Version": "1.20.0", "NodeName": "mock", "Datacenter": "dc1"}
            },
            "agent/services": self.services,
            "agent/checks": self.checks,
        }.get(path, True)

    def _login(self, body):
        if body["AuthMethod"] != AUTH_METHOD:
            return 403, "ACL not found"
        keys = jwt.PyJWKSet.from_dict(self.jwks())
        key = keys[jwt.get_unverified_header(body["BearerToken"])["kid"]]
        claims = jwt.decode(body["BearerToken"], key, ["RS256"], audience="consul.io", leeway=60)
        secret = str(uuid.uuid4())
        self.tokens[secret] = claims
        return 200, {"AccessorID": str(uuid.uuid4()), "SecretID": secret}

    def _register(self, body, token):
        if self.tokens.get(token, {}).get("nomad_service") != body["Name"]:
            return 403, "Permission denied"
        self.services[body["ID"]] = {**body, "Service": body["Name"]}
        for check in body.get("Checks", ()):
            self.checks.setdefault(check["CheckID"], {"Status": "critical", **check})
        return 200, None

    def _key(self, key, query, token):
        if not key.startswith(f"{self.tokens.get(token, {}).get('nomad_job_id')}/"):
            return 403, "Permission denied"
        with self.changed:
            self.changed.wait_for(lambda: self.index > int(query.get("index", ["0"])[0]), 20)
        if key not in self.keys:
            return 404, None
        return 200, [{"Key": key, "Value": base64.b64encode(self.keys[key].encode()).decode()}]


@contextlib.contextmanager
def mock_consul(tls=None):
    """Yield the mock and its port. tls: a server-side SSLContext."""
    consul = MockConsul()

    class Handler(http.server.BaseHTTPRequestHandler):
        def handle_request(self):
            data = self.rfile.read(int(self.headers.get("Content-Length") or 0))
            if consul.is_down:
                return
            url = urlsplit(self.path)
            status, value = consul.respond(
                unquote(url.path).removeprefix("/v1/"),
                parse_qs(url.query),
                self.headers.get("X-Consul-Token", ""),
                json.loads(data or "null"),
            )
            with contextlib.suppress(OSError):
                self.send_response(status)
                self.send_header("X-Consul-Index", str(consul.index))
                self.end_headers()
                self.wfile.write((value if status == 403 else json.dumps(value)).encode())

        do_GET = do_PUT = do_POST = handle_request  # noqa: N815

        def log_message(self, *_):
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.block_on_close = False
        if tls is not None:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield consul, server.server_address[1]
        finally:
            server.shutdown()
