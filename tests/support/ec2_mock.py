"""EC2's API and instance metadata service on loopback, as described in Amazon's API reference."""

import contextlib
import os
import socket
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl

ROLE_KEY = "ASIAROLEKEY"
_METADATA = {
    "/latest/meta-data/placement/availability-zone/": "eu-north-1-cph-1a",  # A Local Zone.
    "/latest/meta-data/iam/security-credentials/": "role",
    "/latest/meta-data/iam/security-credentials/role": (
        f'{{"Code": "Success", "AccessKeyId": "{ROLE_KEY}", "SecretAccessKey": "s", "Token": "t",'
        ' "Expiration": "2999-01-01T00:00:00Z"}'
    ),
}
_DENIED = "<Response><Errors><Error><Code>UnauthorizedOperation</Code><Message>no</Message></Error></Errors></Response>"


def instance(private, role="server", state="running", public="", ipv6=""):
    """Return an instance's filterable values and its XML."""
    xml = f"<privateIpAddress>{private}</privateIpAddress>"
    if public:
        xml += f"<ipAddress>{public}</ipAddress>"
    if ipv6:
        addresses = (
            f"<ipv6AddressesSet><item><ipv6Address>{ipv6}</ipv6Address></item></ipv6AddressesSet>"
        )
        xml += f"<networkInterfaceSet><item>{addresses}</item></networkInterfaceSet>"
    return {"tag:role": role, "instance-state-name": state}, xml


class _Handler(BaseHTTPRequestHandler):
    def do_PUT(self):
        self.server.metadata_requests += 1
        self._reply(200, "session-token")

    def do_GET(self):
        self.server.metadata_requests += 1
        self._reply(200 if self.path in _METADATA else 404, _METADATA.get(self.path, ""))

    def do_POST(self):
        """DescribeInstances, with one instance on each page."""
        form = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        self.server.signatures.append(self.headers["Authorization"])
        if self.server.denies or form["Action"] != "DescribeInstances":
            self._reply(403, _DENIED)
            return
        filters = {
            name: form[key.replace("Name", "Value.1")]
            for key, name in form.items()
            if key.startswith("Filter.") and key.endswith(".Name")
        }
        matches = [
            xml for values, xml in self.server.instances if filters.items() <= values.items()
        ]
        page = int(form.get("NextToken", 0))
        items = "".join(
            f"<item><instancesSet><item>{xml}</item></instancesSet></item>"
            for xml in matches[page : page + 1]
        )
        more = f"<nextToken>{page + 1}</nextToken>" if page + 1 < len(matches) else ""
        body = f"<reservationSet>{items}</reservationSet>{more}"
        self._reply(200, f"<DescribeInstancesResponse>{body}</DescribeInstancesResponse>")

    def _reply(self, status, text):
        self.send_response(status)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def mock_ec2(monkeypatch):
    """Yield the server, which is the default EC2 endpoint. Until then, this process cannot look up any other host."""
    resolve = socket.getaddrinfo

    def loopback_only(host, *arguments, **options):
        assert host == "127.0.0.1", f"the test tried to reach {host}"
        return resolve(host, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", loopback_only)
    for name in list(os.environ):
        if name.startswith("AWS_") or name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)
    with ThreadingHTTPServer(("127.0.0.1", 0), _Handler) as server:
        server.instances, server.signatures = [], []
        server.denies, server.metadata_requests = False, 0
        server.url = f"http://127.0.0.1:{server.server_port}"
        monkeypatch.setenv("AWS_ENDPOINT_URL", server.url)
        monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
        for name in ("AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE", "BOTO_CONFIG"):
            monkeypatch.setenv(name, os.devnull)
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()
